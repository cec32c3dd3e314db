//! Wraps the libc call that sets a thread's scheduling policy.
//!
//! `nix` and `rustix` don't expose it, and `thread-priority` cannot stop children from inheriting the policy. Running
//! `chrt` would depend on a disk that may hang, and would lose the agent's file capabilities.
#![allow(unsafe_code)]

use nix::errno::Errno;

/// The lowest real-time priority, which still preempts all normal threads.
const PRIORITY: i32 = 1;

/// Switches the calling thread to `SCHED_RR`. Its child threads and processes use normal scheduling.
pub(super) fn set_realtime() -> nix::Result<()> {
    let parameters = libc::sched_param {
        sched_priority: PRIORITY,
    };
    let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
    // SAFETY: pid 0 is the calling thread. `parameters` outlives the call, which does not retain the pointer.
    Errno::result(unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) }).map(drop)
}
