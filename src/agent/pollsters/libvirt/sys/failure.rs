//! Maps libvirt errors to failure reasons.

use std::ffi::{CStr, c_char, c_int};

use ha_model::FailReason;
use virt_sys as sys;

/// A call to libvirt that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct LibvirtFailure {
    /// The failure reason. `HypervisorNeverSeen` means that the socket does not exist, and `HypervisorError` that
    /// libvirt responded with an error.
    pub reason: FailReason,
    /// libvirt's error message.
    pub text: String,
}

impl LibvirtFailure {
    /// Creates a failure from a reason and a message.
    pub fn new(reason: FailReason, text: impl Into<String>) -> Self {
        let text = text.into();
        LibvirtFailure { reason, text }
    }
}

/// Returns the error of this thread's last libvirt call.
pub(super) fn last_failure() -> LibvirtFailure {
    // SAFETY: the error is thread-local and valid until this thread's next libvirt call.
    let Some(error) = (unsafe { sys::virGetLastError().as_ref() }) else {
        return LibvirtFailure::new(
            FailReason::HypervisorError,
            "libvirt failed without an error message",
        );
    };
    let code = u32::try_from(error.code).unwrap_or(sys::VIR_ERR_INTERNAL_ERROR);
    let is_rpc_error = u32::try_from(error.domain) == Ok(sys::VIR_FROM_RPC);
    let reason = match reason_for_error_code(code, error.int1) {
        // An error from libvirt's RPC layer concerns the connection, and is not a response from libvirtd.
        FailReason::HypervisorError if is_rpc_error => FailReason::HypervisorSilent,
        other => other,
    };
    // SAFETY: libvirt's strings are NUL-terminated.
    let text = unsafe { text_of(error.message) };
    LibvirtFailure { reason, text }
}

/// Maps a libvirt error code to a failure reason. For a system error, libvirt stores the errno in `int1`.
fn reason_for_error_code(code: u32, errno: c_int) -> FailReason {
    match code {
        sys::VIR_ERR_SYSTEM_ERROR => match errno {
            libc::EACCES | libc::EPERM => FailReason::HypervisorDenied,
            // libvirtd's socket does not exist.
            libc::ENOENT => FailReason::HypervisorNeverSeen,
            _ => FailReason::HypervisorSilent,
        },
        sys::VIR_ERR_AUTH_FAILED
        | sys::VIR_ERR_AUTH_CANCELLED
        | sys::VIR_ERR_AUTH_UNAVAILABLE
        | sys::VIR_ERR_ACCESS_DENIED
        | sys::VIR_ERR_OPERATION_DENIED => FailReason::HypervisorDenied,
        sys::VIR_ERR_NO_CONNECT
        | sys::VIR_ERR_INVALID_ARG
        | sys::VIR_ERR_NO_SUPPORT
        | sys::VIR_ERR_CONFIG_UNSUPPORTED
        | sys::VIR_ERR_CONF_SYNTAX
        | sys::VIR_ERR_XML_ERROR
        | sys::VIR_ERR_UNKNOWN_HOST => FailReason::HypervisorUnusable,
        sys::VIR_ERR_RPC | sys::VIR_ERR_NO_SERVER => FailReason::HypervisorSilent,
        _ => FailReason::HypervisorError,
    }
}

/// Copies a C string. A null pointer gives an empty string.
///
/// # Safety
/// `text` must be null or NUL-terminated.
pub(super) unsafe fn text_of(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: guaranteed by the caller.
    let text = unsafe { CStr::from_ptr(text) };
    text.to_string_lossy().into_owned()
}
