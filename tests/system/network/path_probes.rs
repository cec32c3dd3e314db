//! I/O probes against a FUSE mount that hangs, fails or is unmounted.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::json;

use super::service_probes::{expect_loss, lost_storage, wait_until_up};
use crate::support::one_node::{AgentConfig, OneNode, gateway_status};
use crate::support::process::{Process, signal};
use crate::support::storage_servers::HangingMount;
use crate::support::{program, query, run_unchecked, wait_for, wait_for_value};

const GATEWAY: &str = "10.77.1.11";

/// Returns an agent configuration that probes `mnt/probe`, and the name of that probe.
fn probing(lab: &OneNode, more: &str) -> (AgentConfig, String) {
    let path = lab.path("mnt/probe").display().to_string();
    let lines = format!("storage_paths = {path}\n{more}");
    let config = AgentConfig::new(&[GATEWAY]).compute(&lines);
    (config, format!("path:{path}"))
}

fn children(process: &Process) -> Vec<i32> {
    let mut pgrep = Command::new("pgrep");
    let output = run_unchecked(pgrep.args(["--parent", &process.pid().to_string()]));
    let pids = String::from_utf8(output.stdout).unwrap();
    pids.lines().map(|pid| pid.parse().unwrap()).collect()
}

#[test]
fn path_probe_reports_unknown_on_local_faults() {
    let lab = OneNode::new();
    let mount = HangingMount::at(&lab.path("mnt"));
    let (config, name) = probing(
        &lab,
        "storage_probe_interval = 1\nstorage_probe_timeout = 2",
    );
    let config = lab.agent_config(&config);
    // Run the agent as an ordinary user without capabilities, as the shipped systemd unit does.
    for path in [lab.folder.path(), &config, &lab.path("pipeline_ha.yaml")] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    fs::copy(program("ceilometer-polling-ha"), lab.path("program")).unwrap();
    lab.inside("node", "sysctl -qw net.ipv4.ping_group_range='0 65534'");
    let mut command = lab.command("node", "setpriv".as_ref());
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
    command.arg("--no-new-privs").arg(lab.path("program"));
    let _collector = lab.collector();
    let agent = Process::start(
        command.arg("--config-file").arg(config),
        &lab.path("agent.log"),
    );
    wait_until_up(&lab, &[&name]);

    let file = mount.files().join("probe");
    let expect_unknown = |error: &str, repair: &dyn Fn()| {
        agent.wait_for_log(error);
        lab.wait_for_node(error, |node| gateway_status(node, &name) != "answered");
        repair();
        wait_until_up(&lab, &[&name]);
    };
    let chmod = |mode| fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
    let restore = || fs::write(&file, [1; 4096]).unwrap();
    chmod(0o600);
    expect_unknown("Permission denied", &|| chmod(0o644));
    fs::remove_file(&file).unwrap();
    expect_unknown("No such file", &restore);

    // The agent replaces a stopped helper, even after an upgrade has removed the program's file. Make the program
    // non-executable at first. Otherwise the new helper could succeed before any round reports the failure.
    let executable = fs::File::open(lab.path("program")).unwrap();
    let set_mode = |mode| {
        executable
            .set_permissions(Permissions::from_mode(mode))
            .unwrap();
    };
    fs::remove_file(lab.path("program")).unwrap();
    set_mode(0o744);
    signal(Pid::from_raw(children(&agent)[0]), Signal::SIGSTOP);
    expect_unknown("system_error: the I/O probe process", &|| set_mode(0o755));
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());

    let helper = format!("/proc/{}/exe", children(&agent)[0]);
    agent.kill();
    wait_for("the helper to exit", || {
        fs::read_link(Path::new(&helper)).is_err().then_some(())
    });
}

#[test]
fn only_a_readable_path_on_shared_storage_overrides_failed_pings() {
    let lab = OneNode::new();
    let mount = HangingMount::at(&lab.path("mnt"));
    let (mut config, name) = probing(&lab, "");
    let local = program("ceilometer-polling-ha").display().to_string();
    config.compute = format!("{}, {local}", config.compute.trim());
    let (_collector, _agent) = (lab.collector(), lab.agent(&config));
    wait_until_up(&lab, &[&name, &format!("path:{local}")]);
    let sql = "SELECT metadata ->> 'stored_on' AS source FROM ha_present \
         WHERE meter = 'storage_gateway.status' ORDER BY source";
    let sources = [None, Some("*"), Some("local:")].map(|it| json!({"source": it}));
    assert_eq!(query(&lab.database(), sql), sources);

    lab.silence("gw1", true);
    lab.wait_for_node("lost pings", |it| gateway_status(it, GATEWAY) == "silent");
    lab.wait_for_rounds(3);
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());
    fs::remove_file(mount.files().join("probe")).unwrap();
    wait_for_value("a loss by pings", &json!(null), || lost_storage(&lab));
}

#[test]
fn the_standalone_program_probes_paths() {
    let lab = OneNode::new();
    let mount = HangingMount::at(&lab.path("mnt"));
    let mut command = lab.command("node", &program("ceilometer-ha-standalone"));
    command.arg("--defaults");
    command.env("XDG_STATE_HOME", lab.path("state"));
    command.env("OS_COMPUTE__STORAGE_PATHS", lab.path("mnt/probe"));
    let standalone = Process::start(&mut command, &lab.path("standalone.log"));
    wait_for("the first successful read", || {
        let saved = fs::read_to_string(lab.path("state/ceilometer-ha/agent.json")).ok()?;
        saved.contains("mnt/probe").then_some(())
    });
    mount.freeze();
    standalone.wait_for_log("read timed out");
}

mod slow {
    use super::*;

    #[test]
    fn a_hung_or_failing_mount_is_lost_and_a_replaced_one_recovers() {
        let lab = OneNode::new();
        let mut mount = HangingMount::at(&lab.path("mnt"));
        let (config, name) = probing(&lab, "");
        let _collector = lab.collector();
        // Start the agent without its own mount namespace, so that it sees later mounts.
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", lab.network("node").display()));
        command.arg(program("ceilometer-polling-ha"));
        command.arg("--config-file").arg(lab.agent_config(&config));
        let agent = Process::start(&mut command, &lab.path("agent.log"));
        wait_until_up(&lab, &[&name]);

        expect_loss(&lab, "hung", &json!(["*"]), || mount.freeze());
        agent.wait_for_log("read timed out");
        mount.thaw();
        wait_until_up(&lab, &[&name]);

        // The read on the old mount never returns.
        expect_loss(&lab, "hung again", &json!(["*"]), || mount.freeze());
        mount.unmount();
        fs::write(lab.path("mnt/probe"), [2; 4096]).unwrap();
        agent.wait_for_log("its file system is not mounted");
        fs::remove_file(lab.path("mnt/probe")).unwrap();
        let replacement = HangingMount::at(&lab.path("mnt"));
        wait_until_up(&lab, &[&name]);

        expect_loss(&lab, "crashed", &json!(["*"]), || replacement.crash());
        agent.wait_for_log("not connected");
        assert_eq!(children(&agent).len(), 1);
    }
}

mod long {
    use std::time::Duration;

    use super::*;
    use crate::support::{volumes, wait_within};

    #[test]
    fn long_hung_mount_skips_no_ping_rounds_and_leaks_no_processes() {
        let lab = OneNode::new();
        let mount = HangingMount::at(&lab.path("mnt"));
        let (mut config, name) = probing(&lab, "storage_probe_interval = 0.1");
        config.interval = "0.1";
        let (_collector, agent) = (lab.collector(), lab.agent(&config));
        wait_until_up(&lab, &[&name]);
        let helper = children(&agent);
        let pings = || volumes(&lab.database(), "storage_gateway.loss_ratio");
        let (log, before) = (agent.log().len(), pings().len());
        expect_loss(&lab, "hung", &json!(["*"]), || mount.freeze());

        let start = pings().len();
        for step in 1..=10 {
            wait_within(Duration::from_secs(60), "100 more rounds", || {
                let done = pings().len() - start;
                (done >= step * 100).then_some(()).ok_or(done.to_string())
            });
            assert_eq!(lost_storage(&lab), json!(["*"]));
            // Each reload replaces the pollster.
            config.compute = probing(&lab, &format!("storage_probe_interval = 0.0{step}1"))
                .0
                .compute;
            lab.agent_config(&config);
            agent.signal(Signal::SIGHUP);
        }
        assert!(pings()[before..].iter().all(|loss| *loss == 0.0));
        assert!(!agent.log()[log..].contains("rounds skipped"));
        assert_eq!(children(&agent), helper);
        // Between requests, the helper has two threads: the main thread and the thread of the hung read.
        wait_for_value("the helper's threads", &2, || {
            let tasks = fs::read_dir(format!("/proc/{}/task", helper[0]));
            tasks.unwrap().count()
        });
        assert!(agent.terminate().success());
    }
}
