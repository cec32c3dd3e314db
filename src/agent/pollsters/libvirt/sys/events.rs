//! Runs libvirt's event loop and converts its callbacks into events.
//!
//! Each callback is registered with an `opaque` pointer, which libvirt passes back on every call. Here it always points
//! to a boxed `Weak<EventListener>`.

use std::ffi::{c_char, c_int, c_void};
use std::mem::transmute;
use std::sync::{OnceLock, Weak};

use ha_model::FailReason;
use uuid::Uuid;
use virt_sys::{self as sys, virConnectPtr as Connection, virDomainPtr as Domain};

use super::exit::skip_library_destructors;
use super::failure::{last_failure, text_of};
use super::{EventListener, LibvirtFailure};
use crate::pollsters::libvirt::report::{DomainEvent, Event};
use crate::pollsters::libvirt::state::{io_error_reason, watchdog_action};

/// Starts libvirt's event loop, which keepalive and events need. There is one thread per process, and it must start
/// before the first connection is opened.
pub(super) fn start_event_loop() -> Result<(), LibvirtFailure> {
    static STARTED: OnceLock<Result<(), LibvirtFailure>> = OnceLock::new();
    let start = || {
        // The default callback prints every error to stderr.
        virt::error::clear_error_callback();
        virt::event::event_register_default_impl().map_err(|_| last_failure())?;
        skip_library_destructors();
        // The loop fails only if it is not registered.
        let run = || while virt::event::event_run_default_impl().is_ok() {};
        let thread = std::thread::Builder::new().name("libvirt-events".to_owned());
        thread.spawn(run).map(drop).map_err(|error| {
            let text = format!("failed to start the libvirt event loop: {error}");
            LibvirtFailure::new(FailReason::HypervisorError, text)
        })
    };
    STARTED.get_or_init(start).clone()
}

/// Frees a callback's opaque data. libvirt does not always call this function: a driver that does not support close
/// events never releases the data of the close callback.
pub(super) unsafe extern "C" fn free_listener(opaque: *mut c_void) {
    // SAFETY: libvirt calls this once per registration, with the pointer that was registered.
    drop(unsafe { Box::from_raw(opaque.cast::<Weak<EventListener>>()) });
}

/// Passes an event to the listener, if the listener still exists.
///
/// # Safety
/// `opaque` must be the pointer that libvirt passed to a callback.
unsafe fn dispatch(opaque: *mut c_void, event: Event) {
    // SAFETY: the pointee is valid until libvirt calls `free_listener`, after the last callback.
    let listener = unsafe { opaque.cast::<Weak<EventListener>>().as_ref() };
    if let Some(listener) = listener.and_then(Weak::upgrade) {
        listener(event);
    }
}

/// Passes a domain event to the listener.
///
/// # Safety
/// Both pointers must be those that libvirt passed to a callback.
unsafe fn dispatch_domain(domain: sys::virDomainPtr, event: DomainEvent, opaque: *mut c_void) {
    if let Some(uuid) = domain_uuid(domain) {
        // SAFETY: the domain is valid and owns its name.
        let name = unsafe { text_of(sys::virDomainGetName(domain)) };
        // SAFETY: guaranteed by the caller.
        unsafe { dispatch(opaque, Event::Domain(uuid, name, event)) };
    }
}

pub(super) fn domain_uuid(domain: sys::virDomainPtr) -> Option<Uuid> {
    let mut bytes = [0; 16];
    // SAFETY: the domain is valid, and the buffer has `VIR_UUID_BUFLEN` bytes.
    let status = unsafe { sys::virDomainGetUUID(domain, bytes.as_mut_ptr()) };
    (status == 0).then_some(Uuid::from_bytes(bytes))
}

// SAFETY (all callbacks): libvirt passes valid pointers.

pub(super) unsafe extern "C" fn on_close(_: Connection, _reason: c_int, opaque: *mut c_void) {
    unsafe { dispatch(opaque, Event::Closed) };
}

unsafe extern "C" fn on_lifecycle(
    _: Connection,
    domain: Domain,
    event: c_int,
    detail: c_int,
    opaque: *mut c_void,
) -> c_int {
    unsafe { dispatch_domain(domain, DomainEvent::Lifecycle(event, detail), opaque) };
    // libvirt ignores the return value.
    0
}

unsafe extern "C" fn on_reboot(_: Connection, domain: Domain, opaque: *mut c_void) {
    unsafe { dispatch_domain(domain, DomainEvent::Named("reboot", ""), opaque) };
}

unsafe extern "C" fn on_watchdog(
    _: Connection,
    domain: Domain,
    action: c_int,
    opaque: *mut c_void,
) {
    let event = DomainEvent::Named("watchdog", watchdog_action(action));
    unsafe { dispatch_domain(domain, event, opaque) };
}

unsafe extern "C" fn on_io_error(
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
    unsafe { dispatch_domain(domain, event, opaque) };
}

unsafe extern "C" fn on_control_error(_: Connection, domain: Domain, opaque: *mut c_void) {
    unsafe { dispatch_domain(domain, DomainEvent::Named("control_error", ""), opaque) };
}

unsafe extern "C" fn on_metadata(
    _: Connection,
    domain: Domain,
    _kind: c_int,
    _uri: *const c_char,
    opaque: *mut c_void,
) {
    unsafe { dispatch_domain(domain, DomainEvent::MetadataChanged, opaque) };
}

unsafe extern "C" fn on_device(
    _: Connection,
    domain: Domain,
    _alias: *const c_char,
    opaque: *mut c_void,
) {
    unsafe { dispatch_domain(domain, DomainEvent::MetadataChanged, opaque) };
}

/// The generic callback type that libvirt's registration function accepts for every event.
type Callback = sys::virConnectDomainEventGenericCallback;

/// Returns the ID and callback of each subscribed event.
pub(super) fn event_callbacks() -> [(c_int, Callback); 8] {
    [
        (
            sys::VIR_DOMAIN_EVENT_ID_LIFECYCLE,
            on_lifecycle as *const (),
        ),
        (sys::VIR_DOMAIN_EVENT_ID_REBOOT, on_reboot as *const ()),
        (sys::VIR_DOMAIN_EVENT_ID_WATCHDOG, on_watchdog as *const ()),
        (
            sys::VIR_DOMAIN_EVENT_ID_IO_ERROR_REASON,
            on_io_error as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_CONTROL_ERROR,
            on_control_error as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_METADATA_CHANGE,
            on_metadata as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_DEVICE_ADDED,
            on_device as *const (),
        ),
        (
            sys::VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED,
            on_device as *const (),
        ),
    ]
    .map(|(event, callback)| {
        // SAFETY: libvirt casts each pointer back to its event's callback type, which matches the function's signature.
        let callback = unsafe { transmute::<*const (), Callback>(callback) };
        (c_int::try_from(event).unwrap_or(c_int::MAX), callback)
    })
}
