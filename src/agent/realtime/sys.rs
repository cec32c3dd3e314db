//! Wraps the libc call that sets a thread's scheduling policy.
//!
//! `nix` and `rustix` don't expose it, and `thread-priority` cannot stop children from inheriting the policy. Running
//! `chrt` would depend on a disk that may hang, and would lose the agent's file capabilities.
#![allow(unsafe_code)]

use nix::errno::Errno;

/// The lowest priority with which a thread goes before all ordinary ones.
const PRIORITY: i32 = 1;

/// Gives the calling thread SCHED_RR. Threads and processes that it starts are ordinary.
pub(super) fn go_first() -> nix::Result<()> {
    let parameters = libc::sched_param {
        sched_priority: PRIORITY,
    };
    let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
    // SAFETY: 0 is the calling thread, and the parameters live until the call returns, which keeps
    // nothing of them.
    Errno::result(unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) }).map(drop)
}
