//! Real storage for probes and guests: NFS-Ganesha, the iSCSI target tgt, and a FUSE mount that can hang.
//!
//! A server runs in a network namespace, given as a path such as `OneNode::network` returns. It listens on the standard
//! port of all addresses there, and has a private `/run`.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::process::Process;
use super::{run, run_unchecked, wait_for};

/// The name of the iSCSI target. Its LUN 1 has 16 MiB.
pub const IQN: &str = "iqn.2026-01.test.example:disks";

/// A server's network namespace and working directory.
struct Sandbox {
    network: PathBuf,
    folder: TempDir,
}

impl Sandbox {
    fn new(network: &Path) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("run")).unwrap();
        let network = network.to_owned();
        Sandbox { network, folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.display()));
        command.args(["unshare", "--mount", "sh", "-ec"]);
        command.arg(format!("mount --bind run /run; exec {line}"));
        command.current_dir(self.folder.path());
        command
    }

    fn start(&self, line: &str, log: &str) -> Process {
        Process::start(&mut self.command(line), &self.path(log))
    }

    fn wait_for_success(&self, line: &str) {
        let succeeds = || run_unchecked(&mut self.command(line)).status.success();
        wait_for(line, || succeeds().then_some(()));
    }
}

/// An NFS server with one export, for NFSv3 (which QEMU's driver uses) and NFSv4.
pub struct Nfs {
    /// Ganesha, which logs at its default level.
    pub process: Process,
    _portmapper: Process,
    sandbox: Sandbox,
}

impl Nfs {
    pub fn start(network: &Path) -> Self {
        let sandbox = Sandbox::new(network);
        let (folder, export) = (sandbox.folder.path().display(), sandbox.path("export"));
        fs::create_dir(&export).unwrap();
        fs::set_permissions(&export, fs::Permissions::from_mode(0o777)).unwrap();
        let config = format!(
            "NFS_CORE_PARAM {{ Protocols = 3, 4; Enable_NLM = false; Enable_RQUOTA = false; }}\n\
             NFSV4 {{ Graceless = true; RecoveryRoot = \"{folder}/recovery\"; }}\n\
             NFS_KRB5 {{ Active_krb5 = false; }}\n\
             EXPORT {{ Export_Id = 1; Path = \"{folder}/export\"; Pseudo = /export; Access_Type = RW;\n\
             Squash = No_Root_Squash; SecType = sys; FSAL {{ Name = VFS; }} }}\n"
        );
        fs::write(sandbox.path("ganesha.conf"), config).unwrap();
        let portmapper = sandbox.start("rpcbind -f", "rpcbind.log");
        sandbox.wait_for_success("rpcinfo -p 127.0.0.1");
        Nfs {
            process: Nfs::start_ganesha(&sandbox),
            _portmapper: portmapper,
            sandbox,
        }
    }

    /// Returns the exported directory. NFSv3 clients use the same path.
    pub fn export(&self) -> PathBuf {
        self.sandbox.path("export")
    }

    /// Restarts the server after it was killed.
    pub fn restart(&mut self) {
        self.process.wait();
        self.process = Nfs::start_ganesha(&self.sandbox);
    }

    fn start_ganesha(sandbox: &Sandbox) -> Process {
        let line = "ganesha.nfsd -F -L STDERR -f \"$PWD/ganesha.conf\" -p /run/ganesha.pid";
        let _ = fs::remove_file(sandbox.path("ganesha.log"));
        let process = sandbox.start(line, "ganesha.log");
        process.wait_for_log("NFS SERVER INITIALIZED");
        process
    }
}

/// An iSCSI target named [`IQN`], open to all initiators.
pub struct Iscsi {
    /// tgtd, which logs at its default level.
    pub process: Process,
    sandbox: Sandbox,
}

impl Iscsi {
    pub fn start(network: &Path) -> Self {
        let sandbox = Sandbox::new(network);
        let image = File::create(sandbox.path("lun.img")).unwrap();
        image.set_len(16 << 20).unwrap();
        let process = Iscsi::start_tgtd(&sandbox);
        Iscsi { process, sandbox }
    }

    /// Restarts the target after it was killed.
    pub fn restart(&mut self) {
        self.process.wait();
        self.process = Iscsi::start_tgtd(&self.sandbox);
    }

    /// Runs `tgtadm --lld iscsi` with these arguments.
    pub fn admin(&self, arguments: &str) -> String {
        run(&mut self
            .sandbox
            .command(&format!("tgtadm --lld iscsi {arguments}")))
    }

    fn start_tgtd(sandbox: &Sandbox) -> Process {
        let process = sandbox.start("tgtd --foreground", "tgtd.log");
        sandbox.wait_for_success("tgtadm --mode system --op show");
        for arguments in [
            &format!("target --op new --targetname {IQN}"),
            "logicalunit --op new --lun 1 --backing-store \"$PWD/lun.img\"",
            "target --op bind --initiator-address ALL",
        ] {
            run(&mut sandbox.command(&format!("tgtadm --lld iscsi --tid 1 --mode {arguments}")));
        }
        process
    }
}

/// A FUSE mount of a directory. Create it before the processes that use it, so that it is dropped after them.
///
/// The mount has two layers, and [`HangingMount::freeze`] suspends the lower layer. The upper layer then accepts
/// requests but never replies, so a reader cannot even be killed. A multipath device that has lost all paths behaves
/// the same way.
pub struct HangingMount {
    upper: Process,
    lower: Process,
    mount_points: [PathBuf; 2],
    folder: TempDir,
}

impl HangingMount {
    /// Mounts a new directory at `mount_point`. It contains the world-readable file `probe`.
    pub fn at(mount_point: &Path) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [files, middle, log] = ["files", "middle", "log"].map(|it| folder.path().join(it));
        for directory in [&files, &middle, mount_point] {
            fs::create_dir_all(directory).unwrap();
        }
        fs::write(files.join("probe"), [1; 4096]).unwrap();
        fs::write(files.join(".mounted"), "").unwrap();
        let mount = |from: &Path, to: &Path| {
            let mut bindfs = Command::new("bindfs");
            let process = Process::start(bindfs.arg("-f").arg(from).arg(to), &log);
            wait_for("the mount", || to.join(".mounted").exists().then_some(()));
            process
        };
        HangingMount {
            lower: mount(&files, &middle),
            upper: mount(&middle, mount_point),
            mount_points: [mount_point.to_owned(), middle],
            folder,
        }
    }

    /// Returns the mount's backing directory.
    pub fn files(&self) -> PathBuf {
        self.folder.path().join("files")
    }

    pub fn freeze(&self) {
        self.lower.signal(Signal::SIGSTOP);
    }

    pub fn thaw(&self) {
        self.lower.signal(Signal::SIGCONT);
    }

    /// Kills the FUSE server, so that every access fails.
    pub fn crash(&self) {
        self.upper.signal(Signal::SIGKILL);
    }

    /// Unmounts lazily, without affecting current readers.
    pub fn unmount(&mut self) {
        detach(&std::mem::take(&mut self.mount_points[0]));
    }
}

fn detach(mount_point: &Path) {
    let mut umount = Command::new("umount");
    run_unchecked(
        umount
            .args(["--lazy", "--no-canonicalize"])
            .arg(mount_point),
    );
}

impl Drop for HangingMount {
    fn drop(&mut self) {
        if self.lower.is_running() {
            self.lower.signal(Signal::SIGKILL);
        }
        self.mount_points.iter().for_each(|point| detach(point));
    }
}
