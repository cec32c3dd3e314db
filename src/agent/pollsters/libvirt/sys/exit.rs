//! Keeps the C libraries intact until the process has ended.
//!
//! `exit` runs the destructors of libvirt's libraries, such as GnuTLS and libxml2, while other threads go on. A thread
//! that is inside libvirt can then crash the process. Such threads cannot be joined, because a call may block forever.

use std::ffi::{c_int, c_void};
use std::ptr;

unsafe extern "C" {
    /// Like `atexit`, but the handler receives the exit status.
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

/// Makes `exit` end the process before it reaches the destructors. Rust has flushed its own output by then.
pub(super) fn skip_library_destructors() {
    extern "C" fn end_process(status: c_int, _: *mut c_void) {
        // SAFETY: `_exit` may be called at any time.
        unsafe { libc::_exit(status) }
    }
    // SAFETY: the handler ignores its argument. Handlers run in reverse order, so it precedes those of the libraries.
    unsafe { on_exit(end_process, ptr::null_mut()) };
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_process_that_has_used_libvirt_runs_no_library_destructor() {
        let test = "pollsters::libvirt::link::tests::one_connection_serves_all_requests";
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test])
            .env("LD_DEBUG", "libs")
            .output()
            .unwrap();
        assert!(output.status.success());
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"));
        let loader_log = String::from_utf8_lossy(&output.stderr);
        assert!(loader_log.contains("calling init"));
        assert!(!loader_log.contains("calling fini"));
    }
}
