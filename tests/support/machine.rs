//! A complete virtual machine: QEMU without KVM boots Debian's kernel with busybox and the agent in an initramfs. It
//! has a watchdog and two networks whose cables can be unplugged. Each network has one other host, emulated by QEMU,
//! which answers pings.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ha_support::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::process::Process;
use super::{program, run, wait_for, wait_until};

/// The watchdog's timeout in seconds, counted from when the device is opened.
pub const WATCHDOG_SECONDS: u64 = 5;
/// The addresses of the other host on the storage network and on the management network.
pub const STORAGE: &str = "10.0.3.2";
pub const MANAGEMENT: &str = "10.0.2.2";

/// An emulated boot takes over 30 s on busy cores.
const BOOT_LIMIT: Duration = Duration::from_secs(120);

/// The init script, which configures the networks and then executes commands from the second serial port.
const INIT: &str = "#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
for module in $(cat /modules/modules); do
    options=
    [ $module = i6300esb ] && options=heartbeat=WATCHDOG_SECONDS
    [ $module = ipmi_watchdog ] && options=timeout=WATCHDOG_SECONDS
    insmod /modules/$module.ko $options
done
ip link set lo up
ip addr add 10.0.3.15/24 dev eth0; ip link set eth0 up
ip addr add 10.0.2.15/24 dev eth1; ip link set eth1 up
stty -F /dev/ttyS1 raw -echo
exec </dev/ttyS1 >/dev/ttyS1 2>&1
echo \"ready ~0\"
while read -r line; do
    eval \"$line\"
    echo \" ~$?\"
done
";

/// A running machine.
pub struct Machine {
    qemu: Process,
    shell: BufReader<UnixStream>,
    monitor: BufReader<UnixStream>,
    /// The QMP event that shows that the watchdog fired.
    reset_event: &'static str,
    folder: TempDir,
}

impl Machine {
    /// Boots a machine with these files in its root directory.
    pub fn boot(files: &[(&str, &str)]) -> Self {
        Machine::boot_with(
            files,
            &["-device", "i6300esb", "-action", "watchdog=pause"],
            "\"WATCHDOG\"",
        )
    }

    /// Boots a machine whose only watchdog is a BMC's, driven by `ipmi_watchdog`.
    pub fn boot_with_bmc(files: &[(&str, &str)]) -> Self {
        let bmc = [
            "-device",
            "ipmi-bmc-sim,id=bmc",
            "-device",
            "isa-ipmi-kcs,bmc=bmc",
        ];
        Machine::boot_with(files, &bmc, "\"RESET\"")
    }

    /// Boots a machine whose BMC is the `ipmi_sim` at this TCP port of the loopback.
    pub fn boot_with_external_bmc(files: &[(&str, &str)], port: u16) -> Self {
        // Without `reconnect`, QEMU connects before the interface exists, and crashes.
        let socket = format!("socket,id=ipmi,host=127.0.0.1,port={port},reconnect=1");
        let bmc = [
            "-chardev",
            &socket,
            "-device",
            "ipmi-bmc-extern,id=bmc,chardev=ipmi",
            "-device",
            "isa-ipmi-kcs,bmc=bmc",
        ];
        Machine::boot_with(files, &bmc, "\"RESET\"")
    }

    /// Makes the kernel panic.
    pub fn panic(&mut self) {
        let stream = self.shell.get_mut();
        writeln!(stream, "echo c >/proc/sysrq-trigger").expect("send a command");
    }

    fn boot_with(files: &[(&str, &str)], watchdog: &[&str], reset_event: &'static str) -> Self {
        run(&mut Command::new(root().join("scripts/fetch-guest-kernel")));
        let folder = tempfile::tempdir().expect("create a directory");
        let initramfs = folder.path().join("memory");
        pack(files, &folder.path().join("root"), &initramfs);
        let kernel = root().join("target/guest-kernel/vmlinuz");
        let socket = |name: &str| folder.path().join(name).display().to_string();
        let mut command = Command::new("qemu-system-x86_64");
        command
            .args([
                "-accel",
                "tcg",
                "-m",
                "768",
                "-nodefaults",
                "-display",
                "none",
            ])
            .args(watchdog)
            .arg("-kernel")
            .arg(kernel)
            .arg("-initrd")
            .arg(initramfs)
            .args(["-append", "console=ttyS0 quiet panic=-1"])
            .args(["-serial", &format!("file:{}", socket("console"))])
            .args([
                "-serial",
                &format!("unix:{},server=on,wait=off", socket("orders")),
            ])
            .args([
                "-qmp",
                &format!("unix:{},server=on,wait=off", socket("monitor")),
            ]);
        for (network, address) in [("storage", "10.0.3.0/24"), ("management", "10.0.2.0/24")] {
            command
                .args([
                    "-netdev",
                    &format!("user,id={network},net={address},restrict=on"),
                ])
                .args([
                    "-device",
                    &format!("virtio-net-pci,netdev={network},romfile="),
                ]);
        }
        let qemu = Process::start(&mut command, &folder.path().join("qemu.log"));
        let connect = |name: &str| {
            let stream = wait_for("the machine to start", || {
                UnixStream::connect(socket(name)).ok()
            });
            BufReader::new(stream)
        };
        let (shell, monitor) = (connect("orders"), connect("monitor"));
        let mut machine = Machine {
            qemu,
            shell,
            monitor,
            reset_event,
            folder,
        };
        // Read QMP's greeting and negotiate capabilities, which QMP requires before any other command.
        machine.read_qmp();
        machine.send_qmp(&json!({"execute": "qmp_capabilities"}));
        machine.outcome(BOOT_LIMIT);
        machine
    }

    /// Runs a shell command in the machine and returns its output. It must succeed.
    #[track_caller]
    pub fn inside(&mut self, line: &str) -> String {
        let (text, status) = self.try_inside(line);
        assert_eq!(status, "0", "{line}: {text}");
        text
    }

    /// Runs a shell command in the machine and returns its output and exit status.
    pub fn try_inside(&mut self, line: &str) -> (String, String) {
        let order = format!("{line}\n");
        self.shell
            .get_mut()
            .write_all(order.as_bytes())
            .expect("send a command");
        self.outcome(super::LIMIT)
    }

    /// Repeats a shell command in the machine until its output contains `wanted`.
    #[track_caller]
    pub fn wait_inside(&mut self, line: &str, wanted: &str) {
        wait_until(wanted, || {
            let (text, _) = self.try_inside(line);
            text.contains(wanted).then_some(()).ok_or(text)
        });
    }

    /// Plugs in or unplugs a network's cable.
    pub fn plug(&mut self, network: &str, is_in: bool) {
        let arguments = json!({"name": network, "up": is_in});
        self.send_qmp(&json!({"execute": "set_link", "arguments": arguments}));
    }

    /// Returns the time from `since` until the watchdog fired, or `None` if it does not fire within `limit`.
    pub fn reset_within(&mut self, limit: Duration, since: Instant) -> Option<Duration> {
        let deadline = clock::now() + limit;
        loop {
            let left = deadline.checked_duration_since(clock::now())?;
            let stream = self.monitor.get_ref();
            let left = left.max(Duration::from_millis(1));
            stream.set_read_timeout(Some(left)).expect("set a limit");
            let mut line = String::new();
            if self.monitor.read_line(&mut line).is_err() {
                return None;
            }
            assert!(!line.is_empty(), "the machine is gone: {}", self.qemu.log());
            if line.contains(self.reset_event) {
                return Some(clock::now() - since);
            }
        }
    }

    /// Resumes a machine that the watchdog has paused, so that its state can be read.
    pub fn resume(&mut self) {
        self.send_qmp(&json!({"execute": "cont"}));
    }

    /// Completes the reset: the watchdog only paused the machine, so reset and resume it.
    pub fn complete_reset(&mut self) {
        self.send_qmp(&json!({"execute": "system_reset"}));
        self.resume();
        self.outcome(BOOT_LIMIT);
    }

    fn send_qmp(&mut self, command: &Value) {
        let stream = self.monitor.get_mut();
        writeln!(stream, "{command}").expect("write to QMP");
        while self.read_qmp().get("return").is_none() {}
    }

    /// Reads the next QMP message.
    fn read_qmp(&mut self) -> Value {
        let stream = self.monitor.get_ref();
        let limit = Some(super::LIMIT);
        stream.set_read_timeout(limit).expect("set a limit");
        let mut line = String::new();
        self.monitor.read_line(&mut line).expect("read from QMP");
        let answer: Value = serde_json::from_str(&line).expect("JSON");
        assert!(answer.get("error").is_none(), "{answer}");
        assert!(!line.contains(self.reset_event), "reset unseen: {answer}");
        answer
    }

    /// Reads a shell command's output and exit status.
    fn outcome(&mut self, limit: Duration) -> (String, String) {
        let stream = self.shell.get_ref();
        stream.set_read_timeout(Some(limit)).expect("set a limit");
        let mut text = String::new();
        loop {
            self.shell
                .read_line(&mut text)
                .unwrap_or_else(|error| panic!("{error}: {text}\n{}", self.console()));
            if let Some((output, status)) = text.trim_end().rsplit_once('~')
                && text.ends_with('\n')
                && status.chars().all(|c| c.is_ascii_digit())
                && !status.is_empty()
            {
                return (output.to_owned(), status.to_owned());
            }
        }
    }

    fn console(&self) -> String {
        fs::read_to_string(self.folder.path().join("console")).unwrap_or_default()
    }
}

fn root() -> PathBuf {
    env!("CARGO_MANIFEST_DIR").into()
}

/// Builds the initramfs.
fn pack(files: &[(&str, &str)], folder: &Path, to: &Path) {
    for name in ["bin", "proc", "sys", "dev", "tmp", "state", "modules"] {
        fs::create_dir_all(folder.join(name)).expect("create a directory");
    }
    let agent = folder.join("bin/agent");
    run(Command::new("strip")
        .arg("-o")
        .arg(&agent)
        .arg(program("ceilometer-polling-ha")));
    fs::copy("/usr/bin/busybox", folder.join("bin/busybox")).expect("copy busybox");
    let libraries = run(Command::new("ldd").arg(&agent).arg("/usr/bin/busybox"));
    for library in libraries
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
    {
        let path = Path::new(library.trim_end_matches(':'));
        let to = folder.join(path.strip_prefix("/").expect("a whole path"));
        fs::create_dir_all(to.parent().expect("a folder")).expect("create a directory");
        fs::copy(path, to).expect("copy a library");
    }
    for module in fs::read_dir(root().join("target/guest-kernel")).expect("read a directory") {
        let path = module.expect("read a directory").path();
        let name = path.file_name().expect("a name");
        if name != "vmlinuz" && name != "lock" {
            fs::copy(&path, folder.join("modules").join(name)).expect("copy a module");
        }
    }
    let init = INIT.replace("WATCHDOG_SECONDS", &WATCHDOG_SECONDS.to_string());
    for (name, text) in files.iter().chain([&("init", init.as_str())]) {
        fs::write(folder.join(name), text).expect("write a file");
    }
    run(Command::new("chmod").arg("755").arg(folder.join("init")));
    File::create(to).expect("make a file");
    let line = "cd \"$0\" && busybox find . | busybox cpio -o -H newc >\"$1\"";
    run(Command::new("sh").args(["-ec", line]).arg(folder).arg(to));
}
