//! A whole host: a Debian with a systemd of its own, booted in a network namespace of a lab, in which the
//! packages are installed as an administrator does it.
//!
//! `make test-long` makes what this needs: a bare Debian, over which each host lies, and the packages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::lab::Lab;
use super::process::Process;
use super::{run, run_unchecked, wait_within};

/// How long a boot, or an installation, may take on a busy machine.
const BOOT_LIMIT: Duration = Duration::from_secs(90);

/// What the hosts may do with the network that is theirs.
const CAPABILITIES: &str = "CAP_NET_ADMIN,CAP_IPC_LOCK,CAP_SYS_NICE";

/// Packs packages anew: VERSION FROM TO.
const REVERSION: &str = r#"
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

/// Starts `systemd-nspawn` in a control group of its own, by the name that comes first: what runs on several hosts under one name
/// would share one otherwise, and be stopped by another host's systemd.
const APART: &str = r#"
for tree in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e "$tree/cgroup.procs" ]; then
        mkdir -p "$tree/$0"
        echo $$ >"$tree/$0/cgroup.procs"
    fi
done
exec systemd-nspawn "$@"
"#;

/// Removes the groups that its services leave behind, as soon as their last processes are gone.
const WITHOUT_GROUPS: &str = r#"
for group in "/sys/fs/cgroup/$0" /sys/fs/cgroup/*/"$0"; do
    while [ -e "$group" ]; do
        find "$group" -depth -type d -exec rmdir {} + || sleep 0.1
    done
done
"#;

/// Where hosts find the packages.
pub const PACKAGES: &str = "/packages";

/// A host that runs.
// They go in this order: what runs before what it runs on.
pub struct Host {
    nspawn: Process,
    hardware: Hardware,
    root: Root,
}

/// What a host is started with.
struct Hardware {
    group: String,
    arguments: Vec<String>,
    console: PathBuf,
}

/// The root of a host: its own layer over the bare Debian.
struct Root(PathBuf);

impl Host {
    /// Boots one in this namespace, which gives it its networks and its name.
    pub fn boot(lab: &Lab, namespace: &str, name: &str) -> Self {
        let folder = lab.path(name);
        let root = Root::mount(&folder);
        fs::write(root.0.join("etc/hostname"), format!("{name}\n")).expect("name the host");
        let hardware = Hardware {
            group: lab.full(namespace),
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
            nspawn: hardware.start(),
            hardware,
            root,
        };
        host.wait_until_up();
        host
    }

    /// Runs a shell line in it; it has to succeed.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        run(&mut self.shell(line))
    }

    /// Whether a shell line in it succeeds.
    pub fn succeeds(&self, line: &str) -> bool {
        run_unchecked(&mut self.shell(line)).status.success()
    }

    /// What one of its programs says as JSON; None if it says nothing of the kind.
    pub fn json(&self, line: &str) -> Option<Value> {
        serde_json::from_slice(&run_unchecked(&mut self.shell(line)).stdout).ok()
    }

    /// What systemd knows of a unit under this name.
    #[track_caller]
    pub fn property(&self, unit: &str, name: &str) -> String {
        let value = self.run(&format!("systemctl show --value --property={name} {unit}"));
        value.trim().to_owned()
    }

    /// Installs packages from this folder as an administrator does; what they depend on comes along.
    #[track_caller]
    pub fn install(&self, folder: &str, packages: &[&str]) {
        let files: Vec<String> = packages
            .iter()
            .map(|package| format!("{folder}/{package}_*.deb"))
            .collect();
        // dpkg would otherwise ask about an edited configuration file whose packaged version changed.
        let keep = "--option=Dpkg::Options::=--force-confold";
        self.apt(&format!("install {keep} {}", files.join(" ")));
    }

    /// Copies the packages of a released commit into a folder on the host.
    #[track_caller]
    pub fn copy_release(&self, commit: &str, folder: &str) {
        let packages = built(&format!("target/releases/{commit}/packages"));
        run(Command::new("cp")
            .arg("-r")
            .arg(packages)
            .arg(self.file(folder)));
    }

    /// Every file and folder that outlives a reboot.
    #[track_caller]
    pub fn files(&self) -> BTreeSet<String> {
        let all = self.run("find / -xdev");
        all.lines().map(str::to_owned).collect()
    }

    /// Runs apt without questions.
    #[track_caller]
    pub fn apt(&self, words: &str) -> String {
        self.run(&format!(
            "DEBIAN_FRONTEND=noninteractive apt-get --yes --quiet --no-install-recommends {words}"
        ))
    }

    /// A file of the host's as the test sees it.
    pub fn file(&self, path: &str) -> PathBuf {
        self.root.0.join(path.trim_start_matches('/'))
    }

    /// Ends it in good order, starts it anew, and waits until it is up again.
    pub fn reboot(&mut self) {
        // Whoever asks for it may be gone before it has an answer.
        self.succeeds("systemctl reboot");
        self.nspawn.wait();
        self.nspawn = self.hardware.start();
        self.wait_until_up();
    }

    fn wait_until_up(&self) {
        wait_within(BOOT_LIMIT, "the host to be up", || {
            match self.succeeds("systemctl is-system-running --wait >/dev/null || systemctl is-active --quiet multi-user.target") {
                true => Ok(()),
                false => Err(self.nspawn.log()),
            }
        });
    }

    /// Its first process, which `systemd-nspawn` started.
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
        // With it goes everything that runs in there, and then `systemd-nspawn`.
        if let Some(init) = self.init().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(init), Signal::SIGKILL);
        }
    }
}

impl Hardware {
    fn start(&self) -> Process {
        let mut command = Command::new("sh");
        command
            .args(["-ec", APART, &self.group])
            .args(["--boot", "--register=no", "--keep-unit", "--console=pipe"])
            .args(&self.arguments)
            .env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "network");
        Process::start(&mut command, &self.console)
    }
}

impl Drop for Hardware {
    fn drop(&mut self) {
        let _ = Command::new("timeout")
            .args(["5", "sh", "-c", WITHOUT_GROUPS, &self.group])
            .output();
    }
}

impl Root {
    fn mount(folder: &Path) -> Self {
        let [upper, work, root] = ["upper", "work", "root"].map(|part| folder.join(part));
        for part in [&upper, &work, &root] {
            fs::create_dir_all(part).expect("make a folder");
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
        // What can't be unmounted goes with the machine; the test has said all by now.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

/// Puts the packages into a folder with another version on them, as if they were those of another release.
#[track_caller]
pub fn reversion(folder: &Path, version: &str) {
    run(Command::new("sh")
        .args(["-ec", REVERSION, "sh", version])
        .arg(built("target/packages"))
        .arg(folder));
}

/// Something that `make test-long` makes first.
pub fn built(path: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    assert!(
        path.is_dir(),
        "{} is missing: run `make test-long`",
        path.display()
    );
    path
}
