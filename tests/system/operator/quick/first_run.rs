//! Tests the first run after `cargo install`: as an ordinary user, outside the checkout and with no configuration.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::{program, run, run_unchecked, wait_until};

const STANDALONE: &str = "ceilometer-ha-standalone";
const SYSTEM_CONFIG: &str = "/etc/ceilometer/ceilometer_ha.conf";
const NOBODY: u32 = 65534;

/// An unprivileged user with an empty home directory.
struct User {
    site: Loopback,
    home: PathBuf,
    /// Whether the commands run as the user `nobody`. This requires real root privileges, because root in a user
    /// namespace usually cannot switch users.
    is_nobody: bool,
}

impl User {
    fn new() -> Self {
        let site = Loopback::new();
        // These characters are special in option values and URLs.
        let home = site.path("a $home #1 %20");
        fs::create_dir(&home).unwrap();
        fs::set_permissions(site.path(""), fs::Permissions::from_mode(0o755)).unwrap();
        let is_nobody = chown(&home, Some(NOBODY), Some(NOBODY)).is_ok();
        User {
            site,
            home,
            is_nobody,
        }
    }

    fn command(&self, name: &str) -> Command {
        let installed = self.site.path(name);
        if !installed.exists() && fs::hard_link(program(name), &installed).is_err() {
            fs::copy(program(name), &installed).unwrap();
        }
        let mut command = Command::new(installed);
        command
            .env_clear()
            .env("HOME", &self.home)
            .current_dir(&self.home);
        if self.is_nobody {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Returns the standalone command without arguments. If this machine has a real configuration, adds `--defaults` so
    /// that the test does not use it.
    fn standalone(&self) -> Command {
        let mut command = self.command(STANDALONE);
        if Path::new(SYSTEM_CONFIG).parent().unwrap().exists() {
            command.arg("--defaults");
        }
        command
    }

    fn init(&self, directory: &str) -> Command {
        let mut command = self.command("compute-ha");
        command.args(["init", "--output", directory]);
        command
    }

    /// Runs the daemon until `compute-ha status` shows its host, and asserts that the database is in the user's state
    /// directory.
    fn assert_reports(&self, daemon: &mut Command, status_option: &str) {
        daemon.envs(self.site.environment());
        let mut daemon = Process::start(daemon, &self.site.path("log"));
        wait_until("the host in the status", || {
            assert!(daemon.is_running(), "{}", daemon.log());
            let mut status = self.command("compute-ha");
            let output = run_unchecked(status.args(["status", "--format=json", status_option]));
            let fleet: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            match fleet["hosts"].as_array().map(Vec::len) {
                Some(1) => Ok(()),
                _ => Err(format!("{output:?}\n{}", daemon.log())),
            }
        });
        assert_eq!(daemon.terminate().code(), Some(0));
        assert!(self.state().join("ceilometer_ha.sqlite").exists());
    }

    fn state(&self) -> PathBuf {
        self.home.join(".local/state/ceilometer-ha")
    }
}

#[track_caller]
fn assert_fails(command: &mut Command, code: i32, message: &str) {
    let output = run_unchecked(command);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(message), "{stderr}");
}

#[test]
fn standalone_runs_without_arguments() {
    let user = User::new();
    user.assert_reports(&mut user.standalone(), "--standalone");
}

#[test]
fn defaults_use_loopback_and_the_xdg_state_directory() {
    let user = User::new();
    let check = |xdg: &str| {
        let mut command = user.standalone();
        command
            .args(["--check-config", "--strict"])
            .env("XDG_STATE_HOME", xdg);
        command
    };
    let report = run(&mut check("/srv/state"));
    assert!(report.contains("udp_address = 127.0.0.1"), "{report}");
    assert!(!report.contains("0.0.0.0:"), "{report}");
    assert!(
        report.contains("state_path = /srv/state/ceilometer-ha\n"),
        "{report}"
    );
    let report = run(&mut check("relative"));
    assert!(report.contains(user.state().to_str().unwrap()), "{report}");
    assert_fails(&mut check("/a\ndebug = true"), 2, "XDG_STATE_HOME");
    assert!(!user.state().exists(), "a check writes nothing");
}

#[test]
fn defaults_never_replace_an_explicit_config_file() {
    let user = User::new();
    for file in ["missing.conf", SYSTEM_CONFIG] {
        if !Path::new(file).exists() {
            let mut command = user.command(STANDALONE);
            assert_fails(
                command.args(["--check-config", "--config-file", file]),
                2,
                file,
            );
        }
    }
    fs::write(user.home.join("own.conf"), "[DEFAULT]\nstate_path = /own\n").unwrap();
    let mut status = user.command("compute-ha");
    let report = run(status.args([
        "--standalone",
        "status",
        "--check-config",
        "--config-file=own.conf",
    ]));
    assert!(report.contains("/own/ceilometer_ha.sqlite"), "{report}");
}

#[test]
fn init_writes_working_files_with_a_new_private_secret() {
    let user = User::new();
    let [first, second] = ["first", "second"].map(|directory| {
        let printed = run(&mut user.init(directory));
        let file = user.home.join(directory).join("ceilometer_ha.conf");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(file).unwrap();
        let secret = text
            .lines()
            .find_map(|line| line.strip_prefix("telemetry_secret = "))
            .unwrap();
        assert_eq!(base16ct::lower::decode_vec(secret).unwrap().len(), 24);
        assert!(!printed.contains(secret));
        secret.to_owned()
    });
    assert_ne!(first, second);
    let config = "--config-file=first/ceilometer_ha.conf";
    let mut daemon = user.command(STANDALONE);
    daemon.args(["--strict", config]);
    user.assert_reports(&mut daemon, config);
}

#[test]
fn init_writes_nothing_if_either_file_exists() {
    let user = User::new();
    for name in ["ceilometer_ha.conf", "pipeline_ha.yaml"] {
        let file = user.home.join(name);
        fs::write(&file, "mine").unwrap();
        assert_fails(&mut user.init("."), 1, "already exists");
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
        fs::remove_file(&file).unwrap();

        symlink("dangling", &file).unwrap();
        assert_fails(&mut user.init("."), 1, "already exists");
        fs::remove_file(&file).unwrap();
        assert_eq!(fs::read_dir(&user.home).unwrap().count(), 0);
    }
}
