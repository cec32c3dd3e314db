//! Provides safe wrappers around libvirt's C API.
//!
//! The C functions are called directly where the `virt` crate falls short: authentication without a prompt callback,
//! statistics (`all_domain_stats` leaks every record), events, the close callback, the errno of an error, and releasing
//! objects (its `Drop` panics on failure, which would end the agent).
#![allow(unsafe_code)]

mod events;
mod failure;
mod statistics;

use std::ffi::{CString, c_int, c_void};
use std::mem::ManuallyDrop;
use std::ptr;
use std::sync::Weak;

use uuid::Uuid;
use virt::connect::Connect;
use virt_sys as sys;

use self::events::{closed, event_callbacks, release, start_event_loop};
use self::failure::{last_failure, text_of};
use self::statistics::take_records;
use super::access::AccessProblem;
use super::report::{Counters, DomainState, Event};
use crate::model::FailReason;

pub use self::failure::LibvirtFailure;

/// Takes events, in libvirt's own thread: must not block and must not panic.
pub type EventListener = dyn Fn(Event) + Send + Sync;

/// The most domains that are looked at. A host has some hundreds at most; what claims to have more
/// is refused, because a round that leaves some out would not be complete.
pub const DOMAINS_MAX: usize = 10_000;

/// The groups of statistics that Ceilometer's meters are made from. All but the last enter the
/// guest's QEMU, and block as long as that doesn't answer.
const GROUPS: u32 = sys::VIR_DOMAIN_STATS_CPU_TOTAL
    | sys::VIR_DOMAIN_STATS_BALLOON
    | sys::VIR_DOMAIN_STATS_VCPU
    | sys::VIR_DOMAIN_STATS_BLOCK
    | sys::VIR_DOMAIN_STATS_INTERFACE;

/// Seconds between two keepalive messages on an idle connection, and how many may go unanswered: a
/// hung libvirtd is noticed after three seconds, also where nobody asks it anything.
const KEEPALIVE_SECONDS: i32 = 1;
const KEEPALIVE_COUNT: u32 = 2;

/// A connection for reading.
pub struct LibvirtConnection {
    connect: ManuallyDrop<Connect>,
    callbacks: Vec<c_int>,
}

impl LibvirtConnection {
    /// Opens one. May block for ever: a libvirtd that is stopped accepts and never answers.
    pub fn open(uri: &str) -> Result<Self, LibvirtFailure> {
        start_event_loop()?;
        let connect = open_read_only(uri)?;
        // The test driver has no keepalive and needs none.
        let _ = connect.set_keep_alive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT);
        Ok(LibvirtConnection {
            connect: ManuallyDrop::new(connect),
            callbacks: Vec::new(),
        })
    }

    /// Hands what happens from now on to `listener`, as long as somebody else keeps that.
    pub fn listen(&mut self, listener: &Weak<EventListener>) -> Result<(), LibvirtFailure> {
        let connection = self.ptr();
        // SAFETY: the connection lives; each callback has the signature that libvirt documents for its
        // event; `opaque` is released by `release` alone, once.
        register(listener, |opaque| unsafe {
            sys::virConnectRegisterCloseCallback(connection, Some(closed), opaque, Some(release))
        })?;
        for (event, callback) in event_callbacks() {
            let all_domains = ptr::null_mut();
            let registered = register(listener, |opaque| unsafe {
                sys::virConnectDomainEventRegisterAny(
                    connection,
                    all_domains,
                    event,
                    callback,
                    opaque,
                    Some(release),
                )
            })?;
            self.callbacks.push(registered);
        }
        Ok(())
    }

    /// Whether it answers: the smallest question that goes to libvirtd and back.
    pub fn ping(&self) -> Result<(), LibvirtFailure> {
        let domains = self.connect.num_of_domains();
        domains.map(drop).map_err(|_| self.failure())
    }

    /// The state of every domain, running or not, in one call that enters no QEMU.
    pub fn states(&self) -> Result<Vec<DomainState>, LibvirtFailure> {
        let mut records = ptr::null_mut();
        let group = sys::VIR_DOMAIN_STATS_STATE;
        // SAFETY: the connection lives, and the place for the records is ours.
        let count =
            unsafe { sys::virConnectGetAllDomainStats(self.ptr(), group, &raw mut records, 0) };
        if count < 0 {
            return Err(self.failure());
        }
        let records = take_records(records, count);
        if records.len() > DOMAINS_MAX {
            let found = records.len();
            let text =
                format!("libvirt reports {found} domains, more than the limit of {DOMAINS_MAX}");
            return Err(LibvirtFailure::new(FailReason::HypervisorError, text));
        }
        // A domain that vanished while it was looked at has no state.
        let states = records.into_iter().filter_map(|(uuid, counters)| {
            Some(DomainState {
                uuid,
                state: counters.number("state.state")?,
                reason: counters.number("state.reason")?,
            })
        });
        Ok(states.collect())
    }

    /// The definition of one domain; None if there is no such domain.
    pub fn xml_of(&self, uuid: Uuid) -> Result<Option<String>, LibvirtFailure> {
        self.about(uuid, |domain| {
            // SAFETY: the domain lives; libvirt hands over a text of its own, for us to free.
            unsafe {
                let text = sys::virDomainGetXMLDesc(domain, 0);
                let copy = (!text.is_null()).then(|| text_of(text));
                libc::free(text.cast());
                copy
            }
        })
    }

    /// Whether libvirt starts a domain when the host boots; None if there is no such domain.
    pub(super) fn autostart_of(&self, uuid: Uuid) -> Result<Option<bool>, LibvirtFailure> {
        self.about(uuid, |domain| {
            let mut autostart = 0;
            // SAFETY: the domain is valid, and the result goes to a local variable.
            let status = unsafe { sys::virDomainGetAutostart(domain, &raw mut autostart) };
            (status == 0).then_some(autostart != 0)
        })
    }

    /// What Ceilometer's meters are made from, of one domain; None if there is no such domain.
    pub fn statistics_of(&self, uuid: Uuid) -> Result<Option<Counters>, LibvirtFailure> {
        self.about(uuid, |domain| {
            let mut list = [domain, ptr::null_mut()];
            let mut records = ptr::null_mut();
            // SAFETY: the list ends in a null, its domain lives, and the place for the records is ours.
            let count = unsafe {
                sys::virDomainListGetStats(list.as_mut_ptr(), GROUPS, &raw mut records, 0)
            };
            let mut records = take_records(records, count).into_iter();
            records.next().map(|(_, counters)| counters)
        })
    }

    /// Asks about one domain; None if there is no such domain. The question gives None if it failed.
    fn about<T>(
        &self,
        uuid: Uuid,
        question: impl FnOnce(sys::virDomainPtr) -> Option<T>,
    ) -> Result<Option<T>, LibvirtFailure> {
        // SAFETY: the connection lives, and the UUID has VIR_UUID_BUFLEN bytes. The domain is released
        // once, after the question; with that the last error may be gone.
        unsafe {
            let domain = sys::virDomainLookupByUUID(self.ptr(), uuid.as_bytes().as_ptr());
            let answer = (!domain.is_null()).then(|| question(domain)).flatten();
            // Of a domain that vanished on the way there are no statistics, and no error.
            let code = u32::try_from(sys::virGetLastErrorCode());
            let is_gone = matches!(code, Ok(sys::VIR_ERR_NO_DOMAIN | sys::VIR_ERR_OK));
            let answer = match answer {
                Some(answer) => Ok(Some(answer)),
                None if is_gone => Ok(None),
                None => Err(self.failure()),
            };
            if !domain.is_null() {
                sys::virDomainFree(domain);
            }
            answer
        }
    }

    /// The last error, where a connection that is gone outweighs what the error calls itself.
    fn failure(&self) -> LibvirtFailure {
        let LibvirtFailure { reason, text } = last_failure();
        // SAFETY: the connection lives.
        let is_alive = unsafe { sys::virConnectIsAlive(self.ptr()) } != 0;
        let reason = match reason {
            _ if !is_alive => FailReason::HypervisorSilent,
            // Of an open connection these two say something about the question.
            FailReason::HypervisorUnusable | FailReason::HypervisorNeverSeen => {
                FailReason::HypervisorError
            }
            other => other,
        };
        LibvirtFailure { reason, text }
    }

    fn ptr(&self) -> sys::virConnectPtr {
        // SAFETY: the pointer is used while `self` keeps the reference.
        unsafe { self.connect.as_ptr() }
    }
}

impl Drop for LibvirtConnection {
    fn drop(&mut self) {
        // SAFETY: each registration is undone once, and the one reference that we hold is given
        // back last. What libvirt says to it changes nothing.
        unsafe {
            for callback in &self.callbacks {
                sys::virConnectDomainEventDeregisterAny(self.ptr(), *callback);
            }
            sys::virConnectUnregisterCloseCallback(self.ptr(), Some(closed));
            sys::virConnectClose(self.ptr());
        }
    }
}

/// Connects read-only. If libvirtd requires SASL, libvirt takes the credentials from its auth file.
fn open_read_only(uri: &str) -> Result<Connect, LibvirtFailure> {
    let name = CString::new(uri).map_err(|_| {
        LibvirtFailure::new(
            FailReason::HypervisorUnusable,
            "the libvirt URI contains a NUL byte",
        )
    })?;
    // SASL considers password mechanisms only if these credential types are declared. Without a callback, missing
    // credentials are an error instead of a prompt.
    let mut types = [sys::VIR_CRED_AUTHNAME, sys::VIR_CRED_PASSPHRASE];
    let mut auth = sys::virConnectAuth {
        credtype: types.as_mut_ptr().cast(),
        ncredtype: 2,
        cb: None,
        cbdata: ptr::null_mut(),
    };
    // SAFETY: `name`, `auth` and `types` outlive the call, and libvirt uses them only during it.
    let connection =
        unsafe { sys::virConnectOpenAuth(name.as_ptr(), &raw mut auth, sys::VIR_CONNECT_RO) };
    if !connection.is_null() {
        // SAFETY: the pointer is a new reference, which `Connect` takes over.
        return Ok(unsafe { Connect::from_ptr(connection) });
    }
    let failure = last_failure();
    Err(match AccessProblem::diagnose(uri, &failure.text) {
        Some(problem) => LibvirtFailure::new(
            FailReason::HypervisorDenied,
            format!("{problem} (libvirt: {failure})"),
        ),
        None => failure,
    })
}

/// Registers a callback that finds the listener behind its last argument.
fn register(
    listener: &Weak<EventListener>,
    with: impl FnOnce(*mut c_void) -> c_int,
) -> Result<c_int, LibvirtFailure> {
    let opaque = Box::into_raw(Box::new(listener.clone())).cast();
    let registered = with(opaque);
    if registered >= 0 {
        return Ok(registered);
    }
    let failure = last_failure();
    // SAFETY: libvirt took nothing over.
    unsafe { release(opaque) };
    Err(failure)
}
