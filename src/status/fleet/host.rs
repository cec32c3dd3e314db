//! Builds a host's view from the readings that its own agent reported.
//!
//! Readings about other hosts are handled in [`external`](super::external).
//!
//! A row is the latest stored reading of one meter for one resource, and its `volume` is the value. The resource is the
//! host itself, an instance, or a part of the host, which is named `HOST/PART`, as in `node-1/10.0.0.1` for a gateway.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use ha_model::storage_probe::{INSTANCES_PATH, is_ping};
use ha_model::{
    FailReason, INTERVAL, Meter, ReadingStatus, StateRow, UnknownReason, declared_interval, meters,
};
use ha_support::text::{age, printable};

use super::external::is_external_pollster;
use super::identity::{conflict_view, conflict_words};
use super::instances::instances_view;
use super::probes;
use super::rows::{
    HostRows, gateway_status, has_answered, is_same_poll, is_valid, metadata_text, recency,
};
use super::view::{
    CodeView, FailureView, GatewayView, HeartbeatView, HostView, HypervisorView, OutsideView,
    PathView, StorageState, StorageView,
};
use crate::text::i18n::{Language, tr};

/// The prefix of the pollster name for one gateway.
pub(super) const GATEWAY_POLLSTER: &str = "storage_gateway/";

/// A gateway counts as removed from a host's configuration once the host has reported storage connectivity for this
/// many seconds without reporting on that gateway.
const GATEWAY_REMOVED_SECONDS: f64 = 60.0;

/// The per-gateway meters.
static GATEWAY_METERS: [Meter; 3] = [
    meters::GATEWAY_STATUS,
    meters::GATEWAY_LOSS_RATIO,
    meters::GATEWAY_RTT,
];

impl<'a> HostRows<'a> {
    /// Whether the agent monitors its own host: it has readings or pollster failures for storage, libvirt or instances.
    pub(super) fn monitors_own_host(&self) -> bool {
        let own_meters = [
            meters::STORAGE_CONNECTIVITY,
            meters::HYPERVISOR_CONNECTIVITY,
            meters::INSTANCE_STATE,
            meters::INSTANCE_ROUND,
        ];
        own_meters.iter().chain(&GATEWAY_METERS).any(|meter| {
            let failure = self.get_part(&meters::POLLSTER_FAILED, &meter.name);
            failure.is_some() || !self.readings_of_meter(meter).is_empty()
        })
    }

    /// Builds the host's view from its own readings and the results of external probes.
    pub(crate) fn host_view(&self, outside: Vec<OutsideView>) -> HostView {
        let newest = self.states.values().max_by_key(|row| recency(row));
        let newest_with_cluster = self
            .states
            .values()
            .filter(|row| row.resource_id == self.host && row.cluster.is_some())
            .max_by_key(|row| recency(row));
        let mut view = HostView {
            host: printable(self.host),
            cluster: newest_with_cluster
                .and_then(|row| row.cluster.as_deref())
                .map(printable),
            storage: self.storage_view(),
            conflict: self.agent_record.and_then(conflict_view),
            clock_behind_seconds: self.clock_behind_seconds(),
            quality: newest.map(|row| printable(&row.quality)),
            heard_seconds: self.agent_record.map(|row| row.age_seconds),
            heartbeat: self.heartbeat_view(),
            gateways: self.gateway_views(),
            hypervisor: self.hypervisor_view(),
            instances: instances_view(self),
            outside,
            failures: self.own_failures(),
            paths: self.path_views(),
        };
        view.storage.words = view.why_unknown(Language::English);
        view
    }

    fn heartbeat_row(&self) -> Option<&'a StateRow> {
        self.get(&meters::HEARTBEAT, self.host)
    }

    pub(super) fn heartbeat_view(&self) -> Option<HeartbeatView> {
        let row = self.heartbeat_row()?;
        let reason = row.verdict.reason();
        Some(HeartbeatView {
            epoch: row.epoch,
            seq: row.seq,
            age_seconds: row.age_seconds,
            interval_seconds: row.metadata.get(INTERVAL).and_then(declared_interval),
            version: metadata_text(row, "version"),
            fresh: reason.is_none(),
            silent: reason == Some(UnknownReason::Silent),
            earlier_life: reason == Some(UnknownReason::EarlierLife),
        })
    }

    /// Returns how far the host's clock is behind, according to its newest reading, or `None` if all its readings are
    /// stale.
    pub(crate) fn clock_behind_seconds(&self) -> Option<f64> {
        let is_reporting = self.states.values().any(|row| is_valid(row));
        if !is_reporting {
            return None;
        }
        self.agent_record.map(|row| row.clock_behind_seconds)
    }

    /// Translates the host's storage reading, or the lack of one, into a verdict.
    fn storage_view(&self) -> StorageView {
        let row = self.get(&meters::STORAGE_CONNECTIVITY, self.host);
        let (verdict, reason) = match row.map(|row| row.verdict) {
            Some(ReadingStatus::Up) => (StorageState::Reachable, None),
            Some(ReadingStatus::Down) => (StorageState::Lost, None),
            // The reading is valid, but neither 0 nor 1.
            Some(ReadingStatus::Known) => {
                (StorageState::Unknown, Some(UnknownReason::StrangeValue))
            }
            Some(ReadingStatus::Unknown(reason)) => (StorageState::Unknown, Some(reason)),
            None => (StorageState::Unknown, Some(self.why_no_reading())),
        };
        StorageView {
            verdict,
            reason,
            // Filled in later, because the text is derived from the finished host view.
            words: None,
            value: row.map(|row| row.volume).filter(|value| value.is_finite()),
            age_seconds: row.map(|row| row.age_seconds),
            held_seconds: row.map(|row| self.seconds_since_change(row)),
            rounds: row.map(|row| row.rounds),
            verdict_seconds: self.verdict_seconds(row, reason),
        }
    }

    /// Returns the seconds since the storage verdict last changed. `reason` is why the verdict is `unknown`, if it is.
    fn verdict_seconds(
        &self,
        row: Option<&StateRow>,
        reason: Option<UnknownReason>,
    ) -> Option<f64> {
        match reason {
            // The reading is valid, so the verdict changed when its value did.
            None | Some(UnknownReason::StrangeValue) => {
                row.map(|row| self.seconds_since_change(row))
            }
            // The reading is too old, or from before the agent's restart.
            Some(UnknownReason::EarlierLife | UnknownReason::Stale) => {
                row.map(|row| row.age_seconds)
            }
            Some(UnknownReason::ProbeFailed) => {
                let failure = self.active_failure(&meters::STORAGE_CONNECTIVITY.name)?;
                Some(self.seconds_since_change(failure))
            }
            // These causes have no known start.
            Some(
                UnknownReason::IdentityConflict
                | UnknownReason::ClockWentBack
                | UnknownReason::NoReading
                | UnknownReason::NeverReported,
            ) => None,
            // The remaining reasons mean that usable readings have stopped arriving, so count from the newer of the
            // last heartbeat and the last storage reading.
            Some(_) => {
                let readings = self.heartbeat_row().into_iter().chain(row);
                readings.map(|row| row.age_seconds).reduce(f64::min)
            }
        }
    }

    /// Explains a missing storage reading. Reasons that concern the whole host take precedence.
    fn why_no_reading(&self) -> UnknownReason {
        if self.states.is_empty() && self.paths.is_empty() {
            return UnknownReason::NeverReported;
        }
        // If the heartbeat is not valid either, its reason also explains the missing storage reading. The exception is
        // a heartbeat from an earlier run (`EarlierLife`), which only shows that the agent has restarted.
        if let Some(reason) = self.heartbeat_row().and_then(|row| row.verdict.reason())
            && reason != UnknownReason::EarlierLife
        {
            return reason;
        }
        match self.active_failure(&meters::STORAGE_CONNECTIVITY.name) {
            Some(_) => UnknownReason::ProbeFailed,
            None => UnknownReason::NoReading,
        }
    }

    /// Returns the gateways, services and paths that the host probes.
    fn gateway_views(&self) -> Vec<GatewayView> {
        let mut names: Vec<&str> = GATEWAY_METERS
            .iter()
            .flat_map(|meter| self.readings_of_meter(meter))
            .filter_map(|row| self.strip_host_prefix(&row.resource_id))
            .collect();
        // Sort addresses numerically, IPv4 before IPv6, followed by names.
        names.sort_by_cached_key(|name| {
            let address: Option<IpAddr> = name.parse().ok();
            (address.is_none(), address, *name)
        });
        names.dedup();
        names
            .into_iter()
            .filter_map(|name| self.gateway_view(name))
            .collect()
    }

    /// Returns the result of the last poll of one gateway, service or path. Returns `None` if the host has no reading
    /// for it, or no longer probes it.
    fn gateway_view(&self, address: &str) -> Option<GatewayView> {
        let status = self.get_part(&meters::GATEWAY_STATUS, address);
        let loss_ratio = self.get_part(&meters::GATEWAY_LOSS_RATIO, address);
        let rtt = self.get_part(&meters::GATEWAY_RTT, address);
        // The status reading identifies the last evaluated poll. If there is no status reading, use the newest loss or
        // round-trip time reading.
        let newest_measurement = loss_ratio
            .into_iter()
            .chain(rtt)
            .max_by_key(|row| recency(row));
        let latest = status.or(newest_measurement)?;
        if self.is_removed_gateway(address, latest) {
            return None;
        }

        // Use only readings of that poll. A poll without replies has no round-trip time, but the database still holds
        // the value from an earlier poll.
        let is_usable = |row: &StateRow| is_same_poll(row, latest) && row.volume.is_finite();
        let loss_ratio = loss_ratio.filter(|row| is_usable(row));
        let rtt = rtt.filter(|row| is_usable(row));

        // The status can change during one outage, for example from silent to unreachable. The outage has then lasted
        // for as long as all packets have been lost.
        let total_loss_seconds = match loss_ratio {
            Some(row) if row.volume == 1.0 => self.seconds_since_change(row),
            _ => 0.0,
        };
        // The API reports a loss ratio only for pings, not for services and paths.
        let packet_loss = if is_ping(address) { loss_ratio } else { None };
        let stale = !is_valid(latest);
        Some(GatewayView {
            address: printable(address),
            probed: metadata_text(latest, "address"),
            loss_ratio: packet_loss.map(|row| row.volume),
            rtt_us: rtt.map(|row| row.volume),
            age_seconds: latest.age_seconds,
            held_seconds: total_loss_seconds.max(self.seconds_since_change(latest)),
            stale,
            answers: status.is_some_and(has_answered) && !stale,
            status: status.map(|row| probe_status(address, row)),
        })
    }

    /// Whether the host has stopped probing a gateway. This is assumed if the host's storage reading is much newer than
    /// `newest`, the gateway's latest reading.
    fn is_removed_gateway(&self, address: &str, newest: &StateRow) -> bool {
        let storage = self.get(&meters::STORAGE_CONNECTIVITY, self.host);
        let is_much_older = storage.is_some_and(|storage| {
            is_valid(storage) && newest.age_seconds - storage.age_seconds > GATEWAY_REMOVED_SECONDS
        });
        if !is_much_older {
            return false;
        }
        // A gateway whose pollster keeps failing has no readings either, but is still configured.
        let pollster = format!("{GATEWAY_POLLSTER}{address}");
        self.active_failure(&pollster).is_none()
    }

    fn hypervisor_view(&self) -> Option<HypervisorView> {
        let row = self.get(&meters::HYPERVISOR_CONNECTIVITY, self.host)?;
        let stale = !is_valid(row);
        Some(HypervisorView {
            value: Some(row.volume).filter(|value| value.is_finite()),
            age_seconds: row.age_seconds,
            held_seconds: self.seconds_since_change(row),
            stale,
            answers: row.volume == 1.0 && !stale,
        })
    }

    /// Returns the name and the newest failure reading of each pollster that has failed, even if it has recovered
    /// since.
    pub(crate) fn failure_rows(&self) -> Vec<(&'a str, &'a StateRow)> {
        self.readings_of_meter(&meters::POLLSTER_FAILED)
            .into_iter()
            .filter_map(|row| Some((self.strip_host_prefix(&row.resource_id)?, row)))
            .collect()
    }

    /// Returns the current failures of the pollsters that monitor the host itself.
    fn own_failures(&self) -> Vec<FailureView> {
        self.failure_rows()
            .into_iter()
            .filter(|(pollster, _)| !is_external_pollster(pollster))
            .filter_map(|(pollster, _)| {
                let failure = self.active_failure(pollster)?;
                Some(self.failure_view(pollster, failure))
            })
            .collect()
    }

    /// Returns this pollster's failure, unless it is stale or superseded by a newer reading.
    fn active_failure(&self, pollster: &str) -> Option<&'a StateRow> {
        let failure = self.get_part(&meters::POLLSTER_FAILED, pollster)?;
        let has_recovered = self
            .latest_reading_of(pollster)
            .is_some_and(|reading| recency(reading) > recency(failure));
        if has_recovered || !is_valid(failure) {
            return None;
        }
        Some(failure)
    }

    /// Returns the reading that shows when a pollster last worked.
    fn latest_reading_of(&self, pollster: &str) -> Option<&'a StateRow> {
        if let Some(address) = pollster.strip_prefix(GATEWAY_POLLSTER) {
            self.get_part(&meters::GATEWAY_STATUS, address)
        } else if pollster == INSTANCES_PATH {
            self.get(&meters::INSTANCE_ROUND, self.host)
        } else {
            // Any other pollster is named after the meter that it reports.
            self.states.get(&(pollster, self.host)).copied()
        }
    }

    pub(super) fn failure_view(&self, pollster: &str, row: &StateRow) -> FailureView {
        let name = metadata_text(row, "reason");
        let lookup_code =
            |code| FailReason::from_code(code).map(|reason| (reason.as_str(), reason.words()));
        FailureView {
            pollster: printable(pollster),
            reason: CodeView::new(row.volume, lookup_code, name),
            detail: metadata_text(row, "detail").or_else(|| metadata_text(row, "error")),
            age_seconds: row.age_seconds,
            held_seconds: self.seconds_since_change(row),
        }
    }

    pub(super) fn path_views(&self) -> Vec<PathView> {
        self.paths
            .iter()
            .map(|row| PathView {
                path: printable(&row.path),
                age_seconds: row.age_seconds,
                fresh: row.is_fresh,
            })
            .collect()
    }
}

/// Decodes the status reading of a gateway, service or path.
fn probe_status(address: &str, row: &StateRow) -> CodeView {
    let code = gateway_status(row.volume);
    // For a service or path, the agent's own error message is more exact than the text of the status code.
    let words = match metadata_text(row, "error") {
        Some(error) if !is_ping(address) => error,
        _ => probes::status_words(Language::English, address, &code),
    };
    CodeView { words, ..code }
}

impl HostView {
    /// Explains why the storage state is unknown, if it is.
    pub fn why_unknown(&self, language: Language) -> Option<String> {
        let reading_age = self.storage.age_seconds;
        let heartbeat_age = self.heartbeat.as_ref().map(|beat| beat.age_seconds);
        let with_age = |key, seconds: Option<f64>| {
            tr!(language, key, age = age(seconds.map_or(0.0, f64::abs)))
        };
        Some(match self.storage.reason? {
            UnknownReason::IdentityConflict => match &self.conflict {
                Some(conflict) => conflict_words(language, conflict),
                None => String::new(),
            },
            UnknownReason::Silent => with_age("unknown-silent", heartbeat_age.or(reading_age)),
            UnknownReason::ProbeFailed => match self.storage_failure() {
                Some(failure) => tr!(
                    language,
                    "unknown-probe-failed",
                    reason = failure.words(language)
                ),
                None => language.text("evidence-probe-failed"),
            },
            UnknownReason::ClockWentBack => {
                with_age("unknown-clock-went-back", reading_age.or(heartbeat_age))
            }
            UnknownReason::StrangeValue => match self.storage.value {
                Some(value) => tr!(
                    language,
                    "unknown-strange-value",
                    value = format!("{value:e}")
                ),
                None => language.text("evidence-strange-value"),
            },
            UnknownReason::Stale => with_age("unknown-stale", reading_age),
            UnknownReason::ClockOff => language.text("unknown-clock-off"),
            UnknownReason::CollectorSilent => language.text("unknown-collector-silent"),
            UnknownReason::CollectorDeaf => language.text("unknown-collector-deaf"),
            UnknownReason::EarlierLife => language.text("unknown-earlier-epoch"),
            UnknownReason::NoReading => language.text("unknown-no-reading"),
            UnknownReason::NeverReported => language.text("unknown-never-reported"),
        })
    }

    /// The current failure of the storage pollster.
    pub(crate) fn storage_failure(&self) -> Option<&FailureView> {
        self.failures
            .iter()
            .find(|failure| failure.pollster == meters::STORAGE_CONNECTIVITY.name)
    }
}
