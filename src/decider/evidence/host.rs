//! Turns a host's rows into the decider's evidence.
//!
//! An agent's run lasts from its start until it stops, and is identified by its `epoch`. An observer is an agent that
//! pings this host from another one. A reading's `reason` is None if the reading is valid, and otherwise names why it
//! is not, such as `silent` or `stale`.
//!
//! A host is silent if a collector that was able to receive its readings got none. An excuse is a reason why that
//! silence is expected, such as maintenance. A gateway is a target that the host probes to test its path to the
//! storage. A reading is fit for fencing if a fence may be based on it.
//!
//! Pure: no I/O and no clock.

use std::iter;
use std::net::IpAddr;
use std::time::Duration;

use ha_config::{DeciderSettings, Subnet};
use ha_db::overdue::LATE_MICROS;
use ha_db::schema::host_view::{FAILED_PROBE_SECONDS, IGNORING_MICROS, REBOOT_MICROS_MAX};
use ha_decider_core::{
    Announcement, Excuse, Gateway, Heartbeat, Host, Hosting, Probe, ProbeResult, Safeguards,
    Storage,
};
use ha_model::storage_probe::{self, UNAVAILABLE_STORE, is_shared_directory};
use ha_model::{Meter, UtcTime, meters};

use super::rows::{HostRows, Metadata, Reading};

/// The values of `compute.shutdown`.
const STOP: f64 = 1.0;
const REBOOT: f64 = 2.0;
const POWEROFF: f64 = 3.0;

/// The values of the connectivity meters, both for the storage and for pings.
const REACHABLE: f64 = 1.0;
const UNREACHABLE: f64 = 0.0;

/// The value of a gateway's status reading while the gateway is up.
const GATEWAY_UP: f64 = 0.0;

/// The host tag that names a host's Nova cell.
const CELL_TAG: &str = "cell";

/// Tag values that mean that the host does not have the role.
const FALSE_VALUES: [&str; 4] = ["false", "no", "off", "0"];

/// The settings that define which host tags name failure domains and roles, and which subnets are storage networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    domain_tags: Vec<String>,
    role_tags: Vec<String>,
    storage_networks: Vec<Subnet>,
}

/// What an observer's ping shows about the host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ping {
    Answered,
    Unanswered,
    /// The reading is no evidence either way.
    Unusable,
}

impl From<&DeciderSettings> for Topology {
    fn from(settings: &DeciderSettings) -> Self {
        Topology {
            domain_tags: tag_keys(&settings.domain_tags),
            role_tags: tag_keys(&settings.role_tags),
            storage_networks: settings.storage_networks.clone(),
        }
    }
}

/// Returns the tag keys that an option lists. Operators sometimes separate keys with spaces or semicolons, as in `rack
/// room`, which the option parser reads as one entry. The result has the single words and also the whole entry, because
/// a tag may really have such a name.
fn tag_keys(entries: &[String]) -> Vec<String> {
    let mut keys: Vec<String> = Vec::new();
    for entry in entries {
        let words = entry.split([' ', '\t', '\n', ';']);
        for key in iter::once(entry.as_str()).chain(words) {
            if !key.is_empty() && !keys.iter().any(|known| known == key) {
                keys.push(key.to_owned());
            }
        }
    }
    keys
}

/// Builds the evidence about one host from its rows.
pub(super) fn build(rows: &HostRows, topology: &Topology) -> Host {
    let heartbeat_reading = rows.latest_reading(&meters::HEARTBEAT);
    let cluster = heartbeat_reading.and_then(|reading| reading.cluster.clone());
    let machine = rows.machine_metadata();
    // The agent's latest poll of its instances also describes the hypervisor.
    let poll = rows
        .latest_reading(&meters::INSTANCE_ROUND)
        .map(|reading| &reading.metadata);
    Host {
        read_at: rows.read_at,
        cluster: cluster.unwrap_or_default(),
        is_compute: rows.is_compute(),
        domains: rows.failure_domains(topology),
        roles: rows.roles(topology),
        heartbeat: rows.heartbeat(),
        // The caller sets this, for the few hosts that it tracks as late.
        late_since: None,
        excuse: rows.excuse(),
        announcement: rows.announcement(),
        is_agent_stopped: rows.announced_shutdown(STOP).is_some(),
        boot_id: rows.boot_id().cloned(),
        system_uuid: machine.and_then(|machine| machine.system_uuid.clone()),
        addresses: machine.map_or(Vec::new(), |machine| machine.addresses.clone()),
        ceph_monitors: machine.map_or(Vec::new(), |machine| machine.ceph_monitors.clone()),
        ceph_sources: machine.map_or(Vec::new(), |machine| machine.ceph_sources.clone()),
        storage: rows.storage(),
        lost_storage: rows.lost_storage(),
        do_only_probes_fail: rows.do_only_probes_fail(),
        gateways: rows.gateways().filter_map(gateway_from_status).collect(),
        probes: rows.probes(topology),
        hosting: Hosting {
            cell: rows.tag(CELL_TAG).cloned(),
            nova_storage: rows.nova_storage(),
            ceph_fsid: poll.and_then(|metadata| metadata.ceph_fsid.clone()),
        },
        libvirt_host: poll.and_then(|metadata| metadata.libvirt_host.clone()),
        instances_path: poll.and_then(|metadata| metadata.instances_path.clone()),
        nfs_mounts: poll.map_or(Vec::new(), |metadata| metadata.nfs_mounts.clone()),
        uses_shared_secret: rows.last_key_use.is_none_or(|(_, number)| number == 0),
        safeguards: Safeguards {
            prevents_autostart: poll.is_some_and(|metadata| metadata.prevents_autostart),
            requires_mount: poll.is_some_and(|metadata| metadata.requires_mount),
        },
        nova_report_interval: poll
            .and_then(|metadata| metadata.nova_report_interval)
            .map(|seconds| Duration::from_secs(seconds.get().into())),
    }
}

fn is_false_value(tag_value: &str) -> bool {
    FALSE_VALUES
        .iter()
        .any(|word| tag_value.eq_ignore_ascii_case(word))
}

impl HostRows {
    /// The meter's reading from the host's own agent, in any of its runs.
    fn latest_reading(&self, meter: &Meter) -> Option<&Reading> {
        self.own.iter().find(|reading| reading.meter == meter.name)
    }

    /// Returns the value of a host tag. The agent sends its tags with its heartbeat.
    fn tag(&self, key: &str) -> Option<&String> {
        let heartbeat = self.latest_reading(&meters::HEARTBEAT)?;
        heartbeat.metadata.user_metadata.get(key)
    }

    /// Returns the host's failure domains, such as `rack=r1`.
    fn failure_domains(&self, topology: &Topology) -> Vec<String> {
        let mut domains = Vec::new();
        for key in &topology.domain_tags {
            if let Some(value) = self.tag(key) {
                domains.push(format!("{key}={value}"));
            }
        }
        domains
    }

    /// Returns the role tags that the host has, unless their value is a word such as `false`.
    fn roles(&self, topology: &Topology) -> Vec<String> {
        let mut roles = Vec::new();
        for key in &topology.role_tags {
            if let Some(value) = self.tag(key)
                && !is_false_value(value)
            {
                roles.push(key.clone());
            }
        }
        roles
    }

    /// Whether this is a compute host. An agent with the role `observer` counts only if it reports on its storage.
    fn is_compute(&self) -> bool {
        let is_observer = self
            .latest_reading(&meters::HEARTBEAT)
            .is_some_and(|heartbeat| heartbeat.metadata.role.as_deref() == Some("observer"));
        if !is_observer {
            return true;
        }
        self.current_run_reading(&meters::STORAGE_CONNECTIVITY)
            .is_some()
    }

    /// If the host is late, returns when it was last seen. A host is late if its next reading is overdue, but not yet
    /// by enough to count as silent.
    ///
    /// It was last seen when its latest reading arrived, or when an observer last reported that it answers pings,
    /// whichever is newer.
    pub(super) fn late_since(&self) -> Option<UtcTime> {
        let age_micros = self.read_at.unix_micros() - self.agent.received_at.unix_micros();
        if !LATE_MICROS.contains(&age_micros) {
            return None;
        }
        let mut last_seen = self.agent.received_at;
        for probe in &self.probes {
            if probe.value == REACHABLE {
                last_seen = last_seen.max(self.read_at.before(probe.age_seconds));
            }
        }
        Some(last_seen)
    }

    /// The meter's reading from the agent's current run, regardless of its age.
    fn current_run_reading(&self, meter: &Meter) -> Option<&Reading> {
        self.latest_reading(meter)
            .filter(|reading| reading.epoch == self.agent.epoch)
    }

    /// The `compute.shutdown` reading of the agent's current run, if it is of this kind.
    fn announced_shutdown(&self, kind: f64) -> Option<&Reading> {
        self.current_run_reading(&meters::SHUTDOWN)
            .filter(|reading| reading.value == kind)
    }

    /// Classifies the host as alive or silent, or returns why its heartbeat cannot be used for a decision.
    fn heartbeat(&self) -> Heartbeat {
        let unusable = |reason: &str| Heartbeat::Unusable {
            reason: reason.to_owned(),
        };
        let Some(heartbeat_reading) = self.latest_reading(&meters::HEARTBEAT) else {
            return unusable("no_heartbeat");
        };
        // Only an agent of release 0.1 sends a heartbeat that is unfit for fencing, because its messages can be forged.
        if !heartbeat_reading.is_fit_for_fencing {
            return unusable("legacy_agent");
        }
        match heartbeat_reading.reason.as_deref() {
            None => Heartbeat::Alive,
            Some("silent") => match self.silent_since() {
                Some(since) => Heartbeat::Silent { since },
                None => unusable("legacy_collector"),
            },
            Some(reason) => unusable(reason),
        }
    }

    /// Returns when the host became silent, as confirmed by a collector. Returns None if there is no current
    /// confirmation; collectors of release 0.2 store none.
    ///
    /// Silence is expected during maintenance and during an announced reboot. If such a period has ended, the silence
    /// counts only from its end.
    fn silent_since(&self) -> Option<UtcTime> {
        let agent = &self.agent;
        let silent_until = agent.silent_until?;
        let silent_since = agent.silent_since?;
        let has_expired = silent_until < self.read_at;
        let has_reported_since = silent_since < agent.received_at;
        if has_expired || has_reported_since {
            return None;
        }

        let mut since = silent_since;
        for excused_until in [agent.maintenance_until, self.reboot_until()] {
            if let Some(end) = excused_until
                && end <= self.read_at
            {
                since = since.max(end);
            }
        }
        Some(since)
    }

    /// If the agent has announced a reboot, returns until when that reboot excuses the host's silence.
    fn reboot_until(&self) -> Option<UtcTime> {
        let is_rebooting = self.announced_shutdown(REBOOT).is_some();
        let last_seen_micros = self.agent.received_at.unix_micros();
        let until_micros = last_seen_micros.saturating_add(REBOOT_MICROS_MAX);
        is_rebooting.then_some(UtcTime::from_unix_micros(until_micros))
    }

    /// Returns why the host's silence is expected: maintenance, an announced reboot, or an announced power-off while no
    /// instance was running.
    fn excuse(&self) -> Option<Excuse> {
        let is_in_future = |until: Option<UtcTime>| until.is_some_and(|until| until > self.read_at);
        let was_empty = |shutdown: &Reading| shutdown.metadata.running_instances == Some(0);
        if is_in_future(self.agent.maintenance_until) {
            Some(Excuse::Maintenance)
        } else if is_in_future(self.reboot_until()) {
            Some(Excuse::Reboot)
        } else if self.announced_shutdown(POWEROFF).is_some_and(was_empty) {
            Some(Excuse::Poweroff)
        } else {
            None
        }
    }

    fn announcement(&self) -> Option<Announcement> {
        if self.announced_shutdown(REBOOT).is_some() {
            Some(Announcement::Reboot)
        } else {
            self.announced_shutdown(POWEROFF)
                .map(|_| Announcement::Poweroff)
        }
    }

    fn boot_id(&self) -> Option<&String> {
        let boot_id_in = |meter: &Meter| self.current_run_reading(meter)?.metadata.boot_id.as_ref();
        boot_id_in(&meters::HEARTBEAT).or_else(|| boot_id_in(&meters::HOST))
    }

    /// Returns the metadata of the `compute.host` reading. A reading from an earlier agent run is used only if the boot
    /// ID is the same, because the machine may have been replaced between boots.
    fn machine_metadata(&self) -> Option<&Metadata> {
        let info = self.latest_reading(&meters::HOST)?;
        let boot_id = info.metadata.boot_id.as_ref();
        let is_same_boot = boot_id.is_some() && boot_id == self.boot_id();
        let is_current = info.epoch == self.agent.epoch || is_same_boot;
        is_current.then_some(&info.metadata)
    }

    /// Returns the places where Nova keeps this host's disks, according to the agent's latest poll of its instances.
    ///
    /// That poll may predate the agent's last start (`earlier_life`), or polling may have failed since
    /// (`probe_failed`). A shared directory could then have been unmounted unnoticed. If the agent is alive, such
    /// directories are therefore reported as unavailable.
    fn nova_storage(&self) -> Vec<String> {
        let Some(poll) = self.latest_reading(&meters::INSTANCE_ROUND) else {
            return Vec::new();
        };
        let is_outdated = matches!(
            poll.reason.as_deref(),
            Some("earlier_life" | "probe_failed")
        );
        let mut stores = poll.metadata.nova_storage.clone();
        if is_outdated && self.heartbeat() == Heartbeat::Alive {
            for store in stores.iter_mut().filter(|store| is_shared_directory(store)) {
                UNAVAILABLE_STORE.clone_into(store);
            }
        }
        stores
    }

    /// Returns the host's report on its connection to the storage, if that reading is valid.
    fn valid_storage_reading(&self) -> Option<&Reading> {
        self.latest_reading(&meters::STORAGE_CONNECTIVITY)
            .filter(|reading| reading.reason.is_none())
    }

    /// Returns whether the host reaches its storage. `rounds` counts the consecutive readings that report a loss.
    fn storage(&self) -> Storage {
        match self.valid_storage_reading() {
            Some(up) if up.value == REACHABLE => Storage::Reachable { since: up.since },
            Some(lost) if lost.value == UNREACHABLE && lost.is_fit_for_fencing => Storage::Lost {
                since: lost.since,
                rounds: u32::try_from(lost.rounds.max(0)).unwrap_or(u32::MAX),
            },
            _ => Storage::Unknown,
        }
    }

    fn do_only_probes_fail(&self) -> bool {
        let is_that_failure = |reading: &Reading| {
            let Metadata {
                pollster, reason, ..
            } = &reading.metadata;
            let is_valid_failure =
                reading.meter == meters::POLLSTER_FAILED.name && reading.reason.is_none();
            is_valid_failure
                && pollster.as_deref() == Some(&meters::STORAGE_CONNECTIVITY.name)
                && reason.as_deref() == Some("only_probes_fail")
        };
        // A loss is unfit for fencing if the host's readings still arrive over the storage network.
        let is_loss_unfit = self
            .valid_storage_reading()
            .is_some_and(|reading| reading.value == UNREACHABLE && !reading.is_fit_for_fencing);
        is_loss_unfit
            || (self.storage() == Storage::Unknown && self.own.iter().any(is_that_failure))
    }

    /// Returns the storage that the host reports as lost.
    fn lost_storage(&self) -> Vec<String> {
        match self.valid_storage_reading() {
            Some(lost) if lost.value == UNREACHABLE => lost.metadata.lost_storage.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns the status readings of the host's gateways. Stale rows, left by gateways that are no longer configured,
    /// are skipped.
    fn gateways(&self) -> impl Iterator<Item = &Reading> {
        self.own.iter().filter(|reading| {
            reading.meter == meters::GATEWAY_STATUS.name
                && reading.epoch == self.agent.epoch
                && reading.reason.as_deref() != Some("stale")
        })
    }

    /// Returns one result for each observer that probes this host.
    fn probes(&self, topology: &Topology) -> Vec<Probe> {
        let ignores_pings = self.ignores_pings();
        let mut probes = Vec::with_capacity(self.probes.len());
        for probe in &self.probes {
            let result = match classify_ping(probe) {
                Ping::Answered => ProbeResult::Answers,
                Ping::Unanswered if ignores_pings => ProbeResult::Unknown,
                Ping::Unanswered => ProbeResult::Down {
                    since: probe.since,
                    on_storage: self.is_down_on_storage(&probe.observer, topology),
                },
                Ping::Unusable => ProbeResult::Unknown,
            };
            probes.push(Probe {
                observer: probe.observer.clone(),
                result,
            });
        }
        keep_one_per_observer(&mut probes);
        probes
    }

    /// Whether the host appears to ignore pings, for example because of a firewall. That is assumed if its agent kept
    /// reporting well after all external probes began to fail. A failed probe of such a host is no evidence that it is
    /// down.
    fn ignores_pings(&self) -> bool {
        let min_seconds = IGNORING_MICROS as f64 / 1e6;
        let kept_reporting_after = |at| self.agent.received_at.seconds_since(at) > min_seconds;
        // Check both the time that a collector has recorded, and the time that the current probes show.
        self.agent.ping_failed_at.is_some_and(kept_reporting_after)
            || self
                .all_pings_failing_since()
                .is_some_and(kept_reporting_after)
    }

    /// Returns since when all usable pings of the host have been failing. Returns None if one is answered, or if there
    /// is none.
    fn all_pings_failing_since(&self) -> Option<UtcTime> {
        let mut latest_start: Option<UtcTime> = None;
        for probe in &self.probes {
            match classify_ping(probe) {
                Ping::Answered => return None,
                Ping::Unanswered => latest_start = latest_start.max(Some(probe.since)),
                Ping::Unusable => {}
            }
        }
        latest_start
    }

    /// Whether the observer has probed one of the host's storage network addresses and received no answer.
    pub(super) fn is_down_on_storage(&self, observer: &str, topology: &Topology) -> bool {
        self.networks
            .iter()
            .filter(|probe| probe.observer == observer && classify_ping(probe) == Ping::Unanswered)
            .filter_map(|probe| parse_ip(probe.metadata.address.as_ref()))
            .any(|address| self.is_storage_address(address, topology))
    }

    /// Whether one of the host's addresses is on a storage network, or is one from which the host reaches Ceph.
    fn is_storage_address(&self, address: IpAddr, topology: &Topology) -> bool {
        let configured = topology.storage_networks.iter().copied();
        let mut subnets = self.gateway_subnets().chain(configured);
        if subnets.any(|subnet| subnet.contains(address)) {
            return true;
        }
        self.machine_metadata()
            .is_some_and(|machine| machine.ceph_sources.contains(&address))
    }

    /// The host's subnets that contain one of its gateways or storage services.
    fn gateway_subnets(&self) -> impl Iterator<Item = Subnet> {
        let info = self.latest_reading(&meters::HOST).into_iter();
        let addresses = info.flat_map(|info| &info.metadata.addresses);
        let subnets = addresses.filter_map(|text| Subnet::from_cidr(text));
        subnets.filter(|subnet| {
            self.gateways()
                .filter_map(gateway_ip)
                .any(|address| subnet.contains(address))
        })
    }
}

/// An observer may probe the host under several spellings of its name. Keeps one result per observer, and prefers a
/// successful probe.
fn keep_one_per_observer(probes: &mut Vec<Probe>) {
    let rank = |probe: &Probe| match probe.result {
        ProbeResult::Answers => 0,
        ProbeResult::Down { .. } => 1,
        ProbeResult::Unknown => 2,
    };
    probes.sort_by(|a, b| (&a.observer, rank(a)).cmp(&(&b.observer, rank(b))));
    probes.dedup_by(|a, b| a.observer == b.observer);
}

/// Returns the IP address in a gateway's name, or else the address that its status reading reports.
fn gateway_ip(status: &Reading) -> Option<IpAddr> {
    let metadata = &status.metadata;
    let named = metadata.gateway.as_deref().and_then(storage_probe::address);
    named.or(parse_ip(metadata.address.as_ref()))
}

/// Converts a gateway's status reading. A gateway whose reading is not valid is neither up nor lost.
fn gateway_from_status(status: &Reading) -> Option<Gateway> {
    let is_valid = status.reason.is_none();
    let is_up = is_valid && status.value == GATEWAY_UP;
    let address = status.metadata.gateway.clone()?;
    // `source` is the storage behind a probed path or service. A pinged address has none.
    let source = if storage_probe::is_ping(&address) {
        None
    } else {
        status.metadata.stored_on.clone()
    };
    Some(Gateway {
        address,
        up_since: is_up.then_some(status.since),
        is_lost: is_valid && !is_up,
        source,
    })
}

/// Interprets an observer's reading about the host.
///
/// If the observer's latest poll has failed (`probe_failed`), the previous result stays valid for a few seconds. An
/// unanswered probe counts only if the reading is fit for fencing.
fn classify_ping(probe: &Reading) -> Ping {
    let is_valid = match probe.reason.as_deref() {
        None => true,
        Some("probe_failed") => probe.age_seconds < FAILED_PROBE_SECONDS as f64,
        Some(_) => false,
    };
    if !is_valid {
        Ping::Unusable
    } else if probe.value == REACHABLE {
        Ping::Answered
    } else if probe.value == UNREACHABLE && probe.is_fit_for_fencing {
        Ping::Unanswered
    } else {
        Ping::Unusable
    }
}

fn parse_ip(text: Option<&String>) -> Option<IpAddr> {
    text?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_may_also_be_separated_by_spaces_or_semicolons() {
        for entry in [
            "rack power_feed",
            "rack; power_feed",
            "rack  rack power_feed",
        ] {
            let keys = tag_keys(&[entry.to_owned(), "room".to_owned()]);
            assert_eq!(keys, [entry, "rack", "power_feed", "room"]);
        }
    }
}
