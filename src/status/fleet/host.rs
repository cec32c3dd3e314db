//! Builds a host's view from the readings that its own agent reported.
//!
//! Readings about other hosts are handled in [`external`](super::external).
//!
//! A row is the latest stored reading of one meter for one resource, and its `volume` is the value. The resource is the
//! host itself, an instance, or a part of the host, which is named `HOST/PART`, as in `node-1/10.0.0.1` for a gateway.
//! A pollster is the part of the agent that takes one kind of reading. An epoch is one run of the agent, from its start
//! to its exit.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use ha_model::storage_probe::INSTANCES_PATH;
use ha_model::storage_probe::is_ping;
use ha_model::{
    FailReason, INTERVAL, Meter, ReadingStatus as RowVerdict, StateRow, UnknownReason,
    declared_interval, meters,
};
use ha_support::text::{age, printable};

use super::external::is_external_pollster;
use super::identity::{conflict_view, conflict_words};
use super::instances::instances_view;
use super::probes;
use super::rows::{
    HostRows, gateway_status, has_answered, is_same_round, is_valid, metadata_text, order_key,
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
        let newest = self.states.values().max_by_key(|row| order_key(row));
        let newest_tagged = self
            .states
            .values()
            .filter(|row| row.resource_id == self.host && row.cluster.is_some())
            .max_by_key(|row| order_key(row));
        let mut view = HostView {
            host: printable(self.host),
            cluster: newest_tagged
                .and_then(|row| row.cluster.as_deref())
                .map(printable),
            storage: self.storage_view(),
            conflict: self.observer.and_then(conflict_view),
            clock_behind_seconds: self.clock_behind_seconds(),
            quality: newest.map(|row| printable(&row.quality)),
            heard_seconds: self.observer.map(|row| row.age_seconds),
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
        self.observer.map(|row| row.clock_behind_seconds)
    }

    /// Translates the host's storage reading, or the lack of one, into a verdict.
    fn storage_view(&self) -> StorageView {
        let row = self.get(&meters::STORAGE_CONNECTIVITY, self.host);
        let (verdict, reason) = match row.map(|row| row.verdict) {
            Some(RowVerdict::Up) => (StorageState::Reachable, None),
            Some(RowVerdict::Down) => (StorageState::Lost, None),
            Some(RowVerdict::Known) => (StorageState::Unknown, Some(UnknownReason::StrangeValue)),
            Some(RowVerdict::Unknown(reason)) => (StorageState::Unknown, Some(reason)),
            None => (StorageState::Unknown, Some(self.why_no_reading())),
        };
        StorageView {
            verdict,
            reason,
            // Filled in later, because the text is derived from the finished host view.
            words: None,
            value: row.map(|row| row.volume).filter(|value| value.is_finite()),
            age_seconds: row.map(|row| row.age_seconds),
            held_seconds: row.map(|row| self.held_seconds(row)),
            rounds: row.map(|row| row.rounds),
            verdict_seconds: self.verdict_seconds(row, reason),
        }
    }

    /// Returns the seconds since the storage verdict last changed. `reason` is why the verdict is `unknown`, if it is.
    /// In that case the time is estimated from the cause: the age of the last reading, or the duration of the
    /// pollster's failure. Returns `None` for a cause that has no known start.
    fn verdict_seconds(
        &self,
        row: Option<&StateRow>,
        reason: Option<UnknownReason>,
    ) -> Option<f64> {
        match reason {
            None | Some(UnknownReason::StrangeValue) => row.map(|row| self.held_seconds(row)),
            Some(UnknownReason::EarlierLife | UnknownReason::Stale) => {
                row.map(|row| row.age_seconds)
            }
            Some(UnknownReason::ProbeFailed) => {
                let failure = self.active_failure(&meters::STORAGE_CONNECTIVITY.name)?;
                Some(self.held_seconds(failure))
            }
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
            .filter_map(|row| self.part_of(&row.resource_id))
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
        let figures = loss_ratio.into_iter().chain(rtt);
        let latest = status.or(figures.max_by_key(|row| order_key(row)))?;
        if self.is_removed_gateway(address, latest) {
            return None;
        }
        // Use only readings of that poll. A poll without replies has no round-trip time, but the database still holds
        // the value from an earlier poll.
        let if_from_latest_poll = |row: Option<&'a StateRow>| {
            row.filter(|row| is_same_round(row, latest) && row.volume.is_finite())
        };
        // Measure the outage by how long packet loss has been total. The status is unsuitable, because it can change
        // during an outage, for example from silent to unreachable.
        let total_loss = if_from_latest_poll(loss_ratio).filter(|row| row.volume == 1.0);
        let outage_seconds = total_loss.map_or(0.0, |row| self.held_seconds(row));
        // The API reports a loss ratio only for pings, not for services and paths.
        let packet_loss = if is_ping(address) {
            if_from_latest_poll(loss_ratio)
        } else {
            None
        };
        let stale = !is_valid(latest);
        Some(GatewayView {
            address: printable(address),
            probed: metadata_text(latest, "address"),
            loss_ratio: packet_loss.map(|row| row.volume),
            rtt_us: if_from_latest_poll(rtt).map(|row| row.volume),
            age_seconds: latest.age_seconds,
            held_seconds: outage_seconds.max(self.held_seconds(latest)),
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
        // A gateway whose pollster keeps failing has no readings either, but is still configured.
        is_much_older
            && self
                .active_failure(&format!("{GATEWAY_POLLSTER}{address}"))
                .is_none()
    }

    fn hypervisor_view(&self) -> Option<HypervisorView> {
        let row = self.get(&meters::HYPERVISOR_CONNECTIVITY, self.host)?;
        let stale = !is_valid(row);
        Some(HypervisorView {
            value: Some(row.volume).filter(|value| value.is_finite()),
            age_seconds: row.age_seconds,
            held_seconds: self.held_seconds(row),
            stale,
            answers: row.volume == 1.0 && !stale,
        })
    }

    /// Returns the name and the newest failure reading of each pollster that has failed, even if it has recovered
    /// since.
    pub(crate) fn failure_rows(&self) -> Vec<(&'a str, &'a StateRow)> {
        self.readings_of_meter(&meters::POLLSTER_FAILED)
            .into_iter()
            .filter_map(|row| Some((self.part_of(&row.resource_id)?, row)))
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
        let reading = match pollster.strip_prefix(GATEWAY_POLLSTER) {
            Some(address) => self.get_part(&meters::GATEWAY_STATUS, address),
            None if pollster == INSTANCES_PATH => self.get(&meters::INSTANCE_ROUND, self.host),
            // Any other pollster is named after the meter that it reports.
            None => self.states.get(&(pollster, self.host)).copied(),
        };
        let is_superseded = reading.is_some_and(|reading| order_key(reading) > order_key(failure));
        if is_superseded || !is_valid(failure) {
            return None;
        }
        Some(failure)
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
            held_seconds: self.held_seconds(row),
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

    /// Returns the part of a resource ID after `HOST/`, if the resource belongs to this host.
    pub(super) fn part_of<'b>(&self, resource_id: &'b str) -> Option<&'b str> {
        let part = resource_id.strip_prefix(self.host)?.strip_prefix('/')?;
        (!part.is_empty()).then_some(part)
    }

    /// Returns the seconds since a reading's value last changed.
    pub(crate) fn held_seconds(&self, row: &StateRow) -> f64 {
        self.now.seconds_since(row.since)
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
    #[doc(hidden)]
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
