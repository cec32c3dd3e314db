//! Detects state changes in a pollster's samples, so that only transitions are logged.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use crate::model::{FailReason, GatewayStatus, Sample, Value, Volume, instance_state_name, meters};

/// Things watched at once; beyond it a thing is always news.
const WATCHED_MAX: usize = 65_536;

/// Reasons of an instance's state that nobody wished for.
const BAD_REASONS: [&str; 5] = ["ioerror", "watchdog", "crashed", "failed", "panicked"];

/// One thing that changed, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    /// The meter it is about.
    pub(super) meter: String,
    /// The resource it is about.
    pub(super) resource_id: String,
    /// What it is now, for the log.
    pub(super) now: String,
    /// Whether that is bad.
    pub(super) is_bad: bool,
}

/// Remembers the last value of each thing by meter and resource.
#[derive(Debug, Default)]
pub(super) struct Changes {
    last: BTreeMap<(String, String), Last>,
}

#[derive(Debug, Clone, Default)]
struct Last {
    code: i64,
    /// What was bad about it since it was well last. A dead neighbour is silent and unreachable in turns, and a log that
    /// says so each second hides the rest.
    told: Vec<i64>,
}

impl Changes {
    /// What is news among the samples of one round.
    pub(super) fn of_round(&mut self, samples: &[Sample]) -> Vec<Change> {
        let mut news = self.of_news(samples);
        let is_failure = |sample: &&Sample| sample.meter == meters::POLLSTER_FAILED;
        if samples.iter().all(|sample| is_failure(&sample)) {
            return news;
        }
        // A round with readings names every failure that there still is.
        let named: Vec<&str> = samples
            .iter()
            .filter(is_failure)
            .map(|sample| sample.resource_id.as_str())
            .collect();
        self.last.retain(|(meter, resource_id), _| {
            let is_over =
                *meter == meters::POLLSTER_FAILED.name && !named.contains(&resource_id.as_str());
            if is_over {
                news.push(Change {
                    meter: meter.clone(),
                    resource_id: resource_id.clone(),
                    now: "recovered".to_owned(),
                    is_bad: false,
                });
            }
            !is_over
        });
        news
    }

    /// What is news among samples that came between two rounds.
    pub(super) fn of_news(&mut self, samples: &[Sample]) -> Vec<Change> {
        let news = samples.iter().filter_map(|sample| self.change(sample));
        news.collect()
    }

    fn change(&mut self, sample: &Sample) -> Option<Change> {
        let Volume::Int(code) = sample.volume else {
            return None;
        };
        let (now, is_bad) = describe(sample, code)?;
        let meter = sample.meter.name.to_string();
        let key = (meter.clone(), sample.resource_id.clone());
        let before = self.last.get(&key).cloned();
        // Being well from the start on is no news, but for the verdict.
        let is_news = match &before {
            Some(last) => last.code != code && !last.told.contains(&code),
            None => is_bad || sample.meter == meters::STORAGE_CONNECTIVITY,
        };
        if self.last.len() < WATCHED_MAX || before.is_some() {
            let mut told = before.filter(|_| is_bad).unwrap_or_default().told;
            if is_bad && !told.contains(&code) {
                told.push(code);
            }
            self.last.insert(key, Last { code, told });
        }
        is_news.then(|| Change {
            meter,
            resource_id: sample.resource_id.clone(),
            now,
            is_bad,
        })
    }
}

/// What a sample says, in words, and whether that is bad; None for one that the log is not about.
fn describe(sample: &Sample, code: i64) -> Option<(String, bool)> {
    let text = |key: &str| sample.metadata.get(key).and_then(Value::as_str);
    let one_or_zero = |well: &str, bad: &str| {
        let is_well = code == 1;
        Some(((if is_well { well } else { bad }).to_owned(), !is_well))
    };
    match &*sample.meter.name {
        "storage_connectivity" => one_or_zero("reachable", "lost"),
        "hypervisor.connectivity" => {
            one_or_zero("libvirt is responding", "libvirt is not responding")
        }
        "storage_gateway.mtu" => one_or_zero(
            "full-size pings are answered",
            "only small pings are answered; check the MTU along the path",
        ),
        "host.connectivity" => one_or_zero("reachable", "unreachable on every network"),
        meter @ ("storage_gateway.status" | "host_network.status") => {
            let status = GatewayStatus::from_code(code)?;
            let address = text("address").filter(|_| meter == "storage_gateway.status");
            let at = address.map_or_else(String::new, |address| format!(", at {address}"));
            let words = format!("{}{at}", text("error").unwrap_or(status.words()));
            Some((words, status != GatewayStatus::Answered))
        }
        "instance.state" => {
            let reason = text("reason").unwrap_or_default();
            let state = instance_state_name(code).unwrap_or("unknown");
            Some((format!("{state} ({reason})"), BAD_REASONS.contains(&reason)))
        }
        "pollster.failed" => {
            let reason = FailReason::from_code(code)?;
            let detailed = text("error").map(|error| format!("{reason}: {error}"));
            Some((detailed.unwrap_or_else(|| reason.words().to_owned()), true))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Metadata, Meter, UtcTime};

    fn sample(meter: Meter, resource: &str, code: i64) -> Sample {
        Sample {
            meter,
            volume: Volume::Int(code),
            resource_id: resource.to_owned(),
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(0),
            metadata: Metadata::new(),
        }
    }

    #[test]
    fn a_pollster_has_recovered_when_a_round_of_it_has_a_reading() {
        let mut changes = Changes::default();
        let code = FailReason::PluginTimeout.code();
        let failed = [sample(meters::POLLSTER_FAILED, "n/raid", code)];
        assert_eq!(changes.of_round(&failed).len(), 1);
        let meter = |name| Meter::new(name, crate::model::MeterType::Gauge, "");
        let own = [sample(meter("raid.wear"), "n/sda", 1)];
        assert!(changes.of_news(&own).is_empty(), "a round decides");
        assert_eq!(changes.of_round(&own)[0].now, "recovered");
    }

    #[test]
    fn only_what_differs_is_news() {
        let mut changes = Changes::default();
        let mut news = |samples: &[Sample]| -> Vec<String> {
            changes
                .of_round(samples)
                .into_iter()
                .map(|change| format!("{}: {}", change.resource_id, change.now))
                .collect()
        };
        let well = [
            sample(meters::STORAGE_CONNECTIVITY, "n", 1),
            sample(meters::GATEWAY_STATUS, "n/g", 0),
        ];
        let lost = [
            sample(meters::STORAGE_CONNECTIVITY, "n", 0),
            sample(meters::GATEWAY_STATUS, "n/g", 1),
        ];
        let late = [sample(
            meters::POLLSTER_FAILED,
            "n/storage_connectivity",
            FailReason::TimersLate.code(),
        )];
        assert_eq!(news(&well), ["n: reachable"]);
        assert!(news(&well).is_empty());
        assert_eq!(news(&lost), ["n: lost", "n/g: silent"]);
        assert!(news(&lost).is_empty());
        let unreachable = [sample(meters::GATEWAY_STATUS, "n/g", 2)];
        assert_eq!(news(&unreachable).len(), 1);
        assert!(news(&lost).is_empty() && news(&unreachable).is_empty());
        assert!(news(&lost).is_empty(), "in turns");
        assert_eq!(
            news(&late),
            ["n/storage_connectivity: the agent was stopped or starved of CPU"]
        );
        assert!(news(&late).is_empty());
        assert_eq!(
            news(&well),
            [
                "n: reachable",
                "n/g: answers",
                "n/storage_connectivity: recovered"
            ]
        );
        assert!(news(&well).is_empty());
    }

    #[test]
    fn hosts_seen_from_outside_go_silent_and_a_network_without_witness_recovers() {
        let mut changes = Changes::default();
        let mut news = |samples: &[Sample]| -> Vec<String> {
            changes
                .of_round(samples)
                .into_iter()
                .map(|change| format!("{}: {}", change.resource_id, change.now))
                .collect()
        };
        let host = |name: &str, code| sample(meters::HOST_CONNECTIVITY, name, code);
        let network = |name: &str, code| sample(meters::HOST_NETWORK_STATUS, name, code);
        let failed =
            |name: &str, reason: FailReason| sample(meters::POLLSTER_FAILED, name, reason.code());
        let well = [
            host("a", 1),
            network("a/m", 0),
            host("b", 1),
            network("b/m", 0),
        ];
        let cut = [
            host("a", 0),
            network("a/m", 1),
            host("b", 1),
            network("b/m", 0),
        ];
        let blind = [failed("ctl/host_network/m", FailReason::NoWitness)];
        let partly = [
            host("b", 1),
            network("b/m", 0),
            failed("ctl/host_network/m", FailReason::NoWitness),
            failed("ctl/host_network/a/m", FailReason::NoBuffers),
        ];
        let late = [failed("ctl/host.connectivity", FailReason::TimersLate)];
        assert!(
            news(&well).is_empty(),
            "being well from the start is no news"
        );
        assert_eq!(
            news(&cut),
            ["a: unreachable on every network", "a/m: silent"]
        );
        assert!(news(&cut).is_empty());
        assert_eq!(
            news(&blind),
            ["ctl/host_network/m: too few hosts on this network answer to rule out a local fault"]
        );
        assert_eq!(
            news(&partly),
            ["ctl/host_network/a/m: out of socket buffers"],
            "what is still named is not over"
        );
        assert_eq!(
            news(&well),
            [
                "a: reachable",
                "a/m: answers",
                "ctl/host_network/a/m: recovered",
                "ctl/host_network/m: recovered"
            ]
        );
        assert_eq!(news(&late).len(), 1);
        assert_eq!(news(&well), ["ctl/host.connectivity: recovered"]);
        assert!(news(&well).is_empty());
    }
}
