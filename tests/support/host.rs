//! A complete Debian host with its own systemd, booted in a lab's network namespace. Packages are installed on it as an
//! administrator would.
//!
//! `make test-long` builds the prerequisites: the packages, and a minimal Debian root file system. Each host mounts its
//! own overlay on that file system.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::one_node::OneNode;
use super::process::Process;
use super::{run, run_unchecked, wait_within};

/// Timeout for a boot or an installation on a busy machine.
const BOOT_LIMIT: Duration = Duration::from_secs(90);

/// Extra capabilities for the hosts: network administration, memory locking and scheduling priority.
const CAPABILITIES: &str = "CAP_NET_ADMIN,CAP_IPC_LOCK,CAP_SYS_NICE";

/// A script that repacks packages with another version: `VERSION FROM TO`.
const REPACK: &str = r#"
mkdir -p "$3"
for package in "$2"/*.deb; do
    tree=$(mktemp -d)
    dpkg-deb --raw-extract "$package" "$tree"
    ours=$(sed -n 's/^Version: //p' "$tree/DEBIAN/control")
    sed -i "s/$ours/$1/g" "$tree/DEBIAN/control"
    dpkg-deb --root-owner-group -Zgzip -z1 --build "$tree" "$3" >/dev/null
    rm -r "$tree"
done
"#;

/// A script that starts `systemd-nspawn` in the cgroup named by `$0`. Otherwise, services with the same name on several
/// hosts would share a cgroup, and one host's systemd would stop another's.
const NSPAWN_IN_CGROUP: &str = r#"
for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e "$tree/cgroup.procs" ]; then
        mkdir -p "$tree/$0"
        echo $$ >"$tree/$0/cgroup.procs"
    fi
done
exec systemd-nspawn "$@"
"#;

/// A script that removes a host's leftover cgroups as soon as their last processes have exited.
const REMOVE_CGROUPS: &str = r#"
for group in "/sys/fs/cgroup/$0" /sys/fs/cgroup/*/"$0"; do
    while [ -e "$group" ]; do
        find "$group" -depth -type d -exec rmdir {} + || sleep 0.1
    done
done
"#;

/// The directory in which hosts see the packages.
pub const PACKAGES: &str = "/packages";

/// A running host.
// Field order matters: the process must be dropped before its cgroups and root file system.
pub struct Host {
    nspawn: Process,
    container: Container,
    root: Root,
}

/// The parameters for starting a host's `systemd-nspawn`.
struct Container {
    group: String,
    arguments: Vec<String>,
    console: PathBuf,
}

/// A host's root file system: a private overlay on the minimal Debian root.
struct Root(PathBuf);

impl Host {
    /// Boots a host with this name in a network namespace of the lab.
    pub fn boot(lab: &OneNode, namespace: &str, name: &str) -> Self {
        let folder = lab.path(name);
        let root = Root::mount(&folder);
        fs::write(root.0.join("etc/hostname"), format!("{name}\n")).expect("name the host");
        let container = Container {
            group: lab.namespace_name(namespace),
            arguments: vec![
                format!("--directory={}", root.0.display()),
                format!("--machine={name}"),
                format!("--capability={CAPABILITIES}"),
                format!(
                    "--network-namespace-path={}",
                    lab.network(namespace).display()
                ),
                format!(
                    "--bind-ro={}:{PACKAGES}",
                    built("target/packages").display()
                ),
            ],
            console: folder.join("console"),
        };
        let host = Host {
            nspawn: container.start(),
            container,
            root,
        };
        host.wait_until_up();
        host
    }

    /// Runs a shell command on the host. It must succeed.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        run(&mut self.shell(line))
    }

    /// Returns whether a shell command succeeds on the host.
    pub fn succeeds(&self, line: &str) -> bool {
        run_unchecked(&mut self.shell(line)).status.success()
    }

    /// Runs a shell command and parses its output as JSON. Returns `None` if the output is not JSON.
    pub fn json(&self, line: &str) -> Option<Value> {
        serde_json::from_slice(&run_unchecked(&mut self.shell(line)).stdout).ok()
    }

    /// Returns a property of a systemd unit.
    #[track_caller]
    pub fn property(&self, unit: &str, name: &str) -> String {
        let value = self.run(&format!("systemctl show --value --property={name} {unit}"));
        value.trim().to_owned()
    }

    /// Installs packages from `folder` with apt, including their dependencies.
    #[track_caller]
    pub fn install(&self, folder: &str, packages: &[&str]) {
        let files: Vec<String> = packages
            .iter()
            .map(|package| format!("{folder}/{package}_*.deb"))
            .collect();
        // Without this option, dpkg prompts if a configuration file was edited locally and has also changed in the
        // package.
        let keep = "--option=Dpkg::Options::=--force-confold";
        self.apt(&format!("install {keep} {}", files.join(" ")));
    }

    /// Copies a release's packages into a directory on the host.
    #[track_caller]
    pub fn copy_release(&self, release: &str, folder: &str) {
        let packages = super::releases::build_directory(release).join("packages");
        assert!(
            packages.exists(),
            "run `scripts/build-release-packages {release}`"
        );
        run(Command::new("cp")
            .arg("-r")
            .arg(packages)
            .arg(self.file(folder)));
    }

    /// Lists all files and directories on the host's persistent root file system.
    #[track_caller]
    pub fn files(&self) -> BTreeSet<String> {
        let all = self.run("find / -xdev");
        all.lines().map(str::to_owned).collect()
    }

    /// Runs apt non-interactively.
    #[track_caller]
    pub fn apt(&self, words: &str) -> String {
        self.run(&format!(
            "DEBIAN_FRONTEND=noninteractive apt-get --yes --quiet --no-install-recommends {words}"
        ))
    }

    /// Translates a path on the host into a path that the test can access.
    pub fn file(&self, path: &str) -> PathBuf {
        self.root.0.join(path.trim_start_matches('/'))
    }

    /// Shuts the host down cleanly, starts it again and waits until it is up.
    pub fn reboot(&mut self) {
        // Ignore the result: the shutdown may kill `systemctl` before it returns.
        self.succeeds("systemctl reboot");
        self.nspawn.wait();
        self.nspawn = self.container.start();
        self.wait_until_up();
    }

    fn wait_until_up(&self) {
        wait_within(BOOT_LIMIT, "the host to be up", || {
            if self.succeeds("systemctl is-system-running --wait >/dev/null || systemctl is-active --quiet multi-user.target") {
Ok(())
} else {
Err(self.nspawn.log())
}
        });
    }

    /// Returns the pid of the host's init process.
    fn init(&self) -> Option<u32> {
        let pid = self.nspawn.pid();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        children.split_whitespace().next()?.parse().ok()
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--target={}", self.init().unwrap_or_default()))
            .args(["--mount", "--pid", "--uts", "--net", "--ipc", "--cgroup"])
            .args([
                "env",
                "--ignore-environment",
                "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
            ])
            .args(["sh", "-ec", line]);
        command
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Killing init kills all processes on the host, and then `systemd-nspawn` exits.
        if let Some(init) = self.init().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(init), Signal::SIGKILL);
        }
    }
}

impl Container {
    fn start(&self) -> Process {
        let mut command = Command::new("sh");
        command
            .args(["-ec", NSPAWN_IN_CGROUP, &self.group])
            .args(["--boot", "--register=no", "--keep-unit", "--console=pipe"])
            .args(&self.arguments)
            .env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "network");
        Process::start(&mut command, &self.console)
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = Command::new("timeout")
            .args(["5", "sh", "-c", REMOVE_CGROUPS, &self.group])
            .output();
    }
}

impl Root {
    fn mount(folder: &Path) -> Self {
        let [upper, work, root] = ["upper", "work", "root"].map(|part| folder.join(part));
        for part in [&upper, &work, &root] {
            fs::create_dir_all(part).expect("create a directory");
        }
        let layers = format!(
            "lowerdir={},upperdir={},workdir={}",
            built("target/hosts/base").display(),
            upper.display(),
            work.display()
        );
        run(Command::new("mount")
            .args(["-t", "overlay", "overlay", "-o", &layers])
            .arg(&root));
        Root(root)
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        // Ignore errors: the test has finished, and a leftover mount is harmless.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

/// Copies the packages into `folder` with a different version number, to simulate another release.
#[track_caller]
pub fn repack_with_version(folder: &Path, version: &str) {
    run(Command::new("sh")
        .args(["-ec", REPACK, "sh", version])
        .arg(built("target/packages"))
        .arg(folder));
}

/// Returns the path of a directory that `make test-long` builds, and asserts that it exists.
pub fn built(path: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    assert!(
        path.is_dir(),
        "{} is missing: run `make test-long`",
        path.display()
    );
    path
}
