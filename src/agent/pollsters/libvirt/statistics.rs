//! Polls Ceilometer's instance statistics over a dedicated libvirt connection.
//!
//! These calls contact each guest's QEMU and block if it is frozen, so guests are queried one at a time. A query times
//! out after [`GUEST_TIMEOUT_MAX`] or half of `libvirt_timeout`, whichever is shorter. Its thread is then abandoned,
//! and the guest is skipped until it responds.
//!
//! Each blocked call also occupies one of libvirtd's twenty workers, so polling pauses while [`THREADS_MAX`] guests are
//! hung.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_model::{FailReason, Sample};
use ha_support::clock;
use uuid::Uuid;

use super::super::{Context, Pollster, failed};
use super::link::{LibvirtLink, Pending, THREADS_MAX};
use super::report::{Counters, DomainState};
use super::sys::LibvirtConnection;
use super::{conversion, read_definition};

/// The pollster's name, also used in `pollster.failed`. For a failure of a single guest, the guest's UUID is appended.
pub const NAME: &str = "instance.statistics";

/// Timeout for one guest's QEMU, which normally responds within milliseconds.
const GUEST_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// Maximum fraction of `libvirt_timeout` that the query of one guest may take. This limit expires before libvirtd
/// itself would count as unresponsive, which would delay the queries of all guests.
const GUEST_TIMEOUT_FRACTION: f64 = 0.5;
/// The domain states that have a QEMU process: running, blocked, paused, shutting down, suspended by power management.
const STATES_WITH_QEMU: [i64; 5] = [1, 2, 3, 4, 7];

/// A guest's XML and statistics; `None` if the guest no longer exists.
type GuestAnswer = Option<(String, Counters)>;

/// Polls the statistics of every running guest.
pub struct Statistics {
    host: String,
    link: LibvirtLink,
    guest_timeout: Duration,
    /// The request that timed out for each guest that has not responded since.
    hung_guests: BTreeMap<Uuid, Pending<GuestAnswer>>,
}

impl Statistics {
    /// Creates a pollster for the libvirt at `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        Statistics {
            host: context.settings.host.clone(),
            link: LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory),
            guest_timeout: GUEST_TIMEOUT_MAX
                .min(settings.libvirt_timeout.mul_f64(GUEST_TIMEOUT_FRACTION)),
            hung_guests: BTreeMap::new(),
        }
    }

    /// Queries the statistics of one guest.
    fn query_guest(&mut self, guest: &DomainState) -> Result<Vec<Sample>, FailReason> {
        let uuid = guest.uuid;
        if self.hung_guests.contains_key(&uuid) {
            return Err(FailReason::InstanceSilent);
        }
        let pending = self.link.begin(move |connection| {
            let xml = connection.xml_of(uuid)?;
            let counters = connection.statistics_of(uuid)?;
            Ok(xml.zip(counters))
        })?;
        let answer = self
            .link
            .finish(&pending, clock::now() + self.guest_timeout);
        let Some(answer) = answer else {
            self.give_up_on_guest(uuid, pending)?;
            return Err(FailReason::InstanceSilent);
        };
        match answer? {
            Some((xml, counters)) => Ok(self.samples(guest, &xml, &counters)),
            None => Ok(Vec::new()),
        }
    }

    /// Records a guest whose query has timed out as hung, and reconnects. Fails if libvirtd does not respond either.
    fn give_up_on_guest(
        &mut self,
        uuid: Uuid,
        pending: Pending<GuestAnswer>,
    ) -> Result<(), FailReason> {
        self.link.abandon();
        // Keep the request, whose late response shows when the guest has recovered.
        self.hung_guests.insert(uuid, pending);
        if self.has_too_many_hung_guests() {
            // The poll stops here, so no connection is needed.
            return Ok(());
        }
        // Reconnect now, so that the time to connect does not count against the next guest's timeout.
        self.link.ask(LibvirtConnection::ping)
    }

    fn samples(&self, guest: &DomainState, xml: &str, counters: &Counters) -> Vec<Sample> {
        let Some(domain) = read_definition(guest.uuid, xml) else {
            return Vec::new();
        };
        let metadata = domain.instance_metadata(&self.host, guest.state);
        conversion::samples(&domain, counters, &metadata, clock::utc())
    }

    /// Whether the number of hung guests has reached the thread limit.
    fn has_too_many_hung_guests(&self) -> bool {
        self.hung_guests.len() >= THREADS_MAX
    }

    fn failure_sample(&self, name: &str, reason: FailReason) -> Sample {
        failed(&self.host, name, reason, clock::utc())
    }
}

impl Pollster for Statistics {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        // A guest whose late response has arrived can be queried again.
        self.hung_guests.retain(|_, pending| pending.is_open());
        if self.has_too_many_hung_guests() {
            return vec![self.failure_sample(NAME, FailReason::InstanceSilent)];
        }
        let guests = match self.link.ask(LibvirtConnection::states) {
            Ok(guests) => guests,
            Err(reason) => return vec![self.failure_sample(NAME, reason)],
        };
        let mut samples = Vec::new();
        for guest in guests
            .iter()
            .filter(|guest| STATES_WITH_QEMU.contains(&guest.state))
        {
            match self.query_guest(guest) {
                Ok(guest_samples) => samples.extend(guest_samples),
                // Only this guest is hung or returned an error, so go on with the others.
                Err(reason @ (FailReason::InstanceSilent | FailReason::HypervisorError)) => {
                    samples.push(self.failure_sample(&format!("{NAME}/{}", guest.uuid), reason));
                }
                // The failure is not specific to this guest, so the remaining queries would fail too.
                Err(reason) => {
                    samples.push(self.failure_sample(NAME, reason));
                    break;
                }
            }
            if self.has_too_many_hung_guests() {
                samples.push(self.failure_sample(NAME, FailReason::InstanceSilent));
                break;
            }
        }
        samples
    }

    fn record(&mut self, labels: [&str; 2]) {
        self.link.record(labels);
    }
}
