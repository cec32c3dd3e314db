//! Tests that `compute-ha migrate-from-original` writes files equivalent to those of the original deployment.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ha_config::{ConfigText, Loaded, Scope, Settings, load};

/// A secret that is not on the list of published ones.
const SECRET: &str = "b6f2a87f5e9c41d6ac0b3d27";
const PUBLISHED: &str = "nmWpu7Pu8DDWhQ3oPaBpVQjn";

fn fixture(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/config");
    fs::read_to_string(directory.join(name)).unwrap()
}

/// The original deployment's files in a temporary directory, with an upstart job that refers to them.
struct Original(tempfile::TempDir);

impl Original {
    fn new(configuration: &str) -> Self {
        let original = Original(tempfile::tempdir().unwrap());
        let path = original.path("old.conf");
        fs::write(&path, configuration).unwrap();
        fs::write(
            original.path("pipeline_ha.yaml"),
            fixture("original_pipeline.yaml"),
        )
        .unwrap();
        let job = format!(
            "# --config-file=/nowhere\nexec start-stop-daemon --exec $DAEMON -- \\\n  --config-file={} --log-file=$LOG\n",
            path.display()
        );
        fs::write(original.path("job.conf"), job).unwrap();
        original
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs the migration and returns its exit code and output. Asserts that the output contains no secret.
    fn migrate(&self, more: &[&str]) -> (Option<i32>, String) {
        let Output {
            status,
            stdout,
            stderr,
        } = Command::new(env!("CARGO_BIN_EXE_compute-ha"))
            .args(["migrate-from-original", "--upstart-job", "job.conf"])
            .args(more)
            .current_dir(self.0.path())
            .output()
            .unwrap();
        let output = String::from_utf8([stdout, stderr].concat()).unwrap();
        for secret in [SECRET, PUBLISHED, "ceilometer123"] {
            assert!(!output.contains(secret), "{output}");
        }
        (status.code(), output)
    }

    fn load(&self, name: &str, more: (&str, &str), strict: bool) -> Loaded {
        let path = self.path(name);
        let text = fs::read_to_string(&path).unwrap();
        let more = [(more.0.to_owned(), more.1.to_owned())];
        load(
            Scope::Everything,
            &[ConfigText { path, text }],
            &more,
            "node-1",
            strict,
        )
        .unwrap()
    }
}

/// Changes the paths that follow the configuration file, as if that were in `directory`.
fn move_default_paths(settings: &mut Settings, directory: &Path) {
    settings.directory = directory.to_owned();
    settings.pipeline_cfg_file = directory.join("pipeline_ha.yaml");
    let decider = &mut settings.decider;
    decider.clouds_file = Some(directory.join("decider/clouds.yaml"));
    decider.fence_devices_file = Some(directory.join("decider/fence_devices.yaml"));
    decider.nova_transport_url_file = Some(directory.join("decider/nova_transport_url"));
    decider.stop_file = directory.join("decider/stop");
}

#[test]
fn migrated_agent_files_give_the_same_settings() {
    let configuration = fixture("original_agent.conf").replace(PUBLISHED, SECRET);
    let original = Original::new(&configuration.replace("ratio = 0.5", "ratio = 0.8"));
    let (code, output) = original.migrate(&[]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(
        fs::read_dir(original.0.path()).unwrap().count(),
        3,
        "{output}"
    );

    let (code, output) = original.migrate(&["--output", "new"]);
    assert_eq!(code, Some(0), "{output}");
    let mut old = original.load(
        "old.conf",
        ("OS_COMPUTE__PING_RATIO_MEANING", "success"),
        false,
    );
    let new = original.load("new/ceilometer_ha.conf", ("", ""), true);
    assert_eq!(new.warnings, []);
    assert_eq!(new.settings.compute.accepted_loss(), 0.2);
    move_default_paths(&mut old.settings, &original.path("new"));
    assert_eq!(new.settings, old.settings);
    let pipeline = fs::read_to_string(&new.settings.pipeline_cfg_file).unwrap();
    assert_eq!(pipeline, fixture("original_pipeline.yaml"));
    let mode = fs::metadata(original.path("new/ceilometer_ha.conf"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

/// The migrated file keeps the published secret, because the compute nodes still use it.
#[test]
fn migrated_collector_file_gives_the_same_settings() {
    let configuration = fixture("original_collector.conf").replace("192.168.0.2/", "127.0.0.1:1/");
    let original = Original::new(&configuration.replace("ceilometer123", "ceilometer123$$x"));
    let (code, output) = original.migrate(&["--output", "new"]);
    assert_eq!(code, Some(0), "{output}");
    assert!(
        output.contains("mysql://ceilometer@127.0.0.1:1/ceilometer: failed to connect to"),
        "{output}"
    );
    assert!(
        output.contains("ceilometer-collector-ha dbsync --widen"),
        "{output}"
    );
    let mut old = original.load(
        "old.conf",
        ("OS_PUBLISHER__ALLOW_WEAK_SECRET", "true"),
        false,
    );
    let new = original.load("new/ceilometer_ha.conf", ("", ""), true);
    let [weak] = &new.warnings[..] else {
        panic!("{:?}", new.warnings)
    };
    assert_eq!(weak.option.as_deref(), Some("[publisher] telemetry_secret"));
    move_default_paths(&mut old.settings, &original.path("new"));
    assert_eq!(new.settings, old.settings);
}

#[test]
fn migration_does_not_overwrite_existing_files() {
    let original = Original::new(&fixture("original_agent.conf"));
    let before = fs::read_dir(original.0.path()).unwrap().count();
    let (code, output) = original.migrate(&["--output", "."]);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("pipeline_ha.yaml failed"), "{output}");
    assert_eq!(fs::read_dir(original.0.path()).unwrap().count(), before);
    let pipeline = fs::read_to_string(original.path("pipeline_ha.yaml")).unwrap();
    assert_eq!(pipeline, fixture("original_pipeline.yaml"));
}
