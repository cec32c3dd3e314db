//! Builds the images of packaging/Containerfile and runs the agent, the collector and a command in them, unprivileged.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::host::built;
use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, verdict};
use crate::support::{run, run_unchecked, wait_until};
use serde_json::Value;

/// The base image of the project's images, imported from the test hosts' minimal Debian root.
const BASE: &str = "docker.io/library/debian:bookworm-slim";

/// A Podman engine with private storage.
struct Podman {
    store: PathBuf,
}

impl Podman {
    fn new(store: PathBuf) -> Self {
        fs::create_dir_all(&store).unwrap();
        let podman = Podman { store };
        let mut packing = Command::new("tar")
            .arg("--directory")
            .arg(built("target/hosts/base"))
            .args([
                "--exclude=./var/cache/apt/*",
                "--exclude=./var/lib/apt/lists/*",
            ])
            .args(["--create", "."])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let packed = packing.stdout.take().unwrap();
        run(podman
            .command(None)
            .args(["import", "--quiet", "-", BASE])
            .stdin(packed));
        assert!(packing.wait().unwrap().success());
        podman
    }

    /// Returns a Podman command, in a lab network namespace if one is given. Podman does not support hybrid cgroups, so
    /// the cgroup v2 mount is hidden from it.
    fn command(&self, network: Option<&Path>) -> Command {
        let mut command = Command::new("nsenter");
        if let Some(network) = network {
            command.arg(format!("--net={}", network.display()));
        }
        let hidden = "umount /sys/fs/cgroup/unified 2>/dev/null || true; exec podman \"$@\"";
        command
            .args(["unshare", "--mount", "sh", "-c", hidden, "podman"])
            .arg(format!("--root={}", self.store.join("images").display()))
            .arg(format!("--runroot={}", self.store.join("run").display()))
            .arg("--cgroup-manager=cgroupfs");
        command
    }

    /// Builds a Containerfile target and tags the image with the target's name.
    fn build(&self, target: &str) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/Containerfile");
        run(self
            .command(None)
            .args([
                "build",
                "--quiet",
                "--isolation=chroot",
                "--pull=never",
                "--target",
                target,
            ])
            .args(["--tag", target, "--file"])
            .arg(file)
            .arg(built("target/packages")));
    }

    /// Returns a command that runs an image in a lab network namespace, with the lab's directory mounted.
    fn run(&self, lab: &OneNode, namespace: &str, options: &[&str], image: &str) -> Command {
        let folder = lab.folder.path().display();
        let mut command = self.command(Some(&lab.network(namespace)));
        command
            .args(["run", "--rm", "--network=host", "--cgroups=disabled"])
            // The machine's limits may be lower than Podman's defaults.
            .args(["--ulimit=nofile=1024:1024", "--ulimit=nproc=1000:1000"])
            .arg(format!("--volume={folder}:{folder}"))
            .args(options)
            .arg(format!("localhost/{image}"));
        command
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        // Removing the last container unmounts the storage. Errors are ignored, because the test has finished.
        let _ = self
            .command(None)
            .args(["rm", "--all", "--force", "--time=0"])
            .output();
    }
}

#[test]
fn images_build_and_monitor_a_node_without_root() {
    let lab = OneNode::new();
    let podman = Podman::new(lab.path("podman"));
    for target in ["agent", "collector", "commands", "decider"] {
        podman.build(target);
    }
    let collector = lab.collector_config();
    let agent = lab.agent_config(&AgentConfig::new(&Family::V4.gateways()));
    // The images' user does not exist on this machine, so make the directories world-writable.
    fs::create_dir_all(lab.path("agent")).unwrap();
    for folder in [
        lab.folder.path().to_owned(),
        lab.path("agent"),
        lab.path("collector"),
    ] {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o777)).unwrap();
    }
    lab.inside(
        "node",
        "sysctl -qw net.ipv4.ping_group_range='0 2147483647'",
    );
    for (namespace, image, config) in [("ctl", "collector", &collector), ("node", "agent", &agent)]
    {
        run(podman
            .run(&lab, namespace, &["--detach"], image)
            .arg("--config-file")
            .arg(config));
    }
    wait_until("the node to be reachable", || {
        let mut status = podman.run(&lab, "ctl", &[], "commands");
        let status = status.args(["status", "--format=json", "--config-file"]);
        let output = run_unchecked(status.arg(&collector));
        let fleet: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let hosts = fleet["hosts"].as_array().cloned().unwrap_or_default();
        let node = hosts.into_iter().find(|host| host["host"] == HOST);
        match node {
            Some(node) if verdict(&node) == "reachable" => Ok(()),
            other => Err(format!(
                "{other:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            )),
        }
    });
    let plan = run(podman
        .run(&lab, "ctl", &[], "decider")
        .arg("--check-config"));
    assert!(plan.contains("decider in observe mode"), "{plan}");
    run(podman
        .run(&lab, "ctl", &["--entrypoint=fence_ipmilan"], "decider")
        .arg("--version"));
    let running = podman
        .command(None)
        .args(["ps", "--quiet"])
        .output()
        .unwrap();
    let running = String::from_utf8_lossy(&running.stdout).into_owned();
    assert_eq!(running.lines().count(), 2, "{running}");
    for container in running.lines() {
        let pid = run(podman
            .command(None)
            .args(["inspect", "--format={{.State.Pid}}", container]));
        let owner = fs::metadata(format!("/proc/{}", pid.trim())).unwrap().uid();
        assert_ne!(owner, 0, "{container} runs as root");
    }
}
