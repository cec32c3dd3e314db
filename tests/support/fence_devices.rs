//! Simulated BMCs on loopback for the real fence agents: OpenIPMI's `ipmi_sim` and sushy-tools.
//!
//! Both simulators call the same shell script to read and set the power state. The script keeps that state in files.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::process::Process;
use super::{run, wait_until, write_private};

pub const USERNAME: &str = "fencer";
/// A password with shell metacharacters, so that missing quoting makes a test fail.
pub const PASSWORD: &str = "Zq7x$w0rd';kp";

const CONTROL: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case "$1 $2 $(cat behaviour)" in
'get power AlwaysReportsOff') echo power:0 ;;
'get power FakesOff') echo "power:$(cat ordered)" ;;
'get power '*) echo "power:$(cat power)" ;;
'set power '*)
    # Fence agents read the power first, so this is ipmitool's retransmission of a request whose hook was slow.
    [ "$(cat behaviour) $(cat power) $(tail -n 1 commands)" != "Honest $3 $3" ] || exit 0
    echo "$3" >>commands
    echo "$3" >ordered.new && mv ordered.new ordered
    if [ "$(cat behaviour)" = Honest ] && [ "$(cat power)" != "$3" ]; then
        sh "./hook$3" >>hooks.log 2>&1
        echo "$3" >power.new && mv power.new power
    fi ;;
esac
exit 0
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Ipmi,
    Redfish,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    Honest,
    /// Always reports off, and ignores power commands.
    AlwaysReportsOff,
    /// Accepts `off` and then reports off, while the host stays on.
    FakesOff,
    /// Accepts `off`, stays on and reports on.
    IgnoresOff,
    /// Never responds.
    Hangs,
}

/// A BMC whose host starts powered on.
pub struct SimulatedBmc {
    process: Process,
    directory: TempDir,
    protocol: Protocol,
    pub port: u16,
}

impl SimulatedBmc {
    /// Starts a BMC on this namespace's loopback and waits until it listens.
    pub fn start(protocol: Protocol, system_uuid: &str) -> Self {
        Self::start_with(protocol, system_uuid, |program| Command::new(program))
    }

    /// Starts a BMC with the command that `launch` builds. For example, `|program| lab.command("ctl", program)` starts
    /// it on the loopback of another namespace.
    pub fn start_with(
        protocol: Protocol,
        system_uuid: &str,
        launch: impl Fn(&Path) -> Command,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        write_script(&path.join("control"), CONTROL);
        for (name, text) in [("power", "1"), ("ordered", "1"), ("behaviour", "Honest")] {
            fs::write(path.join(name), text).unwrap();
        }
        for name in ["commands", "hook0", "hook1"] {
            fs::write(path.join(name), "").unwrap();
        }
        fs::create_dir(path.join("state")).unwrap();
        let (port, mut command) = match protocol {
            Protocol::Ipmi => ipmi_sim(path, system_uuid, launch),
            Protocol::Redfish => sushy(path, system_uuid, launch),
        };
        let process = Process::start(&mut command, &path.join("simulator.log"));
        let table = if protocol == Protocol::Ipmi {
            "udp"
        } else {
            "tcp"
        };
        wait_until("the simulated BMC to listen", || {
            let sockets = fs::read_to_string(format!("/proc/{}/net/{table}", process.pid()));
            let listens =
                sockets.is_ok_and(|text| text.contains(&format!(":{port:04X} 00000000:0000")));
            listens.then_some(()).ok_or_else(|| process.log())
        });
        SimulatedBmc {
            process,
            directory,
            protocol,
            port,
        }
    }

    /// Returns the BMC's entry for a devices file, as a YAML flow mapping.
    pub fn device(&self) -> String {
        // Without a cipher, ipmitool spends 10 s on a query that ipmi_sim does not answer.
        let agent = match self.protocol {
            Protocol::Ipmi => "fence_ipmilan, lanplus: true, cipher: 3",
            Protocol::Redfish => "fence_redfish, ssl_insecure: true",
        };
        let port = self.port;
        format!(
            "{{agent: {agent}, ip: 127.0.0.1, ipport: {port}, username: {USERNAME}, password: \"{PASSWORD}\"}}"
        )
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn behave(&self, behaviour: Behaviour) {
        self.write("behaviour", &format!("{behaviour:?}"));
        self.process.signal(match behaviour {
            Behaviour::Hangs => Signal::SIGSTOP,
            _ => Signal::SIGCONT,
        });
    }

    /// Sets a shell script that runs when the BMC really cuts the power, before it reports off.
    pub fn on_power_off(&self, script: &str) {
        self.write("hook0", script);
    }

    /// Sets a shell script that runs when the BMC really restores the power.
    pub fn on_power_on(&self, script: &str) {
        self.write("hook1", script);
    }

    /// Changes the power without a command, like a power failure or the power button. No hook runs.
    pub fn set_power(&self, is_on: bool) {
        for name in ["power", "ordered"] {
            self.write(name, if is_on { "1" } else { "0" });
        }
    }

    /// Sets the `BootProgress.LastState` that a Redfish BMC reports.
    pub fn set_boot_progress(&self, state: &str) {
        self.write("progress", state);
    }

    /// Returns the real power state, regardless of what the BMC reports.
    pub fn is_on(&self) -> bool {
        self.read("power").trim() == "1"
    }

    /// Returns the number of `off` commands received. Fence agents send none to a device that reports off.
    pub fn off_commands(&self) -> usize {
        self.read("commands").matches('0').count()
    }

    pub fn on_commands(&self) -> usize {
        self.read("commands").matches('1').count()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        let temporary = self.directory.path().join("next");
        fs::write(&temporary, text).unwrap();
        fs::rename(temporary, self.directory.path().join(name)).unwrap();
    }
}

/// Writes a fence devices file in which each host has a single fence level: its BMC.
pub fn write_devices_file(path: &Path, hosts: &[(&str, &SimulatedBmc)]) {
    let entry = |(host, bmc): &(&str, &SimulatedBmc)| {
        format!("  {host}:\n    levels:\n      - {}\n", bmc.device())
    };
    write_private(
        path,
        format!("hosts:\n{}", hosts.iter().map(entry).collect::<String>()),
    );
}

/// Writes an executable file.
pub fn write_script(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// A UDP port on loopback that was free a moment ago.
pub fn free_udp_port() -> u16 {
    UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

fn free_port_pair() -> u16 {
    let mut ports = std::iter::repeat_with(free_udp_port);
    ports
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .unwrap()
}

fn ipmi_sim(directory: &Path, uuid: &str, launch: impl Fn(&Path) -> Command) -> (u16, Command) {
    // The same port number serves IPMI over UDP, and over TCP the system interface of a QEMU machine.
    let (port, guid) = (free_port_pair(), uuid.replace('-', ""));
    let control = directory.join("control");
    let lan = format!(
        "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr 127.0.0.1 {port}\npriv_limit admin\n\
         allowed_auths_admin md5\nguid {guid}\nendlan\nchassis_control \"{}\"\n\
         user 2 true \"{USERNAME}\" \"{PASSWORD}\" admin 10 md5\nserial 15 127.0.0.1 {port} codec VM\n",
        control.display()
    );
    let emulation = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr\nsel_enable 0x20 100 0x0a\nmc_enable 0x20\n";
    fs::write(directory.join("lan.conf"), lan).unwrap();
    fs::write(directory.join("emulation"), emulation).unwrap();
    let mut command = launch(Path::new("ipmi_sim"));
    command.arg("-n");
    for (flag, name) in [("-c", "lan.conf"), ("-f", "emulation"), ("-s", "state")] {
        command.arg(flag).arg(directory.join(name));
    }
    (port, command)
}

fn sushy(directory: &Path, uuid: &str, launch: impl Fn(&Path) -> Command) -> (u16, Command) {
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bmc -keyout key.pem -out cert.pem";
    run(Command::new("openssl")
        .args(request.split(' '))
        .current_dir(directory));
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let python = root.join("target/sushy-venv/bin/python");
    assert!(
        python.exists(),
        "sushy-tools is missing: run scripts/install-fence-parts"
    );
    let mut command = launch(&python);
    command
        .arg(root.join("tests/support/sushy/serve.py"))
        .arg(directory);
    command.args([&port.to_string(), uuid, USERNAME, PASSWORD]);
    (port, command)
}
