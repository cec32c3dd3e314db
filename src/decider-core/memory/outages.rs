//! Finds hosts that failed at the same time, for example because a switch rebooted. This works without failure domain
//! tags.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::data::timer::{Timer, between, seconds};
use ha_model::UtcTime;

/// Failures that start within this interval are assumed to have a common cause.
const TOGETHER: Duration = seconds(15);

/// Minimum duration of an outage that is remembered after it ends. Otherwise the frequent short glitches in a large
/// cluster would delay its failovers.
const OUTAGE_MIN: Duration = seconds(10);

/// Maximum number of ended outages kept per cluster, in case hosts keep failing and recovering.
const RETURNS_MAX: usize = 1000;

/// The start time and host of each outage, earliest first.
type Outages = Vec<(UtcTime, String)>;

/// The recently ended outages of each cluster, and the time at which the last of them ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Returns(BTreeMap<String, (Outages, UtcTime)>);

/// Whether another host's outage began at about the same time as `began`. `outages` must be sorted by start time.
pub(crate) fn has_companion(
    outages: &[(UtcTime, impl AsRef<str>)],
    host: &str,
    began: UtcTime,
) -> bool {
    let earlier = outages.partition_point(|(at, _)| between(*at, began) > TOGETHER);
    let later = outages.iter().skip(earlier);
    let mut close = later.take_while(|(at, _)| between(began, *at) <= TOGETHER);
    close.any(|(_, other)| other.as_ref() != host)
}

impl Returns {
    pub(crate) fn add(&mut self, cluster: &str, host: &str, began: UtcTime, now: UtcTime) {
        if between(began, now) >= OUTAGE_MIN {
            let entry = self.0.entry(cluster.to_owned());
            let (outages, latest) = entry.or_insert((Outages::default(), now));
            let place = outages.partition_point(|(at, _)| *at <= began);
            outages.insert(place, (began, host.to_owned()));
            outages.drain(..outages.len().saturating_sub(RETURNS_MAX));
            *latest = now;
        }
    }

    /// Removes the clusters in which no host has recovered within `period`.
    pub(crate) fn expire(&mut self, period: Duration, timer: Timer) {
        self.0.retain(|_, (_, at)| timer.held(*at) < period);
    }

    pub(crate) fn of(&self, cluster: &str) -> Option<&(Outages, UtcTime)> {
        self.0.get(cluster)
    }
}
