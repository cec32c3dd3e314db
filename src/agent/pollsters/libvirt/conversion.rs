//! Converts libvirt's domain statistics into Ceilometer's meters.
//!
//! Pure: no I/O and no clock.
//!
//! Names, units, types and formulas follow `ceilometer/compute/virt/libvirt/inspector.py` and
//! `ceilometer/compute/pollsters/`.

use ha_model::MeterType::{Cumulative, Gauge};
use ha_model::{Metadata, Meter, Sample, UtcTime, Value, Volume, metadata as metadata_of};

use super::domain::Domain;
use super::report::Counters;

/// All meters that are derived from domain statistics.
pub const METERS: &[Meter] = &[
    Meter::new("cpu", Cumulative, "ns"),
    Meter::new("vcpus", Gauge, "vcpu"),
    Meter::new("memory", Gauge, "MiB"),
    Meter::new("memory.available", Gauge, "MiB"),
    Meter::new("memory.usage", Gauge, "MiB"),
    Meter::new("memory.resident", Gauge, "MiB"),
    Meter::new("memory.swap.in", Cumulative, "MiB"),
    Meter::new("memory.swap.out", Cumulative, "MiB"),
    Meter::new("disk.device.read.requests", Cumulative, "request"),
    Meter::new("disk.device.read.bytes", Cumulative, "B"),
    Meter::new("disk.device.read.latency", Cumulative, "ns"),
    Meter::new("disk.device.write.requests", Cumulative, "request"),
    Meter::new("disk.device.write.bytes", Cumulative, "B"),
    Meter::new("disk.device.write.latency", Cumulative, "ns"),
    Meter::new("disk.device.capacity", Gauge, "B"),
    Meter::new("disk.device.allocation", Gauge, "B"),
    Meter::new("disk.device.usage", Gauge, "B"),
    Meter::new("disk.root.size", Gauge, "GiB"),
    Meter::new("disk.ephemeral.size", Gauge, "GiB"),
    Meter::new("network.incoming.bytes", Cumulative, "B"),
    Meter::new("network.incoming.packets", Cumulative, "packet"),
    Meter::new("network.incoming.packets.error", Cumulative, "packet"),
    Meter::new("network.incoming.packets.drop", Cumulative, "packet"),
    Meter::new("network.outgoing.bytes", Cumulative, "B"),
    Meter::new("network.outgoing.packets", Cumulative, "packet"),
    Meter::new("network.outgoing.packets.error", Cumulative, "packet"),
    Meter::new("network.outgoing.packets.drop", Cumulative, "packet"),
];

/// Maps disk meters to libvirt's counter names, without the `block.N.` prefix.
const DISK_COUNTERS: &[(&str, &str)] = &[
    ("disk.device.capacity", "capacity"),
    ("disk.device.read.requests", "rd.reqs"),
    ("disk.device.read.bytes", "rd.bytes"),
    ("disk.device.read.latency", "rd.times"),
    ("disk.device.write.requests", "wr.reqs"),
    ("disk.device.write.bytes", "wr.bytes"),
    ("disk.device.write.latency", "wr.times"),
    ("disk.device.allocation", "allocation"),
    ("disk.device.usage", "physical"),
];

/// Maps interface meters to libvirt's counter names, without the `net.N.` prefix.
const INTERFACE_COUNTERS: &[(&str, &str)] = &[
    ("network.incoming.bytes", "rx.bytes"),
    ("network.incoming.packets", "rx.pkts"),
    ("network.incoming.packets.error", "rx.errs"),
    ("network.incoming.packets.drop", "rx.drop"),
    ("network.outgoing.bytes", "tx.bytes"),
    ("network.outgoing.packets", "tx.pkts"),
    ("network.outgoing.packets.error", "tx.errs"),
    ("network.outgoing.packets.drop", "tx.drop"),
];

/// Maximum number of disks, interfaces or vCPUs read per domain. QEMU supports fewer.
const DEVICES_MAX: i64 = 1024;

/// Builds the samples of one domain. `metadata` is the metadata of its `instance` sample.
pub fn samples(
    domain: &Domain,
    counters: &Counters,
    metadata: &Metadata,
    at: UtcTime,
) -> Vec<Sample> {
    let mut builder = SampleBuilder {
        domain,
        counters,
        metadata,
        at,
        samples: Vec::new(),
    };
    builder.add_processors();
    builder.add_memory();
    for disk in &domain.disks {
        let extra_metadata = metadata_of([("disk_name", disk.as_str().into())]);
        let resource = format!("{}-{disk}", domain.uuid);
        builder.add_device("block", disk, DISK_COUNTERS, &resource, &extra_metadata);
    }
    for interface in &domain.interfaces {
        // As in Ceilometer, the name of the interface's network filter (`fref`) is the resource ID, if there is one.
        let default_resource = format!("{}-{}-{}", domain.name, domain.uuid, interface.name);
        let resource = interface.fref.as_ref().unwrap_or(&default_resource);
        builder.add_device(
            "net",
            &interface.name,
            INTERFACE_COUNTERS,
            resource,
            &interface.metadata,
        );
    }
    // Flavor sizes exist only for Nova instances.
    if let Some(nova) = &domain.nova {
        builder.add_integer("disk.root.size", Some(nova.root_disk));
        builder.add_integer("disk.ephemeral.size", Some(nova.ephemeral));
    }
    builder.samples
}

/// Returns the prefix of a device's counters. libvirt numbers the devices of each kind: if `block.2.name` is `vdc`, the
/// counters of that disk start with `block.2`.
fn counter_prefix(counters: &Counters, kind: &str, name: &str) -> Option<String> {
    let count = counters.number(&format!("{kind}.count")).unwrap_or(0);
    (0..count.min(DEVICES_MAX))
        .map(|index| format!("{kind}.{index}"))
        .find(|prefix| counters.text(&format!("{prefix}.name")) == Some(name))
}

/// Builder for the samples of one domain.
struct SampleBuilder<'a> {
    domain: &'a Domain,
    counters: &'a Counters,
    metadata: &'a Metadata,
    at: UtcTime,
    samples: Vec<Sample>,
}

impl SampleBuilder<'_> {
    fn add_processors(&mut self) {
        let vcpus = self.counters.number("vcpu.current");
        let cpu_number = vcpus.map_or(Value::Null, |count| Value::Int(count.into()));
        let extra_metadata = metadata_of([("cpu_number", cpu_number)]);
        let uuid = &self.domain.uuid;
        self.add(
            "cpu",
            self.cpu_time().map(Volume::Int),
            uuid,
            extra_metadata,
        );
        self.add_integer("vcpus", vcpus);
    }

    fn add_memory(&mut self) {
        let number = |name: &str| self.counters.number(name);
        let available = number("balloon.available");
        let free = number("balloon.usable").or(number("balloon.unused"));
        let used = match (available, free) {
            (Some(available), Some(free)) => Some(available.saturating_sub(free)),
            _ => None,
        };
        // The two swap meters are reported together or not at all.
        let (swap_in, swap_out) = match (number("balloon.swap_in"), number("balloon.swap_out")) {
            (Some(swap_in), Some(swap_out)) => (Some(swap_in), Some(swap_out)),
            _ => (None, None),
        };
        let memory = [
            ("memory", number("balloon.current")),
            ("memory.available", available),
            ("memory.usage", used),
            ("memory.resident", number("balloon.rss")),
            ("memory.swap.in", swap_in),
            ("memory.swap.out", swap_out),
        ];
        let uuid = &self.domain.uuid;
        for (meter, kibibytes) in memory {
            #[allow(clippy::cast_precision_loss)] // memory sizes are far below 2^53 KiB
            let mebibytes = kibibytes.map(|kibibytes| Volume::ratio(kibibytes as f64 / 1024.0));
            self.add(meter, mebibytes, uuid, Metadata::new());
        }
    }

    /// CPU time in nanoseconds: the sum of the vCPUs' run and wait times if all report them, otherwise `cpu.time`.
    fn cpu_time(&self) -> Option<i64> {
        let number = |name: &str| self.counters.number(name);
        let maximum = number("vcpu.maximum").unwrap_or(0).min(DEVICES_MAX);
        let mut times = Vec::new();
        for vcpu in 0..maximum {
            if let Some(run) = number(&format!("vcpu.{vcpu}.time"))
                && let Some(wait) = number(&format!("vcpu.{vcpu}.wait"))
            {
                times.push(run.saturating_add(wait));
            }
        }
        let have_all_vcpus_reported = number("vcpu.current") == i64::try_from(times.len()).ok();
        if have_all_vcpus_reported {
            Some(times.into_iter().fold(0, i64::saturating_add))
        } else {
            number("cpu.time")
        }
    }

    /// Adds the counters of the device with this kind and name, if libvirt reports it.
    fn add_device(
        &mut self,
        kind: &str,
        name: &str,
        meters: &[(&str, &str)],
        resource: &str,
        extra_metadata: &Metadata,
    ) {
        let counters = self.counters;
        let Some(prefix) = counter_prefix(counters, kind, name) else {
            return;
        };
        for (meter, counter) in meters {
            let number = |counter: &str| counters.number(&format!("{prefix}.{counter}"));
            let volume = match *counter {
                // libvirt rounds a CD-ROM's capacity down, but not its physical size, so take the larger.
                "capacity" => number("capacity").max(number("physical")),
                counter => number(counter),
            };
            self.add(
                meter,
                volume.map(Volume::Int),
                resource,
                extra_metadata.clone(),
            );
        }
    }

    /// Adds an integer sample for the instance itself, if the value is present.
    fn add_integer(&mut self, meter: &str, number: Option<i64>) {
        let uuid = &self.domain.uuid;
        self.add(meter, number.map(Volume::Int), uuid, Metadata::new());
    }

    /// Adds a sample, if there is a volume.
    fn add(
        &mut self,
        meter: &str,
        volume: Option<Volume>,
        resource: &str,
        extra_metadata: Metadata,
    ) {
        let Some(volume) = volume else {
            return;
        };
        let Some(meter) = METERS.iter().find(|known| known.name == meter) else {
            return;
        };
        let nova = self.domain.nova.as_ref();
        let mut metadata = self.metadata.clone();
        metadata.extend(extra_metadata);
        self.samples.push(Sample {
            user_id: nova.map(|nova| nova.user_id.clone()),
            project_id: nova.map(|nova| nova.project_id.clone()),
            ..Sample::new(meter.clone(), volume, resource, self.at, metadata)
        });
    }
}
