//! A whole machine: QEMU, without help of the processor's, boots Debian's kernel with busybox and the agent in
//! its memory. It has a watchdog, and two networks whose cables can be pulled. At the other end of each
//! is one host, which is QEMU itself and answers pings.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ceilometer_ha::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::process::Process;
use super::{program, run, wait_for, wait_until};

/// The seconds after which the machine's watchdog resets it, once it was opened.
pub const WATCHDOG_SECONDS: u64 = 5;
/// The host at the other end of the storage network, and that of the management network.
pub const STORAGE: &str = "10.0.3.2";
pub const MANAGEMENT: &str = "10.0.2.2";

/// What runs first in the machine: it makes the networks and then does what it is told.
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
    orders: BufReader<UnixStream>,
    monitor: BufReader<UnixStream>,
    /// The QMP event that shows that the watchdog fired.
    reset_event: &'static str,
    folder: TempDir,
}

impl Machine {
    /// Boots one with these files beside the agent.
    pub fn boot(files: &[(&str, &str)]) -> Self {
        Machine::boot_with(
            files,
            &["-device", "i6300esb", "-action", "watchdog=pause"],
            "\"WATCHDOG\"",
        )
    }

    /// Boots one whose only watchdog is that of a BMC, driven by `ipmi_watchdog`.
    pub fn boot_with_bmc(files: &[(&str, &str)]) -> Self {
        let bmc = [
            "-device",
            "ipmi-bmc-sim,id=bmc",
            "-device",
            "isa-ipmi-kcs,bmc=bmc",
        ];
        Machine::boot_with(files, &bmc, "\"RESET\"")
    }

    fn boot_with(files: &[(&str, &str)], watchdog: &[&str], reset_event: &'static str) -> Self {
        run(&mut Command::new(root().join("scripts/fetch-guest-kernel")));
        let folder = tempfile::tempdir().expect("make a folder");
        let memory = folder.path().join("memory");
        pack(files, &folder.path().join("root"), &memory);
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
            .arg(memory)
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
            let stream = wait_for("the machine to begin", || {
                UnixStream::connect(socket(name)).ok()
            });
            BufReader::new(stream)
        };
        let (orders, monitor) = (connect("orders"), connect("monitor"));
        let mut machine = Machine {
            qemu,
            orders,
            monitor,
            reset_event,
            folder,
        };
        // What it says by itself, and the one command without which it takes no other.
        machine.answer();
        machine.ask(&json!({"execute": "qmp_capabilities"}));
        machine.outcome();
        machine
    }

    /// Runs a shell line in the machine and returns what it prints; it must succeed.
    #[track_caller]
    pub fn inside(&mut self, line: &str) -> String {
        let (text, status) = self.try_inside(line);
        assert_eq!(status, "0", "{line}: {text}");
        text
    }

    /// The same, with its exit status.
    pub fn try_inside(&mut self, line: &str) -> (String, String) {
        let order = format!("{line}\n");
        self.orders
            .get_mut()
            .write_all(order.as_bytes())
            .expect("tell the machine");
        self.outcome()
    }

    /// Waits until a line in the machine succeeds and prints this.
    #[track_caller]
    pub fn wait_inside(&mut self, line: &str, wanted: &str) {
        wait_until(wanted, || {
            let (text, _) = self.try_inside(line);
            text.contains(wanted).then_some(()).ok_or(text)
        });
    }

    /// Plugs the cable of a network in, or pulls it.
    pub fn plug(&mut self, network: &str, is_in: bool) {
        let arguments = json!({"name": network, "up": is_in});
        self.ask(&json!({"execute": "set_link", "arguments": arguments}));
    }

    /// How long it took from `since` until the watchdog had its way; None if it hasn't within the limit.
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

    /// Lets the watchdog have its way: the machine, which it only stopped, starts anew.
    pub fn start_anew(&mut self) {
        self.ask(&json!({"execute": "system_reset"}));
        self.ask(&json!({"execute": "cont"}));
        self.outcome();
    }

    fn ask(&mut self, question: &Value) {
        let stream = self.monitor.get_mut();
        writeln!(stream, "{question}").expect("ask the monitor");
        while self.answer().get("return").is_none() {}
    }

    /// What the monitor says next.
    fn answer(&mut self) -> Value {
        let stream = self.monitor.get_ref();
        let limit = Some(super::LIMIT);
        stream.set_read_timeout(limit).expect("set a limit");
        let mut line = String::new();
        self.monitor.read_line(&mut line).expect("hear the monitor");
        let answer: Value = serde_json::from_str(&line).expect("JSON");
        assert!(answer.get("error").is_none(), "{answer}");
        assert!(!line.contains(self.reset_event), "reset unseen: {answer}");
        answer
    }

    /// What was printed until the end of an order, and its status.
    fn outcome(&mut self) -> (String, String) {
        let stream = self.orders.get_ref();
        let limit = Some(super::LIMIT);
        stream.set_read_timeout(limit).expect("set a limit");
        let mut text = String::new();
        loop {
            self.orders
                .read_line(&mut text)
                .unwrap_or_else(|error| panic!("{error}: {text}\n{}", self.console()));
            if let Some((said, status)) = text.trim_end().rsplit_once('~')
                && text.ends_with('\n')
                && status.chars().all(|c| c.is_ascii_digit())
                && !status.is_empty()
            {
                return (said.to_owned(), status.to_owned());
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

/// Makes the file that the machine's memory holds at its start.
fn pack(files: &[(&str, &str)], folder: &Path, to: &Path) {
    for name in ["bin", "proc", "sys", "dev", "tmp", "state", "modules"] {
        fs::create_dir_all(folder.join(name)).expect("make a folder");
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
        fs::create_dir_all(to.parent().expect("a folder")).expect("make a folder");
        fs::copy(path, to).expect("copy a library");
    }
    for module in fs::read_dir(root().join("target/guest-kernel")).expect("read a folder") {
        let path = module.expect("read a folder").path();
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
