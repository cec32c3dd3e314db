//! Provides safe wrappers around libvirt's C API.
//!
//! The C functions are called directly where the `virt` crate falls short: authentication without a prompt callback,
//! statistics (`all_domain_stats` leaks every record), events, the close callback, the errno of an error, and releasing
//! objects (its `Drop` panics on failure, which would end the agent).
#![allow(unsafe_code)]

mod events;
mod exit;
mod failure;
mod statistics;

use std::ffi::{CString, c_int, c_void};
use std::mem::{ManuallyDrop, MaybeUninit};
use std::ptr;
use std::sync::Weak;
use std::time::Duration;

use ha_model::FailReason;
use uuid::Uuid;
use virt::connect::Connect;
use virt_sys as sys;

use self::events::{event_callbacks, free_listener, on_close, start_event_loop};
pub use self::failure::LibvirtFailure;
use self::failure::{last_failure, text_of};
use self::statistics::{counters_of, state_of, take_records};
use super::access::AccessProblem;
use super::report::{Counters, DomainState, Event};

/// Receives events on libvirt's event loop thread. Must not block or panic.
pub type EventListener = dyn Fn(Event) + Send + Sync;

/// Maximum number of domains. A real host has a few hundred at most. A longer list is rejected, because a round that
/// omits domains would be incomplete.
pub const DOMAINS_MAX: usize = 10_000;

/// The statistics groups needed for Ceilometer's meters. All groups except the interface group query the guest's QEMU,
/// and block until it responds.
const STATISTICS_GROUPS: u32 = sys::VIR_DOMAIN_STATS_CPU_TOTAL
    | sys::VIR_DOMAIN_STATS_BALLOON
    | sys::VIR_DOMAIN_STATS_VCPU
    | sys::VIR_DOMAIN_STATS_BLOCK
    | sys::VIR_DOMAIN_STATS_INTERFACE;

/// Keepalive interval on an idle connection. `KEEPALIVE_COUNT` keepalive messages may go unanswered, so a hung libvirtd
/// is detected after three seconds, even without requests.
const KEEPALIVE_SECONDS: i32 = 1;
const KEEPALIVE_COUNT: u32 = 2;

/// A read-only libvirt connection.
pub struct LibvirtConnection {
    connect: ManuallyDrop<Connect>,
    /// The IDs of the registered event callbacks, which `drop` deregisters.
    callbacks: Vec<c_int>,
}

impl LibvirtConnection {
    /// Opens a connection. May block forever, because a stopped libvirtd accepts connections but never responds.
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

    /// Subscribes `listener` to events. It receives them for as long as a strong reference to it exists.
    pub fn listen(&mut self, listener: &Weak<EventListener>) -> Result<(), LibvirtFailure> {
        let connection = self.ptr();
        // SAFETY: the connection is valid, each callback has the signature that libvirt documents for its event, and
        // only `free_listener` frees `opaque`, once.
        register(listener, |opaque| unsafe {
            sys::virConnectRegisterCloseCallback(
                connection,
                Some(on_close),
                opaque,
                Some(free_listener),
            )
        })?;
        for (event, callback) in event_callbacks() {
            let all_domains = ptr::null_mut();
            let callback_id = register(listener, |opaque| unsafe {
                sys::virConnectDomainEventRegisterAny(
                    connection,
                    all_domains,
                    event,
                    callback,
                    opaque,
                    Some(free_listener),
                )
            })?;
            self.callbacks.push(callback_id);
        }
        Ok(())
    }

    /// Checks that libvirtd responds, using the cheapest request that makes a round trip.
    pub fn ping(&self) -> Result<(), LibvirtFailure> {
        let domains = self.connect.num_of_domains();
        domains.map(drop).map_err(|_| self.last_call_failure())
    }

    /// Returns the host name of the machine that libvirtd runs on.
    pub(super) fn host_name(&self) -> Result<String, LibvirtFailure> {
        self.connect
            .hostname()
            .map_err(|_| self.last_call_failure())
    }

    /// Returns the state of every domain, running or not, in one call that does not contact QEMU.
    pub fn states(&self) -> Result<Vec<DomainState>, LibvirtFailure> {
        let mut records = ptr::null_mut();
        let group = sys::VIR_DOMAIN_STATS_STATE;
        // SAFETY: the connection is valid, and `records` is a local variable.
        let count =
            unsafe { sys::virConnectGetAllDomainStats(self.ptr(), group, &raw mut records, 0) };
        if count < 0 {
            return Err(self.last_call_failure());
        }
        let states = take_records(records, count, state_of);
        if states.len() > DOMAINS_MAX {
            let domain_count = states.len();
            let text = format!(
                "libvirt reports {domain_count} domains, more than the limit of {DOMAINS_MAX}"
            );
            return Err(LibvirtFailure::new(FailReason::HypervisorError, text));
        }
        Ok(states)
    }

    /// Returns a domain's XML definition; `None` if there is no such domain.
    pub(crate) fn xml_of(&self, uuid: Uuid) -> Result<Option<String>, LibvirtFailure> {
        self.with_domain(uuid, |domain| {
            // SAFETY: the domain is valid, and the caller owns the returned string and must free it.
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
        self.with_domain(uuid, |domain| {
            let mut autostart = 0;
            // SAFETY: the domain is valid, and the result goes to a local variable.
            let status = unsafe { sys::virDomainGetAutostart(domain, &raw mut autostart) };
            (status == 0).then_some(autostart != 0)
        })
    }

    /// For how long a domain's QEMU has left a query unanswered, without contacting it; None if there is no such domain.
    pub(super) fn time_without_answer(
        &self,
        uuid: Uuid,
    ) -> Result<Option<Duration>, LibvirtFailure> {
        self.with_domain(uuid, |domain| {
            let mut info = sys::virDomainControlInfo {
                state: sys::VIR_DOMAIN_CONTROL_OK,
                details: 0,
                stateTime: 0,
            };
            // SAFETY: the domain is valid, and the result goes to a local variable.
            let status = unsafe { sys::virDomainGetControlInfo(domain, &raw mut info, 0) };
            let is_waiting = info.state == sys::VIR_DOMAIN_CONTROL_OCCUPIED;
            let millis = if is_waiting { info.stateTime } else { 0 };
            (status == 0).then_some(Duration::from_millis(millis))
        })
    }

    /// Asks a domain's QEMU for its disks' counters, which involves no I/O. Blocks until it answers.
    pub(super) fn query_qemu(&self, uuid: Uuid) -> Result<Option<()>, LibvirtFailure> {
        self.with_domain(uuid, |domain| {
            let mut counters = MaybeUninit::<sys::virDomainBlockStatsStruct>::uninit();
            let size = size_of::<sys::virDomainBlockStatsStruct>();
            // SAFETY: the domain is valid, and libvirt writes at most `size` bytes to `counters`, which is never read.
            let status = unsafe {
                sys::virDomainBlockStats(domain, c"".as_ptr(), counters.as_mut_ptr(), size)
            };
            (status == 0).then_some(())
        })
    }

    /// Returns a domain's statistics for Ceilometer's meters; `None` if there is no such domain.
    pub(crate) fn statistics_of(&self, uuid: Uuid) -> Result<Option<Counters>, LibvirtFailure> {
        self.with_domain(uuid, |domain| {
            let mut list = [domain, ptr::null_mut()];
            let mut records = ptr::null_mut();
            // SAFETY: the list is null-terminated, its domain is valid, and `records` is a local variable.
            let count = unsafe {
                sys::virDomainListGetStats(
                    list.as_mut_ptr(),
                    STATISTICS_GROUPS,
                    &raw mut records,
                    0,
                )
            };
            // One domain yields one record, and a failed call none.
            take_records(records, count, |record| Some(counters_of(record))).pop()
        })
    }

    /// Looks up a domain and runs `request` on it; `None` if there is no such domain. `request` returns `None` on
    /// failure.
    fn with_domain<T>(
        &self,
        uuid: Uuid,
        request: impl FnOnce(sys::virDomainPtr) -> Option<T>,
    ) -> Result<Option<T>, LibvirtFailure> {
        // SAFETY: the connection is valid, and the UUID has `VIR_UUID_BUFLEN` bytes. The domain is freed once, at the
        // end, because freeing it may reset the last error.
        unsafe {
            let domain = sys::virDomainLookupByUUID(self.ptr(), uuid.as_bytes().as_ptr());
            let answer = if domain.is_null() {
                None
            } else {
                request(domain)
            };
            // A domain that vanished during the call yields neither statistics nor an error.
            let code = u32::try_from(sys::virGetLastErrorCode());
            let is_gone = matches!(code, Ok(sys::VIR_ERR_NO_DOMAIN | sys::VIR_ERR_OK));
            let result = match answer {
                Some(answer) => Ok(Some(answer)),
                None if is_gone => Ok(None),
                None => Err(self.last_call_failure()),
            };
            if !domain.is_null() {
                sys::virDomainFree(domain);
            }
            result
        }
    }

    /// Returns the last error. If the connection is dead, the reason is `HypervisorSilent` regardless of the error
    /// code.
    fn last_call_failure(&self) -> LibvirtFailure {
        let LibvirtFailure { reason, text } = last_failure();
        // SAFETY: the connection is valid.
        let is_alive = unsafe { sys::virConnectIsAlive(self.ptr()) } != 0;
        if !is_alive {
            return LibvirtFailure::new(FailReason::HypervisorSilent, text);
        }
        let reason = match reason {
            // The connection is alive, so these errors mean only that this request failed.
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
        // SAFETY: each callback is deregistered once, and the only reference is dropped last. Errors are ignored.
        unsafe {
            for callback in &self.callbacks {
                sys::virConnectDomainEventDeregisterAny(self.ptr(), *callback);
            }
            sys::virConnectUnregisterCloseCallback(self.ptr(), Some(on_close));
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

/// Boxes a reference to the listener, and passes the pointer to `register_with_libvirt` as the callback's opaque
/// argument. Returns that call's result, which is the callback's ID for a domain event. On failure, frees the box.
fn register(
    listener: &Weak<EventListener>,
    register_with_libvirt: impl FnOnce(*mut c_void) -> c_int,
) -> Result<c_int, LibvirtFailure> {
    let opaque = Box::into_raw(Box::new(listener.clone())).cast();
    let registered = register_with_libvirt(opaque);
    if registered >= 0 {
        return Ok(registered);
    }
    let failure = last_failure();
    // SAFETY: registration failed, so libvirt did not take ownership.
    unsafe { free_listener(opaque) };
    Err(failure)
}
