//! Reloads the probe targets from the file that the collector writes. Runs on a separate thread, so that disk I/O never
//! delays a probe.
//!
//! Compute hosts report their addresses to a collector, which lists them in the targets file. This agent pings those
//! addresses, the configured ones and the witnesses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use ha_model::{ProbeTargets, Shared};
use ha_support::clock;
use ha_support::log::now_and_then;
use procfs_core::FromRead as _;
use procfs_core::net::RouteEntries;

use super::super::ping::routes::Routes;
use super::targets::{Observer, Target, select};

/// Interval between two reads of the targets file.
const READ_EVERY: Duration = Duration::from_secs(1);
/// Maximum time that startup waits for the first read of the file, so that the first round normally has all targets.
const FIRST_READ_WAIT: Duration = Duration::from_millis(500);
/// Maximum size of the targets file, ample for ten thousand hosts. A longer file is reported as invalid.
const TARGETS_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum number of skipped hosts that are listed by name in the log.
const LOGGED_HOSTS_MAX: usize = 10;

/// The current targets.
#[derive(Debug)]
pub(super) struct TargetList {
    pub(super) targets: Vec<Target>,
    /// Whether the targets file exists. If it does, an empty list is not an error: no host has reported yet.
    pub(super) has_targets_file: bool,
}

/// Handle of the watcher thread, which exits when this is dropped.
pub(super) struct Watcher {
    pub(super) list: Shared<TargetList>,
    _stop_on_drop: Sender<()>,
}

impl Watcher {
    /// Starts the watcher thread. `gateways` are the storage gateways, which are probed to show that their network
    /// works.
    pub(super) fn start(observer: Observer, state_path: &Path, gateways: BTreeSet<IpAddr>) -> Self {
        // Until the file has been read, probe only the configured hosts.
        let list = Shared::new(TargetList {
            targets: observer.configured_targets(),
            has_targets_file: false,
        });
        let mut reader = Reader {
            observer,
            path: state_path.join(ProbeTargets::FILE),
            gateways,
            list: list.clone(),
            last_inputs: None,
        };
        // Nothing is sent on these channels. Each signals by disconnecting when its sender is dropped.
        let (stop_on_drop, watcher_dropped) = mpsc::channel();
        let (first_read_pending, first_read_done) = mpsc::channel::<()>();
        let thread = std::thread::Builder::new().name("probe-targets".to_owned());
        let spawned = thread.spawn(move || {
            reader.refresh();
            drop(first_read_pending);
            while watcher_dropped.recv_timeout(READ_EVERY) == Err(RecvTimeoutError::Timeout) {
                reader.refresh();
            }
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "failed to start a thread; probing only the configured hosts");
        }
        let _ = first_read_done.recv_timeout(FIRST_READ_WAIT);
        Watcher {
            list,
            _stop_on_drop: stop_on_drop,
        }
    }
}

/// The state of the watcher thread.
struct Reader {
    observer: Observer,
    path: PathBuf,
    gateways: BTreeSet<IpAddr>,
    list: Shared<TargetList>,
    /// The inputs from which the current list was built.
    last_inputs: Option<Inputs>,
}

#[derive(PartialEq)]
struct Inputs {
    /// The contents of the targets file; `None` if it does not exist.
    text: Option<String>,
    witnesses: BTreeSet<IpAddr>,
}

impl Reader {
    fn refresh(&mut self) {
        let Err(error) = self.try_refresh() else {
            return;
        };
        // This runs every second, so rate-limit the warning.
        if let Some(suppressed) = now_and_then("probe_targets_unreadable", "", clock::now()) {
            let file = self.path.display();
            tracing::warn!(
                kept_back = suppressed, %file, %error,
                "failed to read the probe targets; keeping the previous ones"
            );
        }
    }

    /// Reads the targets file and the routing table, and rebuilds the target list if either has changed.
    fn try_refresh(&mut self) -> io::Result<()> {
        let inputs = self.read_inputs()?;
        if self.last_inputs.as_ref() == Some(&inputs) {
            return Ok(());
        }
        let Inputs { text, witnesses } = &inputs;
        let hosts = match text {
            Some(text) => parse_targets_file(text)?,
            None => BTreeMap::new(),
        };
        let mut routes = Routes::open()?;
        let is_local = |address| routes.is_ours(address).unwrap_or(false);
        let selection = select(&self.observer, &hosts, witnesses, is_local);
        log_skipped_hosts(&selection.skipped);
        if selection.targets != self.list.get().targets {
            let addresses = selection.targets.len();
            tracing::info!(addresses, "probe targets changed");
        }
        self.list.set(TargetList {
            targets: selection.targets,
            has_targets_file: text.is_some(),
        });
        self.last_inputs = Some(inputs);
        Ok(())
    }

    fn read_inputs(&self) -> io::Result<Inputs> {
        let text = match File::open(&self.path) {
            Ok(file) => Some(io::read_to_string(file.take(TARGETS_BYTES_MAX))?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let routes =
            RouteEntries::from_file("/proc/net/route").map_or(Vec::new(), |routes| routes.0);
        let witnesses = routes
            .iter()
            .map(|route| IpAddr::V4(route.gateway))
            .filter(|router| !router.is_unspecified())
            .chain(self.gateways.iter().copied())
            .collect();
        Ok(Inputs { text, witnesses })
    }
}

/// Logs the hosts that are not probed, if there are any. Each is paired with the reason.
fn log_skipped_hosts(skipped: &[(String, &str)]) {
    if skipped.is_empty() {
        return;
    }
    let named: Vec<_> = skipped
        .iter()
        .take(LOGGED_HOSTS_MAX)
        .map(|(host, why)| format!("{host} ({why})"))
        .collect();
    let count = skipped.len();
    let hosts = named.join(", ");
    tracing::warn!(count, hosts, "some hosts cannot be probed");
}

/// Parses the targets file, and returns the reported addresses of each host.
fn parse_targets_file(text: &str) -> io::Result<BTreeMap<String, Vec<String>>> {
    let ProbeTargets { version, hosts } = serde_json::from_str(text)?;
    if version != ProbeTargets::VERSION {
        let message = format!("unsupported version {version}; upgrade the agent");
        return Err(io::Error::other(message));
    }
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_invalid_or_newer_file_keeps_the_previous_targets() {
        let directory = tempfile::tempdir().unwrap();
        let mut reader = Reader {
            observer: Observer {
                host: "controller".into(),
                configured: Vec::new(),
                capacity: 10,
            },
            path: directory.path().join(ProbeTargets::FILE),
            gateways: BTreeSet::new(),
            list: Shared::new(TargetList {
                targets: Vec::new(),
                has_targets_file: false,
            }),
            last_inputs: None,
        };
        for (text, is_valid) in [
            (r#"{"version":1,"hosts":{"a":["198.51.100.77/32"]}}"#, true),
            (r#"{"version":2,"hosts":{}}"#, false),
            (r#"{"version":1,"ho"#, false),
        ] {
            fs::write(&reader.path, text).unwrap();
            assert_eq!(reader.try_refresh().is_ok(), is_valid, "{text}");
            assert_eq!(reader.list.get().targets.len(), 1, "{text}");
        }
        fs::remove_file(&reader.path).unwrap();
        reader.try_refresh().unwrap();
        let list = reader.list.get();
        assert!(list.targets.is_empty() && !list.has_targets_file);
    }
}
