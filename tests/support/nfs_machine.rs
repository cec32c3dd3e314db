//! A small virtual machine with the kernel's NFS client and server, which this machine's own kernel may lack.
//!
//! It runs in software emulation on this machine's root file system, and takes over the addresses of one machine of a
//! [`NamespaceFleet`]. That machine's cables remain, so the cloud's faults apply.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::namespace_fleet::NamespaceFleet;
use super::process::Process;
use super::{run, wait_within};

/// The kernel, and the unpacked programs of the NFS server.
pub const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/nfs-guest");

/// Timeout for the boot and for each command.
const LIMIT: Duration = Duration::from_secs(180);

/// The interfaces of a [`NamespaceFleet`]'s machine. They become `eth0` and `eth1`.
const INTERFACES: [&str; 2] = ["st", "mg"];

pub struct NfsMachine {
    _qemu: Process,
    keyboard: File,
    console: PathBuf,
    commands: Cell<u32>,
}

impl NfsMachine {
    /// Powers the virtual machine on. It has no address until [`NfsMachine::take_over`].
    pub fn start(cloud: &NamespaceFleet, machine: &str) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/fetch-nfs-guest");
        run(&mut Command::new(script));

        // QEMU reads the console's input from PATH.in, and writes its output to PATH.out.
        let serial = cloud.path(&format!("{machine}-serial"));
        let input = serial.with_extension("in");
        let console = serial.with_extension("out");
        mkfifo(&input, Mode::S_IRWXU).unwrap();
        fs::write(&console, "").unwrap();

        let mut qemu = Command::new("nsenter");
        qemu.arg(format!("--net={}", cloud.network(machine).display()))
            .args("qemu-system-x86_64 -accel tcg,tb-size=128 -m 768 -nodefaults -display none".split(' '))
            .args(["-kernel", &format!("{FILES}/vmlinuz")])
            .args(["-initrd", &format!("{FILES}/initrd")])
            .args(["-append", "console=ttyS0 quiet mitigations=off norandmaps cryptomgr.notests tsc=reliable no_timer_check"])
            .args(["-virtfs", "local,path=/,mount_tag=root,security_model=none,readonly=on,multidevs=remap"])
            .args(["-serial", &format!("pipe:{}", serial.display())]);
        for name in INTERFACES {
            let mac = run(Command::new("nsenter")
                .arg(format!("--net={}", cloud.network(machine).display()))
                .args(["ip", "-brief", "link", "show", name]));
            // The neighbours keep reaching the address at the MAC address that they know.
            let mac = mac.split_whitespace().nth(2).unwrap();
            cloud.inside(machine, &format!("ip tuntap add tap-{name} mode tap"));
            qemu.arg("-netdev")
                .arg(format!(
                    "tap,id={name},ifname=tap-{name},script=no,downscript=no"
                ))
                .arg("-device")
                .arg(format!("virtio-net-pci,netdev={name},romfile=,mac={mac}"));
        }
        NfsMachine {
            _qemu: Process::start(&mut qemu, &serial.with_extension("log")),
            keyboard: File::options().read(true).write(true).open(input).unwrap(),
            console,
            commands: Cell::new(0),
        }
    }

    /// Moves the machine's addresses, which end in `number`, into the virtual machine.
    pub fn take_over(&self, cloud: &NamespaceFleet, machine: &str, number: usize) {
        self.run(&format!("hostname {machine}; ip link set lo up"));
        for (index, name) in INTERFACES.iter().enumerate() {
            let network = index + 1;
            cloud.inside(
                machine,
                &format!(
                    "ip address flush dev {name}; ip link set {name} address 02:00:00:00:{network:02x}:{number:02x}; \
                     ip link add br-{name} up type bridge; \
                     ip link set {name} master br-{name}; ip link set tap-{name} master br-{name} up"
                ),
            );
            self.run(&format!(
                "ip address add 10.79.{network}.{number}/24 dev eth{index} && ip link set eth{index} up"
            ));
        }
    }

    /// Runs a line of shell, which must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let before = self.wait_for_console("booted").len();
        let marker = format!("end of command {}", self.commands.get());
        self.commands.set(self.commands.get() + 1);
        writeln!(&self.keyboard, "{line}; echo \"exit status $?, {marker}\"").unwrap();

        let text = self.wait_for_console(&marker);
        let (output, status) = text[before..].rsplit_once("exit status ").unwrap();
        assert!(status.starts_with("0,"), "{line}\n{output}");
        output.trim().to_owned()
    }

    #[track_caller]
    fn wait_for_console(&self, words: &str) -> String {
        wait_within(LIMIT, &format!("{words:?} on the console"), || {
            let text = self.console();
            if text.contains(words) {
                Ok(text)
            } else {
                Err(text)
            }
        })
    }

    fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.console).unwrap()).into_owned()
    }
}
