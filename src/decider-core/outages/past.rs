//! Looks up in the stored changes what a guest or a host's storage did, however long ago the last look was.

use std::collections::BTreeMap;

use ha_model::storage_probe::LOST_STORAGE;
use ha_model::{ChangeRow, GatewayStatus, UtcTime, meters};

use crate::memory::outages::OUTAGE_MIN;
use crate::memory::storage_loss::LOST_ROUNDS;
use crate::{Gateway, Host, Storage, between};

/// libvirt's codes for a guest that is running or blocked, and for one that is shut off or has crashed.
const RUNNING: [f64; 2] = [1.0, 2.0];
const STOPPED: [f64; 2] = [5.0, 6.0];

/// All changes of guests and of storage since some time. Each list is sorted oldest first.
#[derive(Debug)]
pub struct Past {
    since: UtcTime,
    /// By instance ID, and then by host.
    guests: BTreeMap<String, BTreeMap<String, Vec<ChangeRow>>>,
    /// By host.
    storage: BTreeMap<String, Vec<ChangeRow>>,
    /// By host. A row's resource is the kind of disk that was lost.
    lost_disks: BTreeMap<String, Vec<ChangeRow>>,
    /// By `HOST/GATEWAY`.
    gateways: BTreeMap<String, Vec<ChangeRow>>,
}

/// A loss of storage that has lasted long enough to be an outage, and has ended.
pub(super) struct EndedLoss<'a> {
    pub(super) host: &'a str,
    pub(super) since: UtcTime,
    until: UtcTime,
}

/// A time in which a guest was running on one host.
pub(super) struct Run<'a> {
    pub(super) host: &'a str,
    pub(super) since: UtcTime,
    /// None if no later change is stored.
    pub(super) until: Option<UtcTime>,
}

impl Past {
    /// The meters whose changes are needed.
    pub const METERS: [&str; 4] = [
        "instance.state",
        "storage_connectivity",
        "storage_gateway.status",
        LOST_STORAGE,
    ];

    /// `rows` must be all changes of [`Past::METERS`] since that time, oldest first.
    pub fn new(since: UtcTime, rows: Vec<ChangeRow>) -> Past {
        let mut past = Past {
            since,
            guests: BTreeMap::new(),
            storage: BTreeMap::new(),
            lost_disks: BTreeMap::new(),
            gateways: BTreeMap::new(),
        };
        for row in rows {
            let host = row.reporter.clone();
            let series = if row.meter == meters::INSTANCE_STATE.name {
                let instance = row.resource_id.to_ascii_lowercase();
                past.guests.entry(instance).or_default().entry(host)
            } else if row.meter == meters::GATEWAY_STATUS.name {
                past.gateways.entry(row.resource_id.clone())
            } else if row.meter == LOST_STORAGE {
                past.lost_disks.entry(host)
            } else if row.resource_id == host {
                past.storage.entry(host)
            } else {
                continue;
            };
            series.or_default().push(row);
        }
        past
    }

    /// Whether the guest was active on the host at that time. None if it has not changed since then, or if that was
    /// too long ago.
    pub(super) fn was_active(&self, instance: &str, host: &str, at: UtcTime) -> Option<bool> {
        if at < self.since {
            return None;
        }
        let changes = self.guests.get(instance)?.get(host)?;
        let next = changes.iter().find(|row| row.since > at)?;
        Some(
            next.before
                .is_some_and(|(state, _)| !STOPPED.contains(&state)),
        )
    }

    /// Returns the guest's runs that began after a time.
    pub(super) fn runs(&self, instance: &str, after: UtcTime) -> Vec<Run<'_>> {
        let mut runs = Vec::new();
        for (host, changes) in self.guests.get(instance).into_iter().flatten() {
            let starts = changes.iter().filter(|row| RUNNING.contains(&row.volume));
            for start in starts.filter(|row| row.since > after) {
                runs.push(Run {
                    host,
                    since: start.since,
                    until: self.next_halt(instance, host, start.since),
                });
            }
        }
        runs
    }

    /// Whether the guest was running on the host at that time. None if no change of it is stored.
    pub(super) fn was_running(&self, instance: &str, host: &str, at: UtcTime) -> Option<bool> {
        let changes = self.guests.get(instance)?.get(host)?;
        Some(value_at(changes, at).is_some_and(|state| RUNNING.contains(&state)))
    }

    /// When the guest next left the state of running.
    pub(super) fn next_halt(&self, instance: &str, host: &str, after: UtcTime) -> Option<UtcTime> {
        let mut changes = self.guests.get(instance)?.get(host)?.iter();
        let halt = changes.find(|row| row.since > after && !RUNNING.contains(&row.volume))?;
        Some(halt.since)
    }

    /// Whether the host lacked some storage at that time. None if no change of that is stored.
    pub(super) fn lacked_storage(&self, host: &str, at: UtcTime) -> Option<bool> {
        Some(value_at(self.storage.get(host)?, at)? == 0.0)
    }

    /// When the host's storage was reported as reachable, or else as lost, after a time.
    pub(super) fn storage_reports(
        &self,
        host: &str,
        is_reachable: bool,
        after: UtcTime,
    ) -> impl Iterator<Item = UtcTime> {
        let changes = self.storage.get(host).into_iter().flatten();
        changes
            .filter(move |row| row.since > after && (row.volume != 0.0) == is_reachable)
            .map(|row| row.since)
    }

    pub(super) fn ended_losses(&self) -> Vec<EndedLoss<'_>> {
        let mut losses = Vec::new();
        for (host, changes) in &self.storage {
            let mut lost_at = None;
            for row in changes {
                let before = row.before.map(|(value, _)| value);
                if row.volume == 0.0 {
                    // After a gap in the readings, an unchanged value has a row too.
                    if before != Some(0.0) {
                        lost_at = Some(row.since);
                    }
                } else if let Some(since) = lost_at.take()
                    && let Some((_, last_seen_at)) = row.before
                    && between(since, last_seen_at) >= OUTAGE_MIN
                {
                    let until = row.since;
                    losses.push(EndedLoss { host, since, until });
                }
            }
        }
        losses
    }

    /// Rebuilds the evidence about a host's storage towards the end of a loss. `gateways` are its probes now.
    pub(super) fn evidence_of(&self, loss: &EndedLoss<'_>, gateways: &[Gateway]) -> Host {
        let rows = self.lost_disks.get(loss.host).into_iter().flatten();
        let lost_disks = rows.filter(|row| (loss.since..loss.until).contains(&row.since));
        let at = loss.until.before(OUTAGE_MIN.as_secs_f64() / 2.0);
        let gateway_then = |gateway: &Gateway| {
            let changes = self
                .gateways
                .get(&format!("{}/{}", loss.host, gateway.address));
            let Some(status) = changes.and_then(|changes| value_at(changes, at)) else {
                return gateway.clone();
            };
            let is_up = status == GatewayStatus::Answered.code() as f64;
            Gateway {
                up_since: is_up.then_some(loss.since),
                is_lost: !is_up,
                ..gateway.clone()
            }
        };
        Host {
            storage: Storage::Lost {
                since: loss.since,
                rounds: LOST_ROUNDS,
            },
            lost_storage: lost_disks.map(|row| row.resource_id.clone()).collect(),
            gateways: gateways.iter().map(gateway_then).collect(),
            ..Host::default()
        }
    }
}

/// The value of a state at a time. None if it did not exist yet.
fn value_at(changes: &[ChangeRow], at: UtcTime) -> Option<f64> {
    match changes.iter().rfind(|row| row.since <= at) {
        Some(row) => Some(row.volume),
        None => changes.first()?.before.map(|(value, _)| value),
    }
}
