//! Polls Ceilometer's instance statistics over a dedicated libvirt connection.
//!
//! These calls contact each guest's QEMU and block if it is frozen, so guests are queried one at a time. After
//! [`GUEST_LIMIT`], or half of `libvirt_timeout` if less, the thread is abandoned and that guest is skipped until it
//! responds. Each blocked call also occupies one of libvirtd's twenty workers, so polling pauses while [`THREADS_MAX`]
//! guests are hung.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::super::{Context, Pollster, failed};
use super::link::{LibvirtLink, Pending, THREADS_MAX};
use super::report::{Counters, DomainState};
use super::sys::LibvirtConnection;
use super::{conversion, read_definition};
use crate::clock;
use crate::model::{FailReason, Sample};

/// The pollster's name, under which statistics fail; for one guest, its UUID follows.
pub const NAME: &str = "instance.statistics";

/// How long a guest's QEMU may take. It answers within some milliseconds.
const GUEST_LIMIT: Duration = Duration::from_secs(2);
/// The share of libvirt's own timeout that a guest may take at most: who takes longer is left to
/// itself before libvirtd would count as silent, which puts everybody off.
const PATIENCE: f64 = 0.5;
/// The domain states in which there is a QEMU to ask: running, blocked, paused, shutting down,
/// suspended by power management.
const WITH_QEMU: [i64; 5] = [1, 2, 3, 4, 7];

/// What libvirt says about one guest; None if it is gone.
type GuestAnswer = Option<(String, Counters)>;

/// Asks for the statistics of every guest that runs.
pub struct Statistics {
    host: String,
    link: LibvirtLink,
    patience: Duration,
    stuck: BTreeMap<Uuid, Pending<GuestAnswer>>,
}

impl Statistics {
    /// A pollster for the libvirt of `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        Statistics {
            host: context.settings.host.clone(),
            link: LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory),
            patience: GUEST_LIMIT.min(settings.libvirt_timeout.mul_f64(PATIENCE)),
            stuck: BTreeMap::new(),
        }
    }

    /// Asks one guest.
    fn ask(&mut self, guest: &DomainState) -> Result<Vec<Sample>, FailReason> {
        let uuid = guest.uuid;
        if self.stuck.contains_key(&uuid) {
            return Err(FailReason::InstanceSilent);
        }
        let pending = self.link.begin(move |connection| {
            let xml = connection.xml_of(uuid)?;
            Ok(xml.zip(connection.statistics_of(uuid)?))
        })?;
        let answer = self.link.finish(&pending, clock::now() + self.patience);
        if let Some(answer) = answer {
            let read = |(xml, counters): (String, _)| self.samples(guest, &xml, &counters);
            return answer.map(|about| about.map(read).unwrap_or_default());
        }
        self.link.abandon();
        self.stuck.insert(uuid, pending);
        if !self.is_full() {
            // Opens the connection for the next guest, whose time must not begin before that, and says
            // whether it is libvirtd that hangs and no guest.
            self.link.ask(LibvirtConnection::ping)?;
        }
        Err(FailReason::InstanceSilent)
    }

    fn samples(&self, guest: &DomainState, xml: &str, counters: &Counters) -> Vec<Sample> {
        let Some(domain) = read_definition(guest.uuid, xml) else {
            return Vec::new();
        };
        let metadata = domain.instance_metadata(&self.host, guest.state);
        conversion::samples(&domain, counters, &metadata, clock::utc())
    }

    /// Whether as many guests hang as there may be threads.
    fn is_full(&self) -> bool {
        self.stuck.len() >= THREADS_MAX
    }

    fn failure(&self, name: &str, reason: FailReason) -> Sample {
        failed(&self.host, name, reason, clock::utc())
    }
}

impl Pollster for Statistics {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        // Who answered after all, too late to be of use, may be asked again.
        self.stuck.retain(|_, pending| pending.is_open());
        if self.is_full() {
            return vec![self.failure(NAME, FailReason::InstanceSilent)];
        }
        let guests = match self.link.ask(LibvirtConnection::states) {
            Ok(guests) => guests,
            Err(reason) => return vec![self.failure(NAME, reason)],
        };
        let mut samples = Vec::new();
        let running = guests.iter();
        for guest in running.filter(|guest| WITH_QEMU.contains(&guest.state)) {
            match self.ask(guest) {
                Ok(read) => samples.extend(read),
                Err(reason @ (FailReason::InstanceSilent | FailReason::HypervisorError)) => {
                    samples.push(self.failure(&format!("{NAME}/{}", guest.uuid), reason));
                }
                // No guest is to blame, and none of the others would be heard.
                Err(reason) => {
                    samples.push(self.failure(NAME, reason));
                    break;
                }
            }
            if self.is_full() {
                samples.push(self.failure(NAME, FailReason::InstanceSilent));
                break;
            }
        }
        samples
    }

    fn record(&mut self, labels: [&str; 2]) {
        self.link.record(labels);
    }
}
