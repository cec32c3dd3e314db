//! Runs libvirt's event loop and converts its callbacks into events.

use std::ffi::{c_char, c_int, c_void};
use std::mem::transmute;
use std::sync::{OnceLock, Weak};

use uuid::Uuid;
use virt_sys::{self as sys, virConnectPtr as Connection, virDomainPtr as Domain};

use super::failure::{last_failure, text_of};
use super::{EventListener, LibvirtFailure};
use crate::model::FailReason;
use crate::pollsters::libvirt::report::{DomainEvent, Event};
use crate::pollsters::libvirt::state::{io_error_reason, watchdog_action};

/// libvirt's event loop, which keepalive and events need: one thread for the whole process, started
/// before the first connection is opened.
pub(super) fn start_event_loop() -> Result<(), LibvirtFailure> {
    static STARTED: OnceLock<Result<(), LibvirtFailure>> = OnceLock::new();
    let start = || {
        // It would print every error to standard error.
        virt::error::clear_error_callback();
        virt::event::event_register_default_impl().map_err(|_| last_failure())?;
        // The loop fails only when it was not registered.
        let run = || while virt::event::event_run_default_impl().is_ok() {};
        let thread = std::thread::Builder::new().name("libvirt-events".to_owned());
        thread.spawn(run).map(drop).map_err(|error| {
            let text = format!("failed to start the libvirt event loop: {error}");
            LibvirtFailure::new(FailReason::HypervisorError, text)
        })
    };
    STARTED.get_or_init(start).clone()
}

/// Gives back what a callback was registered with. libvirt may never do it: a driver that tells no close
/// keeps what it was given for that.
pub(super) unsafe extern "C" fn release(opaque: *mut c_void) {
    // SAFETY: libvirt calls this once for each registration, with what we gave it.
    drop(unsafe { Box::from_raw(opaque.cast::<Weak<EventListener>>()) });
}

/// Hands an event on, if anybody still listens.
///
/// # Safety
/// The pointer must be the one that libvirt gave a callback.
unsafe fn tell(opaque: *mut c_void, event: Event) {
    // SAFETY: what it holds lives until `release`; libvirt calls that after the last callback.
    let listener = unsafe { opaque.cast::<Weak<EventListener>>().as_ref() };
    if let Some(listener) = listener.and_then(Weak::upgrade) {
        listener(event);
    }
}

/// The same for an event of a domain.
///
/// # Safety
/// Both pointers must be those that libvirt gave a callback.
unsafe fn tell_of(domain: sys::virDomainPtr, event: DomainEvent, opaque: *mut c_void) {
    if let Some(uuid) = domain_uuid(domain) {
        // SAFETY: the domain lives, and owns its name.
        let name = unsafe { text_of(sys::virDomainGetName(domain)) };
        // SAFETY: the caller's.
        unsafe { tell(opaque, Event::Domain(uuid, name, event)) };
    }
}

pub(super) fn domain_uuid(domain: sys::virDomainPtr) -> Option<Uuid> {
    let mut bytes = [0; 16];
    // SAFETY: the domain lives, and the buffer has VIR_UUID_BUFLEN bytes.
    let got = unsafe { sys::virDomainGetUUID(domain, bytes.as_mut_ptr()) };
    (got == 0).then_some(Uuid::from_bytes(bytes))
}

// SAFETY of all callbacks: the pointers are libvirt's.

pub(super) unsafe extern "C" fn closed(_: Connection, _reason: c_int, opaque: *mut c_void) {
    unsafe { tell(opaque, Event::Closed) };
}

unsafe extern "C" fn lifecycle(
    _: Connection,
    domain: Domain,
    event: c_int,
    detail: c_int,
    opaque: *mut c_void,
) -> c_int {
    unsafe { tell_of(domain, DomainEvent::Lifecycle(event, detail), opaque) };
    0
}

unsafe extern "C" fn reboot(_: Connection, domain: Domain, opaque: *mut c_void) {
    unsafe { tell_of(domain, DomainEvent::Named("reboot", ""), opaque) };
}

unsafe extern "C" fn watchdog(_: Connection, domain: Domain, action: c_int, opaque: *mut c_void) {
    let event = DomainEvent::Named("watchdog", watchdog_action(action));
    unsafe { tell_of(domain, event, opaque) };
}

unsafe extern "C" fn io_error(
    _: Connection,
    domain: Domain,
    _path: *const c_char,
    _alias: *const c_char,
    _action: c_int,
    reason: *const c_char,
    opaque: *mut c_void,
) {
    let reason = unsafe { text_of(reason) };
    let event = DomainEvent::Named("io_error", io_error_reason(&reason));
    unsafe { tell_of(domain, event, opaque) };
}

unsafe extern "C" fn control_error(_: Connection, domain: Domain, opaque: *mut c_void) {
    unsafe { tell_of(domain, DomainEvent::Named("control_error", ""), opaque) };
}

unsafe extern "C" fn metadata(
    _: Connection,
    domain: Domain,
    _kind: c_int,
    _uri: *const c_char,
    opaque: *mut c_void,
) {
    unsafe { tell_of(domain, DomainEvent::MetadataChanged, opaque) };
}

unsafe extern "C" fn device(
    _: Connection,
    domain: Domain,
    _alias: *const c_char,
    opaque: *mut c_void,
) {
    unsafe { tell_of(domain, DomainEvent::MetadataChanged, opaque) };
}

/// A callback as registering takes it, whatever its event.
type Callback = sys::virConnectDomainEventGenericCallback;

/// Every event that is listened to.
pub(super) fn event_callbacks() -> [(c_int, Callback); 8] {
    [
        (sys::VIR_DOMAIN_EVENT_ID_LIFECYCLE, lifecycle as *const ()),
        (sys::VIR_DOMAIN_EVENT_ID_REBOOT, reboot as *const ()),
        (sys::VIR_DOMAIN_EVENT_ID_WATCHDOG, watchdog as *const ()),
        (
            sys::VIR_DOMAIN_EVENT_ID_IO_ERROR_REASON,
            io_error as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_CONTROL_ERROR,
            control_error as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_METADATA_CHANGE,
            metadata as *const (),
        ),
        (sys::VIR_DOMAIN_EVENT_ID_DEVICE_ADDED, device as *const ()),
        (sys::VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED, device as *const ()),
    ]
    .map(|(event, callback)| {
        // SAFETY: libvirt casts each back to the type that belongs to its event, which is the type that
        // the function has here.
        let callback = unsafe { transmute::<*const (), Callback>(callback) };
        (c_int::try_from(event).unwrap_or(c_int::MAX), callback)
    })
}
