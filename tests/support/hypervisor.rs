//! A real, private libvirtd with real QEMU guests.
//!
//! Each libvirtd runs in its own mount, network and PID namespaces. It finds its files at the standard paths, and
//! several can run alongside the machine's own libvirtd. Its sockets are in the test's directory, so clients can
//! connect from outside.
//!
//! ```text
//!   setpriv ─► unshare ─► sh, process 1 of the namespaces     libvirtd (by nsenter)
//!   dies with  dies with  its exit kills all others in them   guests' QEMUs outlive it
//!   the test   setpriv
//! ```
//!
//! The thread that starts a hypervisor must outlive it, because the parent-death signal fires when that thread exits.

use std::fs::{self, File, Permissions};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::guest::{BOOTED, Disk, Guest, Key, boot_sector};
use super::process::{Process, signal};
use super::{run, run_unchecked, wait_for, wait_until};

/// The script that runs as PID 1. It mounts writable overlays on libvirt's directories. Afterwards it only reaps
/// orphaned processes, which is needed because a zombie QEMU would count as running.
const INIT_SCRIPT: &str = r#"
mount -t tmpfs -o mode=755 hypervisor "$1/layers"
for at in /etc /run /var/lib /var/log /var/cache; do
    mkdir -p "$1/layers/upper$at" "$1/layers/work$at"
    mount -t overlay overlay \
        -o "lowerdir=$at,upperdir=$1/layers/upper$at,workdir=$1/layers/work$at" "$at"
done
mkdir -p /etc/libvirt
cp "$1/qemu.conf" /etc/libvirt/
id libvirt-qemu >/dev/null 2>&1 ||
    echo 'libvirt-qemu:x:64055:64055::/nonexistent:/usr/sbin/nologin' >>/etc/passwd
getent group libvirt-qemu >/dev/null || echo 'libvirt-qemu:x:64055:' >>/etc/group
ip link set lo up
touch "$1/ready"
sleep infinity & wait
"#;
/// Configures SASL for libvirtd and adds the user `$1` with the password `$2`.
const ADD_SASL_USER: &str = r#"
mkdir -p /etc/sasl2
printf 'mech_list: DIGEST-MD5\nsasldb_path: /etc/libvirt/passwd.db\n' >/etc/sasl2/libvirt.conf
echo "$2" | saslpasswd2 -c -p -a libvirt "$1"
"#;
/// Directories that are overlaid inside the namespaces. The test's own directory must not be under any of them.
const OVERLAID: [&str; 5] = ["/etc", "/run", "/var/lib", "/var/log", "/var/cache"];
/// The size of a small disk's file system, initially and after `enlarge_disk`.
const SMALL_MIB: u32 = 1;
const ENLARGED_MIB: u32 = 80;
/// Disk image sizes in bytes. The images are sparse.
const OWN_BYTES: u64 = 1 << 20;
const SMALL_BYTES: u64 = 64 << 20;
/// The UID and GID of the unprivileged user `nobody`.
const NOBODY: &str = "65534";

static HYPERVISORS: AtomicU32 = AtomicU32::new(1);

/// One libvirtd and its guests, all of which are killed on drop.
pub struct Hypervisor {
    libvirtd: Option<Process>,
    /// Whether libvirtd also listens on TCP.
    listens: bool,
    namespaces: Child,
    /// The pid of the namespaces' init process, as seen from outside the namespaces.
    init: Pid,
    pub folder: TempDir,
}

impl Default for Hypervisor {
    fn default() -> Self {
        Hypervisor::new()
    }
}

impl Hypervisor {
    /// Starts a libvirtd and waits until it answers.
    pub fn new() -> Self {
        let mut hypervisor = Hypervisor::prepare();
        hypervisor.start_libvirtd();
        hypervisor
    }

    /// Starts a libvirtd with kolla-ansible's authentication: SASL on TCP, and polkit on the read-only socket.
    pub fn like_kolla(user: &str, password: &str) -> Self {
        let mut hypervisor = Hypervisor::prepare();
        let path = hypervisor.path("libvirtd.conf");
        let tcp =
            "listen_tcp = 1\nlisten_tls = 0\nauth_tcp = \"sasl\"\nlisten_addr = \"127.0.0.1\"";
        let settings = fs::read_to_string(&path).expect("read a file");
        fs::write(path, settings.replace("auth_unix_ro = \"none\"", tcp)).expect("write a file");
        hypervisor.inside(&["sh", "-euc", ADD_SASL_USER, "sh", user, password]);
        hypervisor.listens = true;
        hypervisor.start_libvirtd();
        hypervisor
    }

    fn prepare() -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "these tests make namespaces and need root"
        );
        let folder = tempfile::tempdir().expect("create a directory");
        assert!(
            !OVERLAID.iter().any(|at| folder.path().starts_with(at)),
            "TMPDIR is below one of {OVERLAID:?}, which are overlaid inside the namespaces"
        );
        // Make the directory accessible, so that only the socket's permissions restrict clients.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).expect("open the folder");
        write_settings(folder.path());
        let namespaces = enter_namespaces(folder.path());
        wait_until("the namespaces", || {
            let read_log = || fs::read_to_string(folder.path().join("namespaces.log"));
            let ready = folder.path().join("ready").exists();
            ready
                .then_some(())
                .ok_or_else(|| read_log().unwrap_or_default())
        });
        let init = only_child(pid_of(&namespaces));
        Hypervisor {
            libvirtd: None,
            listens: false,
            namespaces,
            init,
            folder,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the read-write connection URI.
    pub fn uri(&self) -> String {
        format!("qemu+unix:///system?socket={}", self.socket().display())
    }

    /// Returns the read-only connection URI.
    pub fn read_only_uri(&self) -> String {
        format!(
            "qemu+unix:///system?socket={}",
            self.path("run/libvirt-sock-ro").display()
        )
    }

    /// Returns the path of the read-write socket.
    pub fn socket(&self) -> PathBuf {
        self.path("run/libvirt-sock")
    }

    /// Runs virsh, which must succeed.
    #[track_caller]
    pub fn virsh(&self, arguments: &[&str]) -> String {
        run(&mut self.virsh_command(arguments))
    }

    /// Returns a virsh command for the caller to run.
    pub fn virsh_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("virsh");
        // Tests compare virsh's output, so fix the locale.
        command.env("LC_ALL", "C");
        command
            .args(["--quiet", "--connect", &self.uri()])
            .args(arguments);
        command
    }

    /// Runs virsh on the read-only socket as an unprivileged user, without checking its exit status.
    pub fn virsh_unprivileged(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", NOBODY, "--regid", NOBODY, "--clear-groups"])
            .args(["virsh", "--quiet", "--readonly", "--connect"])
            .arg(self.read_only_uri())
            .args(arguments);
        run_unchecked(&mut command)
    }

    // --- guests

    /// Defines a guest and creates its disk.
    pub fn define(&self, guest: &Guest) {
        let name = &guest.name;
        let image = guest.disk.as_ref().map(|disk| self.make_disk(name, disk));
        let xml = self.path(&format!("{name}.xml"));
        let text = guest.xml(
            image.as_ref().and_then(|image| image.to_str()),
            &self.serial(name).display().to_string(),
        );
        fs::write(&xml, text).expect("write a file");
        self.virsh(&["define", &xml.display().to_string()]);
    }

    /// Starts a guest and, if it has a disk, waits until its boot sector runs.
    #[track_caller]
    pub fn start(&self, name: &str) {
        self.virsh(&["start", name]);
        if self.virsh(&["domblklist", name]).contains("hda") {
            self.wait_for_boots(name, 1);
        }
    }

    /// Defines and starts a guest.
    #[track_caller]
    pub fn run(&self, guest: &Guest) {
        self.define(guest);
        self.start(&guest.name);
    }

    pub fn pause(&self, name: &str) {
        self.virsh(&["suspend", name]);
    }

    pub fn resume(&self, name: &str) {
        self.virsh(&["resume", name]);
    }

    /// Hard-resets a guest.
    pub fn reset(&self, name: &str) {
        self.virsh(&["reset", name]);
    }

    /// Requests an ACPI reboot and makes the guest comply: it powers off, and libvirt restarts it.
    pub fn reboot(&self, name: &str) {
        self.virsh(&["reboot", name, "--mode", "acpi"]);
        self.press(name, Key::PowerOff);
    }

    /// Requests an ACPI shutdown and makes the guest comply.
    pub fn shut_down(&self, name: &str) {
        self.virsh(&["shutdown", name, "--mode", "acpi"]);
        self.press(name, Key::PowerOff);
    }

    /// Powers a guest off immediately.
    pub fn destroy(&self, name: &str) {
        self.virsh(&["destroy", name]);
    }

    pub fn undefine(&self, name: &str) {
        self.virsh(&["undefine", name]);
    }

    /// Sends a key press to the guest's boot sector. If the key stops the guest, QEMU may exit before its monitor
    /// replies, so the caller must check the effect.
    pub fn press(&self, name: &str, key: Key) {
        let ended = [
            "Unable to read from monitor",
            "End of file from qemu monitor",
        ];
        self.virsh_unless(&["send-key", name, key.code()], &ended);
    }

    /// Runs virsh, which must succeed or fail with a message that contains one of `words`.
    #[track_caller]
    fn virsh_unless(&self, arguments: &[&str], words: &[&str]) {
        let mut command = self.virsh_command(arguments);
        let output = run_unchecked(&mut command);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || words.iter().any(|word| message.contains(word)),
            "{command:?} failed: {message}"
        );
    }

    /// Enlarges a small disk's file system so that the whole image fits.
    pub fn enlarge_disk(&self, name: &str) {
        let folder = self.small(name).display().to_string();
        self.inside(&[
            "mount",
            "-o",
            &format!("remount,size={ENLARGED_MIB}M"),
            &folder,
        ]);
    }

    /// Returns a guest's state and reason, such as `paused (I/O error)`.
    #[track_caller]
    pub fn state(&self, name: &str) -> String {
        self.virsh(&["domstate", "--reason", name])
            .trim()
            .to_owned()
    }

    #[track_caller]
    pub fn wait_for_state(&self, name: &str, state: &str) {
        wait_until(state, || match self.state(name) {
            actual if actual == state => Ok(()),
            actual => Err(format!("{name} is {actual}")),
        });
    }

    /// Whether the guest is defined or running on this libvirtd.
    pub fn has_domain(&self, name: &str) -> bool {
        let names = self.virsh(&["list", "--all", "--name"]);
        names.lines().any(|line| line == name)
    }

    /// Waits until the guest has booted `boots` times since it was started.
    #[track_caller]
    pub fn wait_for_boots(&self, name: &str, boots: usize) {
        wait_until("the guest to boot", || match self.boots(name) {
            actual if actual == boots => Ok(()),
            actual => Err(format!("{name} has booted {actual} times, not {boots}")),
        });
    }

    fn boots(&self, name: &str) -> usize {
        let serial = fs::read(self.serial(name)).unwrap_or_default();
        serial.iter().filter(|byte| **byte == BOOTED).count()
    }

    /// The pid of a guest's QEMU.
    #[track_caller]
    pub fn qemu(&self, name: &str) -> Pid {
        let word = format!("guest={name},");
        let found = self
            .processes()
            .into_iter()
            .find(|pid| command_line(*pid).iter().any(|arg| arg.starts_with(&word)));
        found.unwrap_or_else(|| panic!("{name} has no QEMU"))
    }

    /// Kills a guest's QEMU with SIGKILL.
    pub fn kill_qemu(&self, name: &str) {
        self.end_qemu(name, Signal::SIGKILL);
    }

    /// Sends a fatal signal to a guest's QEMU and waits until it has exited.
    pub fn end_qemu(&self, name: &str, fatal: Signal) {
        let pid = self.qemu(name);
        signal(pid, fatal);
        wait_for("QEMU to exit", || (!process_exists(pid)).then_some(()));
    }

    /// Suspends a guest's QEMU with SIGSTOP, without notifying libvirt.
    pub fn freeze_qemu(&self, name: &str) {
        signal(self.qemu(name), Signal::SIGSTOP);
    }

    pub fn thaw_qemu(&self, name: &str) {
        signal(self.qemu(name), Signal::SIGCONT);
    }

    /// Live-migrates a guest to another hypervisor on this machine and waits for completion. With `keep`, the guest
    /// stays defined on the source, which Nova never does.
    pub fn migrate(&self, name: &str, to: &Hypervisor, keep: bool) {
        run(&mut self.migration(name, to, keep));
    }

    /// Starts a migration that does not converge if [`Key::Dirty`] was pressed. [`Self::finish_migration`] lets it
    /// finish.
    pub fn migrate_slowly(&self, name: &str, to: &Hypervisor) -> Process {
        // With 1 ms of allowed downtime, the migration cannot converge even if the guest gets little CPU.
        self.virsh(&["migrate-setmaxdowntime", name, "1"]);
        let mut command = self.migration(name, to, false);
        let process = Process::start(
            command.args(["--bandwidth", "1"]),
            &self.path("migration.log"),
        );
        wait_for("the guest to arrive", || to.has_domain(name).then_some(()));
        process
    }

    /// Lets a slow migration finish by raising its bandwidth and then its downtime limit. The higher bandwidth alone
    /// may suffice, so the guest may already have left when the downtime limit is raised.
    pub fn finish_migration(&self, name: &str) {
        self.virsh(&["migrate-setspeed", name, "1000"]);
        let over = [
            "domain is not running",
            "domain is not being migrated",
            "failed to get domain",
            "Domain not found",
        ];
        self.virsh_unless(&["migrate-setmaxdowntime", name, "5000"], &over);
    }

    fn migration(&self, name: &str, to: &Hypervisor, keep: bool) -> Command {
        let between = format!("unix://{}", to.path("migration").display());
        let mut command = self.virsh_command(&["migrate", name, &to.uri()]);
        // libvirt requires `--unsafe` for disks that are plain files. No other process has them open.
        command.args([
            "--live",
            "--p2p",
            "--persistent",
            "--unsafe",
            "--migrateuri",
        ]);
        command.arg(between);
        if !keep {
            command.arg("--undefinesource");
        }
        command
    }

    // --- libvirtd

    /// Suspends libvirtd with SIGSTOP. The kernel still accepts connections, but they get no reply.
    pub fn freeze(&self) {
        signal(self.libvirtd(), Signal::SIGSTOP);
    }

    pub fn thaw(&self) {
        signal(self.libvirtd(), Signal::SIGCONT);
    }

    /// Kills libvirtd with SIGKILL. The guests keep running.
    pub fn kill_libvirtd(&mut self) {
        let pid = self.libvirtd();
        signal(pid, Signal::SIGKILL);
        // Kill nsenter too. It normally reaps libvirtd and exits, but it suspends itself when libvirtd receives
        // SIGSTOP.
        self.libvirtd.take().expect("a libvirtd").kill();
        wait_for("libvirtd to be gone", || {
            (!process_exists(pid)).then_some(())
        });
    }

    /// Starts libvirtd again and waits until it answers.
    pub fn start_libvirtd(&mut self) {
        self.spawn_libvirtd();
        self.wait_for_libvirtd();
    }

    /// Starts libvirtd without waiting, so that a client can connect before it is ready.
    pub fn spawn_libvirtd(&mut self) {
        assert!(self.libvirtd.is_none(), "libvirtd runs already");
        let mut command = self.enter();
        command.args(["libvirtd", "--config"]);
        command.arg(self.path("libvirtd.conf"));
        command.arg("--pid-file").arg(self.path("libvirtd.pid"));
        command.args(self.listens.then_some("--listen"));
        self.libvirtd = Some(Process::start(&mut command, &self.path("libvirtd.log")));
    }

    /// Waits until libvirtd answers and has reconnected to the guests that kept running during its restart.
    pub fn wait_for_libvirtd(&self) {
        wait_until("libvirtd to answer", || {
            let output = run_unchecked(&mut self.virsh_command(&["list"]));
            let error = String::from_utf8_lossy(&output.stderr).into_owned();
            output.status.success().then_some(()).ok_or(error)
        });
        // libvirtd reconnects to each QEMU in the background, and reports the guest's saved state in the meantime.
        // `domjobinfo` blocks until the reconnection has finished. It fails if the guest turns out to be dead.
        for name in self.virsh(&["list", "--name"]).split_whitespace() {
            self.virsh_unless(&["domjobinfo", name], &["not running"]);
        }
    }

    /// Returns the number of connections that libvirtd has not accepted yet.
    pub fn pending_connections(&self) -> usize {
        let socket = self.socket().display().to_string();
        // For a listening socket, `Recv-Q` is the length of the accept queue.
        let line = self.inside(&["ss", "-xlH", "src", &socket]);
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns[2].parse().expect("a number")
    }

    /// Restricts the read-only socket to root, or opens it to all users again.
    pub fn restrict_socket(&self, forbidden: bool) {
        let mode = if forbidden { 0o700 } else { 0o777 };
        fs::set_permissions(
            self.path("run/libvirt-sock-ro"),
            Permissions::from_mode(mode),
        )
        .expect("change the socket's mode");
    }

    /// The pid of libvirtd.
    pub fn libvirtd(&self) -> Pid {
        let nsenter = self.libvirtd.as_ref().expect("a libvirtd").pid();
        only_child(Pid::from_raw(i32::try_from(nsenter).expect("a pid")))
    }

    /// Starts recording all libvirt events.
    pub fn events(&self) -> Events {
        let mut command = self.virsh_command(&["event", "--all", "--loop", "--timestamp"]);
        let number = HYPERVISORS.fetch_add(1, Ordering::Relaxed);
        let log = self.path(&format!("events-{number}.log"));
        let events = Events {
            process: Process::start(&mut command, &log),
        };
        // virsh does not report when it has subscribed, so generate events until one arrives.
        wait_for("virsh to listen", || {
            self.define(&Guest::idle("marker"));
            self.undefine("marker");
            (!events.of("marker").is_empty()).then_some(())
        });
        events
    }

    // --- namespaces

    /// Runs a command inside the namespaces.
    #[track_caller]
    pub fn inside(&self, line: &[&str]) -> String {
        run(self.enter().args(line))
    }

    /// A command that runs its arguments inside the namespaces.
    pub fn enter(&self) -> Command {
        let mut command = Command::new("setpriv");
        let init = self.init.to_string();
        command.args(["--pdeathsig", "KILL", "nsenter"]);
        command.args(["--mount", "--net", "--pid", "--target", &init]);
        command
    }

    /// Returns the pids of all processes in the namespaces, as seen from outside the namespaces.
    pub fn processes(&self) -> Vec<Pid> {
        let own = pid_namespace(self.init).expect("process 1 runs");
        all_processes()
            .filter(|pid| pid_namespace(*pid).as_ref() == Some(&own))
            .collect()
    }

    fn serial(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.serial"))
    }

    /// Returns the mount point of a small disk's file system, which is mounted only inside the namespaces.
    fn small(&self, name: &str) -> PathBuf {
        self.path(&format!("small-{name}"))
    }

    /// Creates a disk image and returns its path inside the namespaces.
    fn make_disk(&self, name: &str, disk: &Disk) -> PathBuf {
        match disk {
            Disk::Own => {
                let image = self.path(&format!("{name}.img"));
                make_image(&image, OWN_BYTES);
                image
            }
            Disk::At(image) => {
                make_image(image, OWN_BYTES);
                image.clone()
            }
            Disk::Small => self.make_small_disk(name),
        }
    }

    fn make_small_disk(&self, name: &str) -> PathBuf {
        let folder = self.small(name);
        let at = folder.display().to_string();
        fs::create_dir_all(&folder).expect("create a directory");
        let size = format!("size={SMALL_MIB}M");
        self.inside(&["mount", "-t", "tmpfs", "-o", &size, "small", &at]);
        let image = folder.join("disk.img");
        let inside = format!("/proc/{}/root{}", self.init, image.display());
        make_image(Path::new(&inside), SMALL_BYTES);
        image
    }

    /// Returns the QEMU logs, for diagnosing a failed test.
    fn qemu_logs(&self) -> String {
        let folder = format!("/proc/{}/root/var/log/libvirt/qemu", self.init);
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        files
            .map(|file| fs::read_to_string(file.path()).unwrap_or_default())
            .collect()
    }
}

impl Drop for Hypervisor {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- QEMU\n{}", self.qemu_logs());
        }
        // When a PID namespace's init dies, the kernel kills all its other processes.
        let _ = kill(self.init, Signal::SIGKILL);
        // Init exits only after all other processes are reaped. A suspended nsenter never reaps libvirtd, so kill
        // nsenter too.
        drop(self.libvirtd.take());
        let _ = self.namespaces.wait();
    }
}

/// The events recorded by `virsh event`.
pub struct Events {
    process: Process,
}

impl Events {
    /// Returns a guest's events so far, in order, such as `lifecycle: Stopped Failed`.
    pub fn of(&self, name: &str) -> Vec<String> {
        let log = self.process.log();
        log.lines().filter_map(|line| event(line, name)).collect()
    }

    /// Waits for a guest's event, and returns all of its events so far.
    #[track_caller]
    pub fn wait_for(&self, name: &str, wanted: &str) -> Vec<String> {
        wait_until(wanted, || match self.of(name) {
            events if events.iter().any(|event| event == wanted) => Ok(events),
            events => Err(format!("events of {name}: {events:#?}")),
        })
    }

    /// Waits until a guest's events, after the first `before`, are exactly `wanted`.
    #[track_caller]
    pub fn wait_for_all(&self, name: &str, before: usize, wanted: &[&str]) {
        wait_until("these events", || {
            let events = self.of(name).split_off(before);
            if events == wanted {
                return Ok(());
            }
            Err(format!("events of {name}: {events:#?}\nnot {wanted:#?}"))
        });
    }
}

/// Parses one line of `virsh event`: `TIME: event 'KIND' for domain 'NAME'[: DETAIL]`.
fn event(line: &str, name: &str) -> Option<String> {
    let (kind, rest) = line
        .split_once(": event '")?
        .1
        .split_once("' for domain '")?;
    match rest.split_once('\'')? {
        (domain, detail) if domain == name => Some(format!("{kind}{detail}")),
        _ => None,
    }
}

fn write_settings(folder: &Path) {
    for name in ["run", "layers"] {
        fs::create_dir(folder.join(name)).expect("create a directory");
    }
    let number = HYPERVISORS.fetch_add(1, Ordering::Relaxed);
    // Migration requires distinct host UUIDs, and by default both hypervisors would use this machine's.
    let libvirtd = format!(
        "unix_sock_dir = \"{}\"
unix_sock_ro_perms = \"0777\"
unix_sock_rw_perms = \"0700\"
auth_unix_ro = \"none\"
auth_unix_rw = \"none\"
host_uuid = \"{:08x}-1111-4111-8111-{number:012x}\"
",
        folder.join("run").display(),
        std::process::id(),
    );
    fs::write(folder.join("libvirtd.conf"), libvirtd).expect("write a file");
    let qemu = "user = \"root\"
group = \"root\"
dynamic_ownership = 0
remember_owner = 0
security_driver = \"none\"
namespaces = [ ]
cgroup_controllers = [ ]
stdio_handler = \"file\"
";
    fs::write(folder.join("qemu.conf"), qemu).expect("write a file");
}

/// Creates the namespaces, which last until the test ends.
fn enter_namespaces(folder: &Path) -> Child {
    let log = File::create(folder.join("namespaces.log")).expect("open the log");
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL"])
        .args(["unshare", "--mount", "--net", "--pid", "--mount-proc"])
        .args(["--fork", "--kill-child", "sh", "-euc", INIT_SCRIPT, "sh"])
        .arg(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("share the log"))
        .stderr(log);
    command.spawn().expect("run setpriv")
}

/// Creates a disk image if it is missing, and writes the boot sector.
fn make_image(image: &Path, bytes: u64) {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(image);
    let mut file = file.expect("make a disk");
    file.set_len(bytes).expect("size a disk");
    file.seek(SeekFrom::Start(0)).expect("seek in a disk");
    file.write_all(&boot_sector()).expect("write a boot sector");
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("a pid"))
}

fn process_exists(pid: Pid) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// Waits for a wrapper process to start its only child, and returns the child's pid.
fn only_child(parent: Pid) -> Pid {
    let file = format!("/proc/{parent}/task/{parent}/children");
    wait_for("the child", || {
        let children = fs::read_to_string(&file).ok()?;
        Some(Pid::from_raw(children.trim().parse().ok()?))
    })
}

fn all_processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").expect("read /proc").flatten();
    entries.filter_map(|entry| Some(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)))
}

fn pid_namespace(pid: Pid) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

fn command_line(pid: Pid) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    bytes
        .split(|byte| *byte == 0)
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect()
}
