//! Exports the node's latest readings as Prometheus gauges.
//!
//! An unknown value removes its series, because 0 would be read as a failure.

use ha_model::{INSTANCE_STATES, Meter, Sample, Value, Volume, instance_state_name, meters};
use ha_support::metrics::metrics;

use crate::pollsters::{hosts, libvirt, storage};

metrics! {
    /// Gauges for this node's latest readings.
    METRICS:
    STORAGE = Gauge::new("ceilometer_ha_storage_reachable", &["source"],
        "1 if storage was reachable in the last poll, 0 if not; absent if unknown");
    GATEWAY_STATUS = Gauge::new("ceilometer_ha_gateway_status", &["source", "gateway"],
        "Status code of a storage gateway in the last poll, 0 if it answered; absent if unknown");
    GATEWAY_LOSS = Gauge::new("ceilometer_ha_gateway_loss_ratio", &["source", "gateway"],
        "Fraction of probes to a storage gateway lost in the last poll; absent if unknown");
    GATEWAY_RTT = Gauge::new("ceilometer_ha_gateway_rtt_seconds", &["source", "gateway"],
        "Median round-trip time to a storage gateway in the last poll; absent if no probe was answered");
    HYPERVISOR = Gauge::new("ceilometer_ha_hypervisor_reachable", &["source"],
        "1 if libvirt responds, 0 if it is hung or down; absent if unknown");
    INSTANCES = Gauge::new("ceilometer_ha_instances", &["source", "state"],
        "Instances by state in the last complete poll; absent if libvirt could not be queried")
        .last_label_is(|| INSTANCE_STATES.into());
    HOSTS = Gauge::new("ceilometer_ha_hosts", &["source", "state"],
        "Externally probed hosts by state in the last poll; hosts in an unknown state are not counted")
        .last_label_is(|| vec!["answering", "silent"]);
}

/// Updates the gauges from the samples of a pollster's round.
pub(super) fn update(source: &str, pollster: &str, samples: &[Sample]) {
    match pollster {
        storage::VERDICT => update_storage(source, samples),
        // An empty round means that a libvirt request is still pending, so keep the last value.
        libvirt::hypervisor::NAME if !samples.is_empty() => {
            let volume = first_volume(samples, meters::HYPERVISOR_CONNECTIVITY);
            HYPERVISOR.show(&[source], volume);
        }
        libvirt::instances::NAME => INSTANCES.show_all(source, &instances_by_state(samples)),
        hosts::NAME => HOSTS.show_all(source, &hosts_by_state(samples)),
        _ => {}
    }
}

/// Removes the series of a stopped pollster.
pub(super) fn remove(source: &str, pollster: &str) {
    match pollster {
        // Without samples, every storage value is unknown.
        storage::VERDICT => update_storage(source, &[]),
        libvirt::hypervisor::NAME => HYPERVISOR.show(&[source], None::<f64>),
        libvirt::instances::NAME => INSTANCES.show_all(source, &[]),
        hosts::NAME => HOSTS.show_all(source, &[]),
        _ => {}
    }
}

fn update_storage(source: &str, samples: &[Sample]) {
    let is_reachable = first_volume(samples, meters::STORAGE_CONNECTIVITY);
    STORAGE.show(&[source], is_reachable);
    GATEWAY_STATUS.show_all(source, &volumes_by_gateway(samples, meters::GATEWAY_STATUS));
    GATEWAY_LOSS.show_all(
        source,
        &volumes_by_gateway(samples, meters::GATEWAY_LOSS_RATIO),
    );

    // The meter is in microseconds, and the gauge in seconds.
    let mut rtts = volumes_by_gateway(samples, meters::GATEWAY_RTT);
    for (_gateway, rtt) in &mut rtts {
        *rtt /= 1e6;
    }
    GATEWAY_RTT.show_all(source, &rtts);
}

/// Returns the gateway name and the value of each sample of `meter`.
fn volumes_by_gateway(samples: &[Sample], meter: Meter) -> Vec<(&str, f64)> {
    let mut volumes = Vec::new();
    for sample in samples_of(samples, meter) {
        if let Some(gateway) = sample.metadata.get("gateway").and_then(Value::as_str) {
            volumes.push((gateway, sample.volume.as_f64()));
        }
    }
    volumes
}

/// Counts the instances in each state. Returns nothing unless the round is complete.
fn instances_by_state(samples: &[Sample]) -> Vec<(&'static str, f64)> {
    // Only a complete round has an `instance.round` sample.
    if first_volume(samples, meters::INSTANCE_ROUND).is_none() {
        return Vec::new();
    }
    let count = |state: &str| {
        let has_state = |code| instance_state_name(code) == Some(state);
        samples_of(samples, meters::INSTANCE_STATE)
            .filter(|sample| matches!(sample.volume, Volume::Int(code) if has_state(code)))
            .count() as f64
    };
    INSTANCE_STATES
        .iter()
        .map(|state| (*state, count(state)))
        .collect()
}

/// Counts the externally probed hosts that answer, and those that are silent.
fn hosts_by_state(samples: &[Sample]) -> Vec<(&'static str, f64)> {
    let count = |volume| {
        samples_of(samples, meters::HOST_CONNECTIVITY)
            .filter(|sample| sample.volume == Volume::Int(volume))
            .count() as f64
    };
    vec![("answering", count(1)), ("silent", count(0))]
}

fn samples_of(samples: &[Sample], meter: Meter) -> impl Iterator<Item = &Sample> {
    samples.iter().filter(move |sample| sample.meter == meter)
}

fn first_volume(samples: &[Sample], meter: Meter) -> Option<f64> {
    let sample = samples_of(samples, meter).next()?;
    Some(sample.volume.as_f64())
}

#[cfg(test)]
mod tests {
    use ha_model::{Metadata, UtcTime};
    use ha_support::clock;
    use ha_support::metrics;

    use super::*;

    fn sample(meter: Meter, volume: Volume, gateway: Option<&str>) -> Sample {
        let gateway = gateway.map(|name| ("gateway".to_owned(), Value::from(name)));
        let metadata: Metadata = gateway.into_iter().collect();
        Sample::new(
            meter,
            volume,
            "n".to_owned(),
            UtcTime::from_unix_micros(0),
            metadata,
        )
    }

    /// Applies the rounds in order and returns the metric lines, without `TYPE` and `HELP` lines.
    fn after(rounds: &[(&str, Vec<Sample>)]) -> Vec<String> {
        for (pollster, samples) in rounds {
            update("s", pollster, samples);
        }
        let text = metrics::render(&[METRICS], clock::now(), || {});
        for (pollster, _) in rounds {
            remove("s", pollster);
        }
        assert_eq!(metrics::render(&[METRICS], clock::now(), || {}), "");
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines
            .map(|line| line.replace("ceilometer_ha_", ""))
            .collect()
    }

    fn gateway(name: &str, rtt: Option<i64>) -> Vec<Sample> {
        let loss = if rtt.is_some() { 0.0 } else { 1.0 };
        let status = i64::from(rtt.is_none());
        let mut samples = vec![
            sample(meters::GATEWAY_STATUS, Volume::Int(status), Some(name)),
            sample(meters::GATEWAY_LOSS_RATIO, Volume::ratio(loss), Some(name)),
        ];
        samples.extend(rtt.map(|rtt| sample(meters::GATEWAY_RTT, Volume::Int(rtt), Some(name))));
        samples
    }

    #[test]
    fn gateway_gauges_show_the_latest_reading_or_are_absent() {
        let storage = "storage_connectivity";
        let verdict = |volume| sample(meters::STORAGE_CONNECTIVITY, Volume::Int(volume), None);
        let healthy = [
            vec![verdict(1)],
            gateway("a", Some(1500)),
            gateway("b", Some(2)),
        ]
        .concat();
        assert_eq!(
            after(&[
                (storage, healthy.clone()),
                (storage, [vec![verdict(0)], gateway("a", None)].concat())
            ]),
            [
                "gateway_loss_ratio{gateway=\"a\",source=\"s\"} 1",
                "gateway_status{gateway=\"a\",source=\"s\"} 1",
                "storage_reachable{source=\"s\"} 0",
            ],
            "a is silent, and b has no reading"
        );
        assert!(after(&[(storage, healthy.clone()), (storage, vec![])]).is_empty());
        assert!(
            after(&[(storage, healthy)])
                .contains(&"gateway_rtt_seconds{gateway=\"a\",source=\"s\"} 0.0015".to_owned())
        );
    }

    #[test]
    fn instances_are_counted_by_state_only_in_complete_rounds() {
        let state = |code| sample(meters::INSTANCE_STATE, Volume::Int(code), None);
        let round = vec![
            state(1),
            state(1),
            state(5),
            sample(meters::INSTANCE_ROUND, Volume::Int(3), None),
        ];
        let lines = after(&[("instances", round.clone())]);
        assert_eq!(lines.len(), INSTANCE_STATES.len());
        assert!(lines.contains(&"instances{source=\"s\",state=\"running\"} 2".to_owned()));
        assert!(lines.contains(&"instances{source=\"s\",state=\"paused\"} 0".to_owned()));
        assert!(after(&[("instances", round), ("instances", vec![])]).is_empty());
    }

    #[test]
    fn libvirt_and_host_gauges_distinguish_unknown_from_zero() {
        let libvirt = |volume| {
            vec![sample(
                meters::HYPERVISOR_CONNECTIVITY,
                Volume::Int(volume),
                None,
            )]
        };
        let failed = || vec![sample(meters::POLLSTER_FAILED, Volume::Int(13), None)];
        let line = ["hypervisor_reachable{source=\"s\"} 0".to_owned()];
        assert_eq!(
            after(&[("hypervisor", libvirt(0)), ("hypervisor", vec![])]),
            line,
            "a request is still pending"
        );
        assert!(after(&[("hypervisor", libvirt(1)), ("hypervisor", failed())]).is_empty());
        let host = |volume| sample(meters::HOST_CONNECTIVITY, Volume::Int(volume), None);
        assert_eq!(
            after(&[("host.connectivity", vec![host(1), host(1), host(0)])]),
            [
                "hosts{source=\"s\",state=\"answering\"} 2",
                "hosts{source=\"s\",state=\"silent\"} 1"
            ]
        );
    }
}
