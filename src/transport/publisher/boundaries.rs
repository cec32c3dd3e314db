//! Decides where a datagram ends, although it has room for more.
//!
//! A collector stores a datagram unless it has the same list of readings as an earlier one. These boundaries keep a
//! reading that is added or omitted from shifting the contents of all later datagrams.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use ha_model::{Reading, meters};

/// On average, the probes of this many hosts lie between two boundaries.
const PROBED_HOSTS_PER_GROUP: u64 = 32;

/// Whether the reading `next` may follow `reading` in the same datagram.
pub(super) fn may_share_datagram(reading: &Reading, next: &Reading) -> bool {
    let meter = &reading.sample.meter;
    let next_meter = &next.sample.meter;
    // An instance poll has datagrams of its own.
    if meters::is_of_instance_poll(&meter.name) || meters::is_of_instance_poll(&next_meter.name) {
        return *meter == meters::INSTANCE_STATE && meters::is_of_instance_poll(&next_meter.name);
    }
    match (reading.sample.probed_host(), next.sample.probed_host()) {
        (None, None) => true,
        (Some(host), Some(next_host)) => host == next_host || !begins_group(next_host),
        _ => false,
    }
}

/// Whether a host's probes begin a group. This depends only on its name.
fn begins_group(host: &str) -> bool {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(host);
    hash.is_multiple_of(PROBED_HOSTS_PER_GROUP)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_config::pipeline::Emitter;
    use ha_model::{Metadata, Meter, Sample, UtcTime};

    use super::*;

    /// The resources of each run of readings that may share datagrams.
    fn runs(poll: impl IntoIterator<Item = (Meter, String)>) -> Vec<Vec<String>> {
        let at = UtcTime::from_unix_micros(0);
        let samples = poll
            .into_iter()
            .map(|(meter, resource)| Sample::of_host(meter, 1, &resource, at));
        let mut runs = Vec::new();
        let emitter = Emitter::new("node-1", 1, Metadata::new());
        emitter.emit(Duration::from_secs(1), samples.collect(), |readings| {
            for run in readings.chunk_by(may_share_datagram) {
                runs.push(
                    run.iter()
                        .map(|reading| reading.sample.resource_id.clone())
                        .collect(),
                );
            }
        });
        runs
    }

    #[test]
    fn an_instance_poll_shares_no_datagram_with_other_readings() {
        let poll = [
            (meters::INSTANCE, "a"),
            (meters::POWER_STATE, "a"),
            (meters::INSTANCE_STATE, "a"),
            (meters::INSTANCE_STATE, "b"),
            (meters::INSTANCE_ROUND, "node-1"),
            (meters::INSTANCE_STATE, "c"),
            (meters::HOST, "node-1"),
        ];
        let found = runs(poll.map(|(meter, resource)| (meter, resource.to_owned())));
        assert_eq!(
            found,
            [&["a", "a"][..], &["a", "b", "node-1"], &["c"], &["node-1"]]
        );
    }

    #[test]
    fn an_omitted_probe_changes_one_group() {
        let without = |omitted| {
            runs(
                (0..1000)
                    .filter(|number| *number != omitted)
                    .flat_map(|number| {
                        [
                            (meters::HOST_CONNECTIVITY, format!("node-{number}")),
                            (
                                meters::HOST_NETWORK_STATUS,
                                format!("node-{number}/10.0.0.0/8"),
                            ),
                        ]
                    }),
            )
        };
        let all = without(-1);
        assert!((15..60).contains(&all.len()), "{}", all.len());
        for omitted in [0, 1, 500] {
            let changed = without(omitted)
                .into_iter()
                .filter(|run| !all.contains(run));
            assert!(changed.count() <= 1);
        }
    }
}
