//! Installs the simulated fence agent, `ipmitool` and `ceph`, and maintains the files from which they answer.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ceilometer_ha::standalone::demo::{Cloud, Host};
use serde_json::{Value, json};

use crate::cloud::{Network, system_uuid};
use crate::support::fence_devices::write_script;
use crate::support::write_private;

const PROGRAMS: [(&str, &str); 3] = [
    ("ceph", include_str!("programs/ceph")),
    ("fence_ipmilan", include_str!("programs/fence_ipmilan")),
    ("ipmitool", include_str!("programs/ipmitool")),
];

const MONITORS: [&str; 3] = ["a", "b", "c"];

/// The directory of the simulated programs.
pub(crate) struct Devices {
    pub(crate) directory: PathBuf,
}

pub(crate) fn monitors() -> [SocketAddr; 3] {
    [1101, 1102, 1103].map(|number| (Network::Storage.address(number), 6789).into())
}

impl Devices {
    pub(crate) fn install(directory: &Path, cloud: &Cloud) -> Devices {
        for name in ["bmcs", "off", "blocklist"] {
            fs::create_dir_all(directory.join(name)).unwrap();
        }
        for (name, script) in PROGRAMS {
            write_script(&directory.join(name), script);
        }
        let devices = Devices {
            directory: directory.to_owned(),
        };
        for host in &cloud.hosts {
            fs::write(devices.bmc_file(host), guid_response(host)).unwrap();
        }
        devices.write_json("monitors.json", &monitor_map());
        devices.update_sessions(cloud);
        let keyring = "[client.compute-ha]\nkey = c2ltdWxhdGVk\n";
        write_private(&directory.join("ceph.keyring"), keyring);
        write_private(&devices.file(), devices.file_text(cloud));
        devices
    }

    /// The decider's `fence_devices_file`.
    pub(crate) fn file(&self) -> PathBuf {
        self.directory.join("fence_devices.yaml")
    }

    pub(crate) fn cut_bmc_power(&self, host: &Host) {
        fs::remove_file(self.bmc_file(host)).unwrap();
    }

    /// Makes the host's BMC report off.
    pub(crate) fn report_off(&self, host: &Host) {
        let address = Network::Bmc.address(host.number);
        fs::write(self.directory.join(format!("off/{address}")), "").unwrap();
    }

    pub(crate) fn is_any_host_blocklisted(&self) -> bool {
        let mut entries = fs::read_dir(self.directory.join("blocklist")).unwrap();
        entries.next().is_some()
    }

    /// Gives each running guest a session at one of the monitors, and ends all others.
    pub(crate) fn update_sessions(&self, cloud: &Cloud) {
        let mut sessions = MONITORS.map(|_| Vec::new());
        let running = cloud.hosts.iter().filter(|host| host.off_since().is_none());
        let addresses = running.flat_map(|host| {
            let address = Network::Storage.address(host.number);
            cloud.instances_on(host).map(move |_guest| address)
        });
        for (index, address) in addresses.enumerate() {
            sessions[index % MONITORS.len()].push(session(address, index + 1));
        }
        for (name, sessions) in MONITORS.into_iter().zip(sessions) {
            self.write_json(&format!("mon.{name}.json"), &sessions.into());
        }
    }

    fn bmc_file(&self, host: &Host) -> PathBuf {
        let address = Network::Bmc.address(host.number);
        self.directory.join(format!("bmcs/{address}"))
    }

    fn file_text(&self, cloud: &Cloud) -> String {
        let directory = self.directory.display();
        let [monitor, ..] = monitors();
        let mut text = format!(
            "ceph_clusters: {{main: {{mon_host: '{monitor}', keyring: ceph.keyring}}}}\n\
             templates:\n  \
               bmc:\n    \
                 agent: {directory}/fence_ipmilan\n    \
                 ipmitool_path: {directory}/ipmitool\n    \
                 lanplus: true\n    \
                 username: fencer\n    \
                 password: simulated\n\
             hosts:\n"
        );
        for host in &cloud.hosts {
            let address = Network::Bmc.address(host.number);
            let levels = format!("[{{template: bmc, ip: {address}}}, {{ceph: main}}]");
            writeln!(text, "  {}: {{levels: {levels}}}", host.name).unwrap();
        }
        text
    }

    /// Replaces a file atomically, because a program may be reading it.
    fn write_json(&self, name: &str, value: &Value) {
        let draft = self.directory.join("draft");
        fs::write(&draft, value.to_string()).unwrap();
        fs::rename(draft, self.directory.join(name)).unwrap();
    }
}

/// The host's system UUID as `ipmitool raw` prints it.
fn guid_response(host: &Host) -> String {
    let uuid = uuid::Uuid::parse_str(&system_uuid(host)).unwrap();
    let bytes = uuid.into_bytes().map(|byte| format!("{byte:02x}"));
    bytes.join(" ")
}

fn monitor_map() -> Value {
    let mut entries = Vec::new();
    for (rank, (name, address)) in MONITORS.into_iter().zip(monitors()).enumerate() {
        let addresses = json!({"addrvec": [{"type": "v1", "addr": address}]});
        entries.push(json!({"rank": rank, "name": name, "public_addrs": addresses}));
    }
    json!({"mons": entries, "quorum": [0, 1, 2]})
}

fn session(address: Ipv4Addr, nonce: usize) -> Value {
    json!({
        "entity_name": "client.cinder",
        "con_type": "client",
        "addrs": {"addrvec": [{"type": "any", "addr": format!("{address}:0"), "nonce": nonce}]},
        "caps": {"text": "profile rbd"},
    })
}
