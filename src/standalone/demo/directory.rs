//! Creates the demo's temporary directory: its configuration, its fence agent and each host's power switch.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::{env, path};

use ha_app::secret;

use super::agents::OBSERVERS;
use super::scenario::HOSTS;

/// The demo's fence agent: the program that the decider runs to switch a host's power. A host is powered off while the
/// file `off/HOST` exists in the script's directory, `${0%/*}`.
///
/// Like any fence agent, it reads lines such as `action=off` and `plug=compute-1` from stdin, and answers `status` with
/// exit code 2 if the host is off.
const FENCE_AGENT: &str = r#"#!/bin/sh
while IFS== read -r name value; do
    case $name in action) action=$value ;; plug) switch=${0%/*}/off/$value ;; esac
done
case $action in
    off) : >"$switch" ;;
    on) rm -f "$switch" ;;
    status) if [ -e "$switch" ]; then echo 'Status: OFF'; exit 2; else echo 'Status: ON'; fi ;;
esac
"#;

/// A private temporary directory, which is deleted on drop.
pub(super) struct Directory {
    path: PathBuf,
}

/// The hosts' simulated power switches. They are files, which the demo's fence agent also changes.
#[derive(Clone)]
pub(super) struct Switches {
    /// Holds an empty file for each host that is off.
    off_directory: PathBuf,
}

impl Directory {
    /// Creates the directory under `TMPDIR`. Its configuration serves the dashboard at `listen` and uses the cloud
    /// defined in `clouds_yaml`.
    pub(super) fn create(listen: SocketAddr, clouds_yaml: &str) -> io::Result<Self> {
        let suffix = base16ct::lower::encode_string(&secret::random::<3>()?);
        let path = path::absolute(env::temp_dir())?.join(format!("ha-demo-{suffix}"));
        // A JSON string is also a quoted YAML value, whatever characters the path has.
        let quoted_agent = serde_json::to_string(&path.join("fence_demo"))?;
        DirBuilder::new().mode(0o700).create(&path)?;
        let directory = Directory { path };
        fs::create_dir(directory.switches().off_directory)?;
        directory.write("fence_demo", 0o700, FENCE_AGENT)?;
        directory.write(
            "fence_devices.yaml",
            0o600,
            &generate_devices(&quoted_agent),
        )?;
        directory.write("clouds.yaml", 0o600, clouds_yaml)?;
        directory.write(
            "host_keys",
            0o600,
            &ha_wire::keys::master_line(1, &secret::random()?),
        )?;
        directory.write("demo.conf", 0o600, &generate_configuration(listen)?)?;
        Ok(directory)
    }

    pub(super) fn config_file(&self) -> PathBuf {
        self.path.join("demo.conf")
    }

    pub(super) fn switches(&self) -> Switches {
        Switches {
            off_directory: self.path.join("off"),
        }
    }

    fn write(&self, name: &str, mode: u32, text: &str) -> io::Result<()> {
        let mut options = File::options();
        let options = options.write(true).create_new(true).mode(mode);
        options
            .open(self.path.join(name))?
            .write_all(text.as_bytes())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Ignore errors, because a failure only leaves a few megabytes of temporary files behind.
        let _ = fs::remove_dir_all(&self.path);
    }
}

impl Switches {
    pub(super) fn is_on(&self, host: &str) -> bool {
        !self.off_directory.join(host).exists()
    }

    pub(super) fn switch_off(&self, host: &str) -> io::Result<()> {
        fs::write(self.off_directory.join(host), "")
    }
}

/// Generates the file of fence devices, in which each host has one level: the demo's fence agent.
fn generate_devices(quoted_agent: &str) -> String {
    let devices = HOSTS.map(|host| {
        format!("  {host}:\n    levels:\n      - {{agent: {quoted_agent}, plug: {host}}}\n")
    });
    format!("hosts:\n{}", devices.concat())
}

/// Generates the demo's configuration. It keeps the default grace period, but shortens the startup period and the
/// delays for a host's recovery.
fn generate_configuration(listen: SocketAddr) -> io::Result<String> {
    // Let the kernel choose a port. The socket is closed at once, so that the collector can bind it.
    let free_port = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port();
    let observers = HOSTS
        .into_iter()
        .take(OBSERVERS.into())
        .collect::<Vec<_>>()
        .join(", ");
    Ok(format!(
        "[DEFAULT]\n\
         host = demo-controller\n\
         state_path = state\n\
         [publisher]\n\
         telemetry_secret = {}\n\
         [collector]\n\
         udp_address = 127.0.0.1\n\
         udp_port = {free_port}\n\
         http_listen =\n\
         observers = {observers}\n\
         host_keys_file = host_keys\n\
         [dashboard]\n\
         http_listen = {listen}\n\
         [decider]\n\
         mode = auto\n\
         http_listen =\n\
         clouds_file = clouds.yaml\n\
         fence_devices_file = fence_devices.yaml\n\
         stop_file = stop\n\
         startup_period = 10\n\
         return_fenced_after = 20\n\
         recovery_probation = 10\n",
        secret::generate()?
    ))
}
