//! Tracks the node's instances and decides which samples to emit.
//!
//! Pure: no I/O and no clock.
//!
//! `instance.state` is emitted in every complete round and on every event. `instance` and `power.state` carry much
//! metadata, so they are emitted on change and at least every ten minutes. A complete round ends with `instance.round`,
//! the number of preceding `instance.state` samples, which lets a consumer verify that it has them all.
//!
//! Methods that take both `now` and `at` use `now` for intervals and `at` as the samples' timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ha_model::{Metadata, Meter, Sample, UtcTime, Value, Volume, metadata, meters};
use uuid::Uuid;

use super::disks::{DiskReport, HostStorage, NfsMount};
use super::domain::{Domain, Nova};
use super::report::{DomainEvent, DomainState};
use super::safeguards::Autostart;
use super::state::{self, lifecycle, reason_name};

/// Interval at which unchanged `instance` and `power.state` samples are repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which a domain definition is re-read without a change event, because events can be lost.
const REREAD_INTERVAL: Duration = Duration::from_secs(600);

/// Time for which a guest is still reported as having I/O errors after its latest error. This covers two polls at the
/// default interval.
const IO_ERROR_SECONDS: f64 = 60.0;

/// The instances of one node.
pub struct Inventory {
    host: String,
    interval: Duration,
    instances: BTreeMap<Uuid, Instance>,
    storage: HostStorage,
    /// Nova's path for the instances directory, if that is shared.
    pub(super) instances_path: Option<String>,
    pub(super) nfs_mounts: Vec<NfsMount>,
    pub(super) autostart: Autostart,
    /// Whether nova-compute depends on the mount of a shared instances directory.
    pub(super) requires_mount: bool,
    /// Nova's `report_interval` in seconds, if it is known.
    pub(super) report_interval: Option<NonZeroU32>,
    /// The host name that libvirt reports, if it differs from this machine's. That happens when `libvirt_uri` points to
    /// another node, for example in a copied configuration.
    pub(super) libvirt_host: Option<String>,
}

/// The tracked state of one instance.
#[derive(Debug, Default)]
struct Instance {
    uuid: Uuid,
    /// The libvirt domain name, once an event has supplied it.
    name: Option<String>,
    /// `None` until libvirt has reported the state.
    codes: Option<StateCodes>,
    definition: Option<Domain>,
    /// The backing storage of the disks, once the definition has been read.
    disks: Option<DiskReport>,
    /// Whether `disks` changed since it was last reported.
    has_unreported_disk_change: bool,
    /// Whether the guest has started since [`Inventory::set_disks`] was last called. A guest opens its disks again when
    /// it starts, so they may now be on other storage.
    has_restarted: bool,
    /// Time of the last disk I/O error, cleared when the guest starts, resumes or stops. Nova's guests keep running
    /// after such errors.
    io_error_at: Option<UtcTime>,
    /// Who has asked for the latest shutdown, `guest` or `host`, until the next start. libvirt tells that only in an event.
    shutdown_by: Option<&'static str>,
    is_hung: bool,
    has_autostart_flag: bool,
    /// `None` makes the definition due to be read again.
    definition_requested_at: Option<Instant>,
    /// The time, state and metadata of the last `instance` and `power.state` samples.
    reported: Option<Reported>,
}

/// libvirt's codes for a domain's state, such as "paused", and for the reason, such as "I/O error".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StateCodes {
    state: i64,
    reason: i64,
}

impl StateCodes {
    fn of(domain: &DomainState) -> Self {
        StateCodes {
            state: domain.state,
            reason: domain.reason,
        }
    }
}

/// What was last reported for an instance, and when.
#[derive(Debug)]
struct Reported {
    at: Instant,
    state: i64,
    metadata: Metadata,
}

impl Inventory {
    /// Creates an empty inventory for `host`, which is polled every `interval`.
    pub fn new(host: &str, interval: Duration) -> Self {
        Inventory {
            host: host.to_owned(),
            interval,
            instances: BTreeMap::new(),
            storage: HostStorage::default(),
            instances_path: None,
            nfs_mounts: Vec::new(),
            autostart: Autostart::default(),
            requires_mount: false,
            report_interval: None,
            libvirt_host: None,
        }
    }

    /// Applies the result of a complete round, removing the instances that it does not list.
    pub fn replace(&mut self, states: &[DomainState]) {
        let mut previous = std::mem::take(&mut self.instances);
        for seen in states {
            let uuid = seen.uuid;
            let mut instance = previous.remove(&uuid).unwrap_or(Instance::new(uuid));
            instance.set_codes(StateCodes::of(seen));
            self.instances.insert(uuid, instance);
        }
    }

    /// Returns the samples of the round last passed to [`Self::replace`].
    pub fn round(&mut self, now: Instant, at: UtcTime) -> Vec<Sample> {
        let uuids: Vec<Uuid> = self.instances.keys().copied().collect();
        let mut samples = self.changes(uuids, now, at);
        // The state samples below report every instance's disks.
        for instance in self.instances.values_mut() {
            instance.has_unreported_disk_change = false;
        }
        let states: Vec<Sample> = self
            .instances
            .values()
            .filter_map(|instance| instance.state_sample(&self.host, self.autostart, None, at))
            .collect();
        let count = i64::try_from(states.len()).unwrap_or(i64::MAX);
        samples.extend(states);
        samples.push(self.round_sample(count, at));
        samples
    }

    /// Builds the `instance.round` sample, which also describes the host's storage and safeguards.
    fn round_sample(&self, count: i64, at: UtcTime) -> Sample {
        let mut sample = Sample::of_host(meters::INSTANCE_ROUND, count, &self.host, at);
        let metadata = &mut sample.metadata;
        if !self.storage.stores.is_empty() {
            metadata.insert("nova_storage".to_owned(), string_list(&self.storage.stores));
        }
        if let Some(fsid) = self.storage.ceph_fsid.as_deref() {
            metadata.insert("ceph_fsid".to_owned(), fsid.into());
        }
        if let Some(name) = self.libvirt_host.as_deref() {
            metadata.insert("libvirt_host".to_owned(), name.into());
        }
        if let Some(path) = self.instances_path.as_deref() {
            metadata.insert("instances_path".to_owned(), path.into());
        }
        if !self.nfs_mounts.is_empty() {
            let mounts = self.nfs_mounts.iter().map(NfsMount::value).collect();
            metadata.insert("nfs_mounts".to_owned(), Value::List(mounts));
        }
        if self.autostart.is_prevented() {
            metadata.insert("prevents_autostart".to_owned(), Value::Bool(true));
        }
        if self.requires_mount {
            metadata.insert("requires_mount".to_owned(), Value::Bool(true));
        }
        if let Some(seconds) = self.report_interval {
            let seconds = Value::Int(seconds.get().into());
            metadata.insert("nova_report_interval".to_owned(), seconds);
        }
        sample
    }

    /// Returns up to `count` instances whose definitions are due to be read, and marks them as read.
    pub(crate) fn take_unread(&mut self, now: Instant, count: usize) -> Vec<Uuid> {
        let is_old = |at: Instant| now.saturating_duration_since(at) >= REREAD_INTERVAL;
        let due = self
            .instances
            .values_mut()
            .filter(|instance| instance.definition_requested_at.is_none_or(is_old));
        let mut uuids = Vec::new();
        for instance in due.take(count) {
            instance.definition_requested_at = Some(now);
            uuids.push(instance.uuid);
        }
        uuids
    }

    /// Stores an instance's parsed definition.
    pub fn define(&mut self, uuid: Uuid, definition: Domain) {
        if let Some(instance) = self.instances.get_mut(&uuid) {
            instance.definition = Some(definition);
        }
    }

    /// Makes all definitions due, so that their disks are resolved again.
    pub(super) fn expire_definitions(&mut self) {
        for instance in self.instances.values_mut() {
            instance.definition_requested_at = None;
        }
    }

    /// Records the backing storage of an instance's disks.
    pub(super) fn set_disks(&mut self, uuid: Uuid, disks: DiskReport) {
        let Some(instance) = self.instances.get_mut(&uuid) else {
            return;
        };
        // After a shared file system such as an NFS export is unmounted, the disks' paths lead to the local directory
        // under the mount point, and the disks seem to be local. They are still on the share, and a running guest even
        // keeps using them, so the previous report is kept until the guest restarts.
        let previous_disks = instance.disks.as_ref();
        let is_unmounted = previous_disks.is_some_and(DiskReport::is_in_shared_directory)
            && !disks.is_in_shared_directory();
        let has_restarted = std::mem::take(&mut instance.has_restarted);
        if is_unmounted && !has_restarted {
            return;
        }

        if instance.disks.as_ref() != Some(&disks) {
            instance.has_unreported_disk_change = true;
            instance.disks = Some(disks);
        }
    }

    /// Returns the directories in which Nova created files as the instances' disks.
    pub(super) fn directories(&self) -> BTreeSet<PathBuf> {
        let reports = self.instances.values().flat_map(|instance| &instance.disks);
        let directories = reports.flat_map(|report| &report.directories);
        directories.cloned().collect()
    }

    /// Returns the storage locations, such as `rbd:vms`, of the disks that Nova created and that are not files. For
    /// disks that are files, see [`Self::directories`].
    pub(super) fn non_file_stores(&self) -> impl Iterator<Item = &String> {
        let reports = self.instances.values().flat_map(|instance| &instance.disks);
        reports.flat_map(|report| &report.non_file_storage)
    }

    /// Returns the backing storage of all the instances' disks.
    pub(super) fn backing_storage(&self) -> BTreeSet<&String> {
        let reports = self.instances.values().flat_map(|instance| &instance.disks);
        reports.flat_map(|report| &report.disks).collect()
    }

    pub(super) fn contains(&self, uuid: &str) -> bool {
        Uuid::try_parse(uuid).is_ok_and(|uuid| self.instances.contains_key(&uuid))
    }

    pub(super) fn set_storage(&mut self, storage: HostStorage) {
        self.storage = storage;
    }

    pub(super) fn set_hung(&mut self, hung: &BTreeSet<Uuid>) {
        for (uuid, instance) in &mut self.instances {
            instance.is_hung = hung.contains(uuid);
        }
    }

    pub(super) fn set_autostart(&mut self, uuid: Uuid, autostart: bool) {
        if let Some(instance) = self.instances.get_mut(&uuid) {
            instance.has_autostart_flag = autostart;
        }
    }

    /// Applies a domain event. Returns an `instance.state` sample if the instance's state is known.
    pub(crate) fn happened(
        &mut self,
        uuid: Uuid,
        name: &str,
        event: DomainEvent,
        at: UtcTime,
    ) -> Option<Sample> {
        let instance = self.instances.entry(uuid).or_insert(Instance::new(uuid));
        instance.name = Some(name.to_owned());
        let (event_name, detail) = match event {
            DomainEvent::Lifecycle(event, detail) => {
                let (event_name, detail, new_codes) = lifecycle(event, detail);
                instance.apply_lifecycle_event(event_name, new_codes);
                (event_name, detail)
            }
            DomainEvent::Named(event_name, detail) => (event_name, detail),
            DomainEvent::MetadataChanged => {
                // The event does not say what changed, so there is nothing to report until the definition is re-read.
                instance.definition_requested_at = None;
                return None;
            }
        };
        match event_name {
            "io_error" => instance.io_error_at = Some(at),
            // libvirt ends the QEMU of a guest that has shut down with a signal, so only the first request counts.
            "shutdown" if matches!(detail, "guest" | "host") => {
                instance.shutdown_by.get_or_insert(detail);
            }
            "started" | "resumed" | "stopped" => instance.io_error_at = None,
            _ => {}
        }
        instance.state_sample(&self.host, self.autostart, Some((event_name, detail)), at)
    }

    /// Applies the state that libvirt reported for an instance after an event. Returns a sample if the state or the
    /// disks differ from those last reported.
    pub fn verify(&mut self, seen: &DomainState, at: UtcTime) -> Option<Sample> {
        let uuid = seen.uuid;
        let instance = self.instances.entry(uuid).or_insert(Instance::new(uuid));
        let codes = StateCodes::of(seen);
        let has_changed = instance.has_unreported_disk_change || instance.codes != Some(codes);
        instance.has_unreported_disk_change = false;
        instance.set_codes(codes);
        if !has_changed {
            return None;
        }
        instance.state_sample(&self.host, self.autostart, None, at)
    }

    /// Returns `instance` and `power.state` samples for the instances that have changed or are due for a repeat.
    pub fn changes(
        &mut self,
        uuids: impl IntoIterator<Item = Uuid>,
        now: Instant,
        at: UtcTime,
    ) -> Vec<Sample> {
        let repeat_after = self.repeat_after();
        let mut samples = Vec::new();
        for uuid in uuids {
            let Some(instance) = self.instances.get_mut(&uuid) else {
                continue;
            };
            let Some(StateCodes { state, .. }) = instance.codes else {
                continue;
            };
            let metadata = instance.metadata(&self.host, state);
            let is_up_to_date = instance.reported.as_ref().is_some_and(|reported| {
                let is_old = now.saturating_duration_since(reported.at) > repeat_after;
                !is_old && reported.state == state && reported.metadata == metadata
            });
            if !is_up_to_date {
                samples.extend([
                    instance.sample(meters::INSTANCE, 1, metadata.clone(), at),
                    instance.sample(meters::POWER_STATE, state, metadata.clone(), at),
                ]);
                instance.reported = Some(Reported {
                    at: now,
                    state,
                    metadata,
                });
            }
        }
        samples
    }

    /// Returns the age at which an unchanged sample is repeated. That is one polling interval before
    /// [`REPEAT_INTERVAL`] ends, because the next round would be too late: 570 s with polls every 30 s.
    fn repeat_after(&self) -> Duration {
        // Without this floor, a very long polling interval would make every event repeat the sample.
        let floor = REPEAT_INTERVAL / 2;
        REPEAT_INTERVAL.saturating_sub(self.interval).max(floor)
    }
}

impl Instance {
    fn new(uuid: Uuid) -> Self {
        Instance {
            uuid,
            ..Instance::default()
        }
    }

    /// `new_codes` are the state and reason after the event, if it changes them.
    fn apply_lifecycle_event(&mut self, event_name: &str, new_codes: Option<(i64, i64)>) {
        match event_name {
            "defined" => self.definition_requested_at = None,
            "started" => {
                // A start changes the definition too: pending changes are applied, and volumes are attached.
                self.definition_requested_at = None;
                self.has_restarted = true;
            }
            _ => {}
        }
        if let Some((state, reason)) = new_codes {
            self.set_codes(StateCodes { state, reason });
        }
    }

    fn set_codes(&mut self, codes: StateCodes) {
        if codes.state == state::RUNNING {
            self.shutdown_by = None;
        } else {
            self.is_hung = false;
        }
        self.codes = Some(codes);
    }

    fn metadata(&self, host: &str, state: i64) -> Metadata {
        match &self.definition {
            Some(definition) => definition.instance_metadata(host, state),
            None => metadata([
                ("instance_id", self.uuid.to_string().into()),
                ("name", self.name().into()),
                ("instance_host", host.into()),
            ]),
        }
    }

    /// Builds the `instance.state` sample, with the triggering event and its detail if any; `None` if the state is
    /// unknown.
    fn state_sample(
        &self,
        host: &str,
        autostart: Autostart,
        event: Option<(&str, &str)>,
        at: UtcTime,
    ) -> Option<Sample> {
        let StateCodes { state, reason } = self.codes?;
        let nova = self.nova();
        let display_name = nova.and_then(|nova| nova.display_name.clone());
        let (event, detail) = event.unwrap_or_default();
        let name = display_name.unwrap_or_else(|| self.name());
        let mut metadata = metadata([
            ("node", host.into()),
            ("host", host.into()),
            ("name", name.into()),
            ("reason", reason_name(state, reason).into()),
        ]);
        let project = nova.map_or("", |nova| &nova.project_id);
        let shutdown_by = self.shutdown_by.unwrap_or_default();
        for (key, text) in [
            ("project", project),
            ("event", event),
            ("detail", detail),
            ("shutdown_by", shutdown_by),
        ] {
            if !text.is_empty() {
                metadata.insert(key.to_owned(), text.into());
            }
        }
        self.add_disks(&mut metadata);
        self.add_flags(&mut metadata, autostart, at);
        Some(self.sample(meters::INSTANCE_STATE, state, metadata, at))
    }

    /// Adds what is known of the instance's disks to the metadata of `instance.state`.
    fn add_disks(&self, metadata: &mut Metadata) {
        if let Some(report) = &self.disks {
            metadata.insert("disks".to_owned(), string_list(&report.disks));
            metadata.insert("nova_storage".to_owned(), string_list(&report.nova_storage));
            if !report.rbd_monitors.is_empty() {
                metadata.insert("rbd_monitors".to_owned(), string_list(&report.rbd_monitors));
            }
            if !report.rbd_fsids.is_empty() {
                metadata.insert("rbd_fsids".to_owned(), string_list(&report.rbd_fsids));
                let monitors = string_list(&report.rbd_configured_monitors);
                metadata.insert("rbd_configured_monitors".to_owned(), monitors);
            }
        }
        if let Some(domain) = &self.definition
            && let Ok(count) = i64::try_from(domain.volumes)
            && count > 0
        {
            metadata.insert("volumes".to_owned(), Value::Int(count.into()));
        }
    }

    /// Adds the flags that are set to the metadata of `instance.state`. The others are omitted.
    fn add_flags(&self, metadata: &mut Metadata, autostart: Autostart, at: UtcTime) {
        let mut add_flag = |key: &str, is_set: bool| {
            if is_set {
                metadata.insert(key.to_owned(), Value::Bool(true));
            }
        };
        add_flag(
            "autostart",
            autostart.starts(&self.name(), self.has_autostart_flag),
        );
        if let Some(domain) = &self.definition {
            add_flag("encrypted", domain.has_encrypted_volume);
            add_flag("tpm", domain.has_tpm);
            add_flag("nvram", domain.has_nvram);
            add_flag("share", domain.has_share);
        }
        add_flag("hung", self.is_hung);
        // The difference is negative if the wall clock has been set back since the error.
        let is_recent = |error_at| at.seconds_since(error_at).abs() < IO_ERROR_SECONDS;
        add_flag("io_errors", self.io_error_at.is_some_and(is_recent));
    }

    fn sample(&self, meter: Meter, volume: i64, metadata: Metadata, at: UtcTime) -> Sample {
        let nova = self.nova();
        Sample {
            user_id: nova.map(|nova| nova.user_id.clone()),
            project_id: nova.map(|nova| nova.project_id.clone()),
            ..Sample::new(meter, Volume::Int(volume), self.uuid, at, metadata)
        }
    }

    fn nova(&self) -> Option<&Nova> {
        self.definition.as_ref()?.nova.as_ref()
    }

    /// Returns the libvirt domain name, or the UUID while the name is unknown.
    fn name(&self) -> String {
        let defined = self.definition.as_ref().map(|definition| &definition.name);
        let name = defined.or(self.name.as_ref());
        name.map_or_else(|| self.uuid.to_string(), String::clone)
    }
}

fn string_list(entries: &[String]) -> Value {
    Value::List(entries.iter().map(|text| text.as_str().into()).collect())
}

#[cfg(test)]
mod tests {
    use ha_support::clock;
    use proptest::prelude::*;
    use virt_sys as sys;

    use super::super::state::{io_error_reason, watchdog_action};
    use super::*;

    const A: Uuid = Uuid::from_bytes([0xa; 16]);
    const B: Uuid = Uuid::from_bytes([0xb; 16]);
    const A_TEXT: &str = "0a0a0a0a-0a0a-0a0a-0a0a-0a0a0a0a0a0a";
    const B_TEXT: &str = "0b0b0b0b-0b0b-0b0b-0b0b-0b0b0b0b0b0b";
    const REBOOT: DomainEvent = DomainEvent::Named("reboot", "");
    const RUNNING: Status = Status {
        state: 1,
        reason: 1,
    };
    const SHUTOFF: Status = Status {
        state: 5,
        reason: 1,
    };
    const HALF_A_MINUTE: Duration = Duration::from_secs(30);

    fn inventory() -> Inventory {
        Inventory::new("node-1", HALF_A_MINUTE)
    }

    #[derive(Clone, Copy)]
    struct Status {
        state: i64,
        reason: i64,
    }

    fn seen(uuid: Uuid, status: Status) -> DomainState {
        let Status { state, reason } = status;
        DomainState {
            uuid,
            state,
            reason,
        }
    }

    fn watchdog(action: i32) -> DomainEvent {
        DomainEvent::Named("watchdog", watchdog_action(action))
    }

    fn io_error(reason: &str) -> DomainEvent {
        DomainEvent::Named("io_error", io_error_reason(reason))
    }

    fn at() -> UtcTime {
        UtcTime::from_unix_micros(0)
    }

    fn lifecycle_of(event: u32, detail: u32) -> DomainEvent {
        DomainEvent::Lifecycle(event.try_into().unwrap(), detail.try_into().unwrap())
    }

    fn text<'a>(sample: &'a Sample, key: &str) -> &'a str {
        sample
            .metadata
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or("")
    }

    /// Meter and resource of each sample, in order.
    fn reported(samples: &[Sample]) -> Vec<(&str, &str)> {
        samples
            .iter()
            .map(|sample| (&*sample.meter.name, sample.resource_id.as_str()))
            .collect()
    }

    #[test]
    fn autostart_is_reported_only_for_a_flag_that_the_boot_keeps() {
        let mut inventory = inventory();
        inventory.replace(&[seen(A, RUNNING), seen(B, RUNNING)]);
        inventory.set_autostart(A, true);
        inventory.set_autostart(B, true);
        inventory.autostart.are_flags_removed = true;
        let mut starts = |uuid, name| {
            let sample = inventory.happened(uuid, name, REBOOT, at()).unwrap();
            sample.metadata.contains_key("autostart")
        };
        assert!(!starts(A, "instance-0000002a"));
        assert!(starts(B, "vm-42"));
    }

    #[test]
    fn round_ends_with_the_count_of_its_state_samples() {
        let mut inventory = inventory();
        let now = clock::now();
        inventory.replace(&[seen(A, RUNNING), seen(B, SHUTOFF)]);
        let samples = inventory.round(now, at());
        let expected = [
            ("instance", A_TEXT),
            ("power.state", A_TEXT),
            ("instance", B_TEXT),
            ("power.state", B_TEXT),
            ("instance.state", A_TEXT),
            ("instance.state", B_TEXT),
            ("instance.round", "node-1"),
        ];
        assert_eq!(reported(&samples), expected);
        let volumes: Vec<f64> = samples[4..]
            .iter()
            .map(|sample| sample.volume.as_f64())
            .collect();
        assert_eq!(volumes, [1.0, 5.0, 2.0]);
        assert_eq!(text(&samples[4], "reason"), "booted");
        assert_eq!(text(&samples[5], "reason"), "shutdown");

        inventory.replace(&[seen(B, SHUTOFF)]);
        let samples = inventory.round(now + HALF_A_MINUTE, at());
        let expected = [("instance.state", B_TEXT), ("instance.round", "node-1")];
        assert_eq!(
            reported(&samples),
            expected,
            "A is gone, and B is unchanged"
        );

        inventory.replace(&[]);
        let samples = inventory.round(now + HALF_A_MINUTE * 2, at());
        assert_eq!(reported(&samples), [("instance.round", "node-1")]);
        assert_eq!(
            samples[0].volume,
            Volume::Int(0),
            "none, and that is certain"
        );
    }

    #[test]
    fn instance_and_power_state_are_emitted_on_change_and_every_ten_minutes() {
        let mut inventory = inventory();
        let start = clock::now();
        let mut reported_at = Vec::new();
        for round in 0..200 {
            let now = start + HALF_A_MINUTE * round;
            let state = if round < 150 { RUNNING } else { SHUTOFF };
            inventory.replace(&[seen(A, state)]);
            let samples = inventory.round(now, at());
            let reported = |meter: Meter| samples.iter().any(|sample| sample.meter == meter);
            assert_eq!(reported(meters::INSTANCE), reported(meters::POWER_STATE));
            assert!(reported(meters::INSTANCE_STATE));
            if reported(meters::INSTANCE) {
                reported_at.push(now - start);
            }
        }
        assert!(reported_at.contains(&(HALF_A_MINUTE * 150)), "the change");
        assert!(
            reported_at
                .windows(2)
                .all(|two| two[1] - two[0] <= REPEAT_INTERVAL)
        );
        let few = 200 * 30 / 600 + 2;
        assert!(
            reported_at.len() <= few,
            "reported {} times",
            reported_at.len()
        );
    }

    #[test]
    fn long_intervals_repeat_samples_in_rounds_but_not_on_events() {
        let mut inventory = inventory();
        let start = clock::now();
        inventory.interval = Duration::from_secs(3600);
        for round in 0..3 {
            let now = start + inventory.interval * round;
            inventory.replace(&[seen(A, RUNNING)]);
            let samples = inventory.round(now, at());
            assert!(
                reported(&samples).contains(&("instance", A_TEXT)),
                "{round}"
            );
            let soon = now + HALF_A_MINUTE;
            assert!(inventory.changes([A], soon, at()).is_empty());
        }
    }

    #[test]
    fn events_are_reported_with_state_reason_and_detail() {
        let on = |event: u32, detail: u32| lifecycle_of(event, detail);
        for (what, volume, reason, event, detail) in [
            (
                on(
                    sys::VIR_DOMAIN_EVENT_STOPPED,
                    sys::VIR_DOMAIN_EVENT_STOPPED_FAILED,
                ),
                5,
                "failed",
                "stopped",
                "failed",
            ),
            (
                on(
                    sys::VIR_DOMAIN_EVENT_STOPPED,
                    sys::VIR_DOMAIN_EVENT_STOPPED_MIGRATED,
                ),
                5,
                "migrated",
                "stopped",
                "migrated",
            ),
            (
                on(
                    sys::VIR_DOMAIN_EVENT_SUSPENDED,
                    sys::VIR_DOMAIN_EVENT_SUSPENDED_IOERROR,
                ),
                3,
                "ioerror",
                "suspended",
                "ioerror",
            ),
            (
                on(
                    sys::VIR_DOMAIN_EVENT_SUSPENDED,
                    sys::VIR_DOMAIN_EVENT_SUSPENDED_WATCHDOG,
                ),
                3,
                "watchdog",
                "suspended",
                "watchdog",
            ),
            (
                on(
                    sys::VIR_DOMAIN_EVENT_CRASHED,
                    sys::VIR_DOMAIN_EVENT_CRASHED_PANICKED,
                ),
                6,
                "panicked",
                "crashed",
                "panicked",
            ),
            (REBOOT, 1, "booted", "reboot", ""),
            (watchdog(2), 1, "booted", "watchdog", "reset"),
            (watchdog(77), 1, "booted", "watchdog", "unknown"),
            (io_error("enospc"), 1, "booted", "io_error", "enospc"),
            (io_error("\u{1b}[2J moon"), 1, "booted", "io_error", "other"),
            (
                DomainEvent::Named("control_error", ""),
                1,
                "booted",
                "control_error",
                "",
            ),
            (on(77, 77), 1, "booted", "unknown", "unknown"),
        ] {
            let mut inventory = inventory();
            inventory.replace(&[seen(A, RUNNING)]);
            let sample = inventory.happened(A, "instance-a", what, at()).unwrap();
            assert_eq!(sample.meter, meters::INSTANCE_STATE);
            assert_eq!(sample.volume, Volume::Int(volume), "{what:?}");
            let names = ["reason", "event", "detail"].map(|key| text(&sample, key));
            assert_eq!(names, [reason, event, detail], "{what:?}");
        }
    }

    #[test]
    fn a_running_instance_reports_io_errors_for_a_minute_or_until_it_restarts() {
        let mut inventory = inventory();
        inventory.replace(&[seen(A, RUNNING)]);
        let started = lifecycle_of(sys::VIR_DOMAIN_EVENT_STARTED, 0);
        let steps = [
            (0, REBOOT, false),
            (1, io_error(""), true),
            (60, REBOOT, true),
            (61, REBOOT, false),
            (62, io_error(""), true),
            (63, started, false),
        ];
        for (second, event, expected) in steps {
            let at = UtcTime::from_unix_micros(second * 1_000_000);
            let sample = inventory.happened(A, "instance-a", event, at).unwrap();
            assert_eq!(
                sample.metadata.contains_key("io_errors"),
                expected,
                "{second}"
            );
        }
    }

    #[test]
    fn event_for_an_unknown_instance_waits_for_a_state_query() {
        let mut inventory = inventory();
        assert_eq!(inventory.happened(A, "instance-a", REBOOT, at()), None);
        let sample = inventory.verify(&seen(A, RUNNING), at()).unwrap();
        assert_eq!(sample.volume, Volume::Int(1));
        assert_eq!(inventory.verify(&seen(A, RUNNING), at()), None, "unchanged");
    }

    #[test]
    fn the_first_request_for_a_shutdown_is_reported_until_the_next_start() {
        let event = |event: u32, detail: u32| {
            DomainEvent::Lifecycle(event.try_into().unwrap(), detail.try_into().unwrap())
        };
        let by_guest = event(
            sys::VIR_DOMAIN_EVENT_SHUTDOWN,
            sys::VIR_DOMAIN_EVENT_SHUTDOWN_GUEST,
        );
        let by_signal = event(
            sys::VIR_DOMAIN_EVENT_SHUTDOWN,
            sys::VIR_DOMAIN_EVENT_SHUTDOWN_HOST,
        );
        let stopped = event(
            sys::VIR_DOMAIN_EVENT_STOPPED,
            sys::VIR_DOMAIN_EVENT_STOPPED_SHUTDOWN,
        );
        let started = event(
            sys::VIR_DOMAIN_EVENT_STARTED,
            sys::VIR_DOMAIN_EVENT_STARTED_BOOTED,
        );
        for (events, expected) in [
            (vec![by_guest, by_signal, stopped], Some("guest")),
            (vec![by_signal, stopped], Some("host")),
            (vec![by_guest, stopped, started, stopped], None),
        ] {
            let mut inventory = Inventory::new("node", HALF_A_MINUTE);
            for event in events {
                inventory.happened(A, "instance-a", event, at());
            }
            let samples = inventory.round(clock::now(), at());
            let state = &samples[samples.len() - 2];
            assert_eq!(
                state.metadata.get("shutdown_by").and_then(Value::as_str),
                expected
            );
        }
    }

    #[test]
    fn definitions_are_reread_on_change_and_periodically() {
        let mut inventory = inventory();
        let now = clock::now();
        inventory.replace(&[seen(A, RUNNING), seen(B, RUNNING)]);
        assert_eq!(inventory.take_unread(now, 1), [A]);
        assert_eq!(inventory.take_unread(now, 9), [B]);
        assert!(inventory.take_unread(now, 9).is_empty());
        inventory.happened(B, "instance-b", DomainEvent::MetadataChanged, at());
        assert_eq!(inventory.take_unread(now, 9), [B]);
        let defined = lifecycle_of(
            sys::VIR_DOMAIN_EVENT_DEFINED,
            sys::VIR_DOMAIN_EVENT_DEFINED_UPDATED,
        );
        inventory.happened(A, "instance-a", defined, at());
        assert_eq!(inventory.take_unread(now, 9), [A]);
        assert_eq!(inventory.take_unread(now + REREAD_INTERVAL, 9), [A, B]);
    }

    #[test]
    fn disks_stay_on_an_unmounted_share_until_the_guest_starts_again() {
        let mut inventory = inventory();
        inventory.replace(&[seen(A, RUNNING)]);
        let started = lifecycle_of(sys::VIR_DOMAIN_EVENT_STARTED, 0);
        let steps = [
            (started, "nfs:filer:/nova", "nfs:filer:/nova"),
            (REBOOT, "unknown:file", "nfs:filer:/nova"),
            (REBOOT, "local:sda", "nfs:filer:/nova"),
            (started, "local:sda", "local:sda"),
        ];
        for (event, resolved, expected) in steps {
            inventory.happened(A, "instance-a", event, at());
            let disks = DiskReport {
                nova_storage: vec![resolved.to_owned()],
                ..DiskReport::default()
            };
            inventory.set_disks(A, disks);
            let reported = inventory.instances[&A].disks.as_ref().unwrap();
            assert_eq!(reported.nova_storage, [expected]);
        }
    }

    /// Records the last reported state of each instance.
    fn note(last: &mut BTreeMap<String, f64>, samples: impl IntoIterator<Item = Sample>) {
        for sample in samples {
            if sample.meter == meters::INSTANCE_STATE {
                last.insert(sample.resource_id.clone(), sample.volume.as_f64());
            }
        }
    }

    proptest! {
        /// For any sequence of events, an instance's last reading matches libvirt's response to the latest query.
        #[test]
        fn last_reading_matches_the_latest_libvirt_query(
            steps in prop::collection::vec((0..2usize, 0..3u8, 0..12i32, 0..9i32, 0..8i64, 0..4i64), 1..60),
        ) {
            let mut inventory = inventory();
            let now = clock::now();
            let mut last = BTreeMap::new();
            let mut queried = BTreeMap::new();
            for (which, kind, event, detail, state, reason) in steps {
                let uuid = [A, B][which];
                let response = seen(uuid, Status { state, reason });
                // Each event is followed by a query for the same instance.
                if kind == 0 {
                    note(&mut last, inventory.happened(uuid, "instance", DomainEvent::Lifecycle(event, detail), at()));
                }
                if kind == 2 {
                    inventory.replace(std::slice::from_ref(&response));
                    queried.clear();
                    note(&mut last, inventory.round(now, at()));
                } else {
                    note(&mut last, inventory.verify(&response, at()));
                }
                #[allow(clippy::cast_precision_loss)]
                queried.insert(uuid.to_string(), state as f64);
                for (uuid, state) in &queried {
                    prop_assert_eq!(last.get(uuid), Some(state));
                }
            }
        }
    }
}
