//! Tests each program's `--check-config` report, and the files that it reads for it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const SECRET: &str = "hunter2hunter2hunter2";

/// The files of a small installation in a temporary directory.
struct Site {
    directory: tempfile::TempDir,
}

impl Site {
    fn new(configuration: &str) -> Self {
        let site = Site {
            directory: tempfile::tempdir().unwrap(),
        };
        site.write("ha.conf", configuration);
        let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("pipeline_ha.yaml");
        site.write("pipeline_ha.yaml", &fs::read_to_string(sample).unwrap());
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }

    /// Runs a program with `--check-config`. Returns its exit code, stdout and stderr, with the directory replaced by
    /// `~`.
    fn check(&self, program: &str, more: &[&str]) -> (Option<i32>, String, String) {
        self.run(Command::new(program).args(more).env_clear())
    }

    fn run(&self, command: &mut Command) -> (Option<i32>, String, String) {
        let Output {
            status,
            stdout,
            stderr,
        } = command
            .args(["--check-config", "--config-file"])
            .arg(self.path("ha.conf"))
            .output()
            .unwrap();
        let text = |bytes| {
            let directory = self.directory.path().to_str().unwrap();
            String::from_utf8(bytes).unwrap().replace(directory, "~")
        };
        (status.code(), text(stdout), text(stderr))
    }
}

const AGENT: &str = env!("CARGO_BIN_EXE_ceilometer-polling-ha");
const COLLECTOR: &str = env!("CARGO_BIN_EXE_ceilometer-collector-ha");
const OPERATOR: &str = env!("CARGO_BIN_EXE_compute-ha");
const STANDALONE: &str = env!("CARGO_BIN_EXE_ceilometer-ha-standalone");

const CONFIGURATION: &str = "\
[DEFAULT]
host = node-1
state_path = state
log_dir = /var/log/ha
log_file = ha.log
use_syslog = yes
[compute]
storage_server_address = 10.0.0.1, 10.0.0.2
ping_timeout = 2
cluster =
[collector]
udp_address = 127.0.0.1
[database]
metering_time_to_live = 3600
[publisher]
telemetry_secret_file = secret
[plugins]
pollster = raid nagios /opt/check -p hunter2
";

/// Compares each program's `--check-config` report with its fixture. `BLESS=1` regenerates the fixtures.
#[test]
fn check_config_prints_each_programs_effective_settings() {
    let site = Site::new(CONFIGURATION);
    site.write("secret", "hunter2hunter2hunter2\n");
    for (name, program, arguments) in [
        ("agent", AGENT, &[][..]),
        ("collector", COLLECTOR, &[]),
        ("dbsync", COLLECTOR, &["dbsync"]),
        ("status", OPERATOR, &["status"]),
        ("standalone", STANDALONE, &[]),
    ] {
        let (code, stdout, stderr) = site.check(program, arguments);
        assert_eq!(code, Some(0), "{name}: {stderr}");
        assert_eq!(stderr, "", "{name}");
        assert!(!stdout.contains("hunter2"), "{name}: {stdout}");
        let file = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/fixtures/config/plan")
            .join(format!("{name}.txt"));
        // The standalone program's libvirt URI depends on whether this machine has libvirt.
        let stdout = stdout.replace("test:///default", "qemu:///system");
        if std::env::var_os("BLESS").is_some() {
            fs::write(&file, &stdout).unwrap();
        }
        assert_eq!(
            stdout,
            fs::read_to_string(file).unwrap_or_default(),
            "{name}"
        );
    }
}

#[test]
fn agent_needs_a_valid_broker_only_with_a_notifier_publisher() {
    let site = Site::new("[DEFAULT]\ntransport_url = kafka://u:hunter2@h\n");
    let (code, _, stderr) = site.check(AGENT, &[]);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.contains("driver kafka is not supported"), "{stderr}");
    let pipeline = fs::read_to_string(site.path("pipeline_ha.yaml")).unwrap();
    site.write(
        "pipeline_ha.yaml",
        &pipeline.replace("udp://", "notifier://"),
    );
    let (code, _, stderr) = site.check(AGENT, &[]);
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("notifier:// requires"), "{stderr}");
}

#[test]
fn check_config_reports_when_all_options_are_default() {
    let site = Site::new("");
    let (code, stdout, _) = site.check(OPERATOR, &["status"]);
    assert_eq!(code, Some(0));
    assert_eq!(
        stdout,
        "database sqlite:////var/lib/ceilometer-ha/ceilometer_ha.sqlite\nevery option has its \
         default\n"
    );
}

#[test]
fn agent_reads_config_directories_credentials_and_secret_files() {
    let site = Site::new("[compute]\nping_count = 1\ncluster = a\n");
    site.write(
        "conf.d/10.conf",
        "[compute]\ncluster = b\nping_interval = 0.2\n",
    );
    site.write("conf.d/20.conf", "[compute]\ncluster = c\n");
    site.write("conf.d/.30.conf", "[compute]\ncluster = hidden\n");
    site.write("conf.d/40.conf.bak", "[compute]\ncluster = backup\n");
    site.write("more.conf", "[publisher]\ntelemetry_secret_file = secret\n");
    site.write("secret", SECRET);
    let public = Permissions::from_mode(0o644);
    fs::set_permissions(site.path("secret"), public).unwrap();
    site.write("credentials/compute.ping_interval", "0.3\n");
    site.write("credentials/compute.ping_intervl", "0.3\n");
    let mut command = Command::new(AGENT);
    command
        .env_clear()
        .env("OS_COMPUTE__PING_COUNT", "7")
        .env("CREDENTIALS_DIRECTORY", site.path("credentials"))
        .arg("--config-dir")
        .arg(site.path("conf.d"));
    let (code, stdout, stderr) = site.run(command.arg("--config-file").arg(site.path("more.conf")));
    assert_eq!(code, Some(0), "{stderr}");
    let (_, options) = stdout
        .split_once("options that differ from their default\n")
        .unwrap();
    assert_eq!(
        options,
        "  [compute] ping_count = 7\n    default 4, set in variable OS_COMPUTE__PING_COUNT\n  \
         [compute] ping_interval = 0.3\n    default 0.1, set in credential compute.ping_interval\n  \
         [compute] cluster = c\n    default unset, set in ~/conf.d/20.conf:2\n  \
         [publisher] telemetry_secret = set, not shown\n    default unset, set in ~/secret\n  \
         [publisher] telemetry_secret_file = ~/secret\n    default unset, set in ~/more.conf:2\n"
    );
    assert_eq!(
        stderr,
        "warning: ~/more.conf:2: [publisher] telemetry_secret_file: ~/secret is world-readable; \
         restrict it with chmod 600\nwarning: credential compute.ping_intervl: unknown \
         credential, expected the name <group>.<option>; did you mean \
         compute.ping_interval\n"
    );
}

#[test]
fn fifo_as_secret_file_is_rejected_without_blocking() {
    let site = Site::new("[publisher]\ntelemetry_secret_file = pipe\n");
    nix::unistd::mkfifo(&site.path("pipe"), nix::sys::stat::Mode::S_IRUSR).unwrap();
    let (code, _, stderr) = site.check(AGENT, &[]);
    assert_eq!(code, Some(2));
    assert!(
        stderr.contains("failed to read ~/pipe: not a regular file"),
        "{stderr}"
    );
}
