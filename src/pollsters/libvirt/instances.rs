//! Reports the states of this node's instances, periodically and on libvirt events.
//!
//! Events can overtake responses, so each event triggers a new query. The last reading therefore always reflects the
//! state after the last event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::super::{Context, Pollster, failed};
use super::disks::{NovaConfig, Resolver};
use super::inventory::Inventory;
use super::link::LibvirtLink;
use super::read_definition;
use super::report::{DomainEvent, Event};
use super::sys::{EventListener, LibvirtConnection};
use crate::clock;
use crate::model::{FailReason, Sample, meters};

/// The pollster's name.
pub const NAME: &str = "instances";

/// Events that may wait. A thousand guests that start at once make some thousand; what is beyond is
/// made good by a complete round right after.
pub const EVENTS_MAX: usize = 4096;

/// Definitions that are read with one question.
const CHUNK: usize = 64;
/// The least time between two complete rounds that events ask for.
const SPACING: Duration = Duration::from_millis(250);
/// When to ask again for an instance that has migrated away: libvirt tells that it has stopped, removes it a
/// moment later if it is not to stay defined, and doesn't tell that.
const REMOVAL: Duration = Duration::from_secs(2);

/// Looks at the instances.
pub struct Instances {
    host: String,
    timeout: Duration,
    inventory: Inventory,
    link: LibvirtLink,
    events: Receiver<Event>,
    /// Some events found no place.
    has_gap: Arc<AtomicBool>,
    /// Who has migrated away, and when to ask again.
    leaving: BTreeMap<Uuid, Instant>,
    /// When a complete round is wanted before the next one is due.
    round_at: Option<Instant>,
    last_round: Option<Instant>,
    failed: Option<FailReason>,
}

impl Instances {
    /// A pollster for the libvirt of `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let (sender, events) = sync_channel(EVENTS_MAX);
        let has_gap = Arc::new(AtomicBool::new(false));
        let (gap, bell) = (Arc::clone(&has_gap), context.bell.clone());
        // Keeps events for the pollster's thread, and wakes it.
        let listener: Arc<EventListener> = Arc::new(move |event| {
            if let Err(TrySendError::Full(_)) = sender.try_send(event) {
                gap.store(true, Ordering::SeqCst);
            }
            bell();
        });
        let (settings, memory) = (&context.settings.libvirt, context.memory.clone());
        let timeout = settings.libvirt_timeout;
        let mut link = LibvirtLink::new(settings.uri(), timeout, memory);
        link.listener = Some(listener);
        Instances {
            host: context.settings.host.clone(),
            timeout,
            inventory: Inventory::new(&context.settings.host, context.interval),
            link,
            events,
            has_gap,
            leaving: BTreeMap::new(),
            round_at: None,
            last_round: None,
            failed: None,
        }
    }

    /// A complete round, or why there is none.
    fn round(&mut self) -> Result<Vec<Sample>, FailReason> {
        let now = clock::now();
        self.last_round = Some(now);
        let states = self.link.ask(LibvirtConnection::states);
        self.round_at = self.link.retry_at;
        let states = states?;
        self.failed = None;
        self.inventory.replace(&states);
        self.read_definitions(now);
        let storage = Resolver::new().host_storage(self.inventory.stores(), NovaConfig::read());
        self.inventory.set_storage(storage);
        Ok(self.inventory.round(now, clock::utc()))
    }

    /// Reads the definitions that are due, as long as the round has time and libvirt answers.
    fn read_definitions(&mut self, now: Instant) {
        let resolver = Resolver::new();
        while clock::now().saturating_duration_since(now) < self.timeout {
            let uuids = self.inventory.to_read(now, CHUNK);
            if uuids.is_empty() {
                return;
            }
            let definitions = self.link.ask(move |connection| {
                let read = uuids.iter().map(|uuid| {
                    let xml = connection.xml_of(*uuid)?;
                    // The flag only feeds a warning, so an error must not lose the definition.
                    let autostart = matches!(connection.autostart_of(*uuid), Ok(Some(true)));
                    Ok((*uuid, xml, autostart))
                });
                read.collect::<Result<Vec<_>, _>>()
            });
            let Ok(definitions) = definitions else {
                // Whoever lost the connection hears no events until it is open again.
                self.round_at = self.round_at.or(self.link.retry_at);
                return;
            };
            // Who has none has vanished meanwhile.
            for (uuid, xml, autostart) in definitions {
                if let Some(definition) = xml.and_then(|xml| read_definition(uuid, &xml)) {
                    self.inventory.set_disks(uuid, resolver.report(&definition));
                    self.inventory.set_autostart(uuid, autostart);
                    self.inventory.define(uuid, definition);
                }
            }
        }
    }

    /// What events say, and what libvirt says about those they concern.
    fn take_events(&mut self) -> Vec<Sample> {
        let (mut samples, now) = (Vec::new(), clock::now());
        let due = self.leaving.iter().filter(|(_, at)| **at <= now);
        let mut touched: BTreeSet<Uuid> = due.map(|(uuid, _)| *uuid).collect();
        self.leaving.retain(|uuid, _| !touched.contains(uuid));
        let heard: Vec<Event> = self.events.try_iter().take(EVENTS_MAX).collect();
        for event in heard {
            let Event::Domain(uuid, name, event) = event else {
                // The connection is gone, and with it what happened until the next one is open.
                self.want_round();
                continue;
            };
            if event == DomainEvent::MIGRATED_AWAY {
                self.leaving.insert(uuid, now + REMOVAL);
            }
            samples.extend(self.inventory.happened(uuid, &name, event, clock::utc()));
            touched.insert(uuid);
        }
        if self.has_gap.swap(false, Ordering::SeqCst) {
            self.want_round();
        } else if !touched.is_empty() {
            samples.extend(self.verify(&touched));
        }
        samples
    }

    fn verify(&mut self, touched: &BTreeSet<Uuid>) -> Vec<Sample> {
        let Ok(mut states) = self.link.ask(LibvirtConnection::states) else {
            self.want_round();
            return Vec::new();
        };
        states.retain(|seen| touched.contains(&seen.uuid));
        if states.len() < touched.len() {
            // An instance that is gone is told by a complete round that lacks it.
            self.want_round();
        }
        let now = clock::now();
        self.read_definitions(now);
        let mut samples: Vec<Sample> = states
            .iter()
            .filter_map(|seen| self.inventory.verify(seen, clock::utc()))
            .collect();
        let touched = touched.iter().copied();
        samples.extend(self.inventory.changes(touched, now, clock::utc()));
        samples
    }

    /// Asks for a complete round as soon as the last one is old enough.
    fn want_round(&mut self) {
        let now = clock::now();
        let earliest = self.last_round.map_or(now, |last| now.max(last + SPACING));
        self.round_at.get_or_insert(earliest);
    }

    fn failure(&mut self, reason: FailReason) -> Sample {
        self.failed = Some(reason);
        let meter = meters::INSTANCE_ROUND;
        failed(&self.host, &meter.name, reason, clock::utc())
    }
}

impl Pollster for Instances {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        self.round()
            .unwrap_or_else(|reason| vec![self.failure(reason)])
    }

    fn record(&mut self, labels: [&str; 2]) {
        self.link.record(labels);
    }

    fn news(&mut self) -> Vec<Sample> {
        let mut samples = self.take_events();
        if self.round_at.is_some_and(|at| at <= clock::now()) {
            match self.round() {
                Ok(round) => samples.extend(round),
                // Said once; the rounds that are due repeat it.
                Err(reason) if self.failed != Some(reason) => samples.push(self.failure(reason)),
                Err(_) => {}
            }
        }
        samples
    }

    fn wake_at(&self) -> Option<Instant> {
        self.leaving.values().copied().chain(self.round_at).min()
    }
}
