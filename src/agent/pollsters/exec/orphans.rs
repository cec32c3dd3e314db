//! Spawns commands and finds the processes they leave behind.
//!
//! An *orphan* is a process that outlives the command that started it. The agent is a child subreaper, which means that
//! Linux makes it the new parent of such processes, so that it can kill them and *reap* them (collect their exit
//! status). Commands are the only children of the agent that create a new session. Any child outside the agent's
//! session therefore comes from a command.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ha_support::clock;
use nix::poll::{PollFd, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgid, getsid};
use parking_lot::Mutex;

/// Time limit for killing a command's leftover processes. Killing takes a millisecond, unless a process is blocked in
/// the kernel or forks faster than the scan finds it. The agent tries again to kill survivors after the next command.
const SWEEP_MAX: Duration = Duration::from_millis(500);
/// Pause between scans for orphans.
const SWEEP_PAUSE_MS: u8 = 2;
/// The first file descriptor that a command must not inherit, after stdin, stdout and stderr.
const FIRST_FOREIGN_DESCRIPTOR: i32 = 3;

/// Pids of the running commands, which are also their session IDs. Children are reaped only under this lock, so a pid
/// cannot be reused between a scan and a kill.
static RUNNING: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Spawns a command, whose first action must be to create its own session.
pub(super) fn start(command: &mut Command) -> io::Result<(Child, Pid)> {
    let mut running = RUNNING.lock();
    prctl::set_child_subreaper(true)?;
    // The agent's own descriptors are already close-on-exec, but inherited ones may not be.
    close_fds::set_fds_cloexec_threadsafe(FIRST_FOREIGN_DESCRIPTOR, &[]);
    let child = command.spawn()?;
    let pid = i32::try_from(child.id()).map_err(io::Error::other)?;
    running.insert(pid);
    Ok((child, Pid::from_raw(pid)))
}

/// Kills a command and all its descendants, and discards its exit status. Returns false if a process survives.
pub(super) fn kill_with_descendants(command: Pid) -> bool {
    let mut running = RUNNING.lock();
    // Kill the group, and also the process in case it has not yet created its group.
    let _ = killpg(command, Signal::SIGKILL);
    let _ = kill(command, Signal::SIGKILL);
    running.remove(&command.as_raw());
    drop(running);
    // Reap the command by pid: before it creates its session, it looks like any other child of the agent.
    if !reap(command, clock::now() + SWEEP_MAX) {
        return false;
    }
    kill_orphans(clock::now() + SWEEP_MAX)
}

/// Reaps a killed process. Returns false on timeout.
fn reap(killed: Pid, deadline: Instant) -> bool {
    loop {
        let guard = RUNNING.lock();
        let status = waitpid(killed, Some(WaitPidFlag::WNOHANG));
        drop(guard);
        // An error also ends the wait: it means that a concurrent `kill_orphans` has already reaped the process.
        if status != Ok(WaitStatus::StillAlive) {
            return true;
        }
        if clock::now() >= deadline {
            return false;
        }
        pause();
    }
}

/// Kills and reaps all orphans. Returns false if some remain at the deadline.
fn kill_orphans(deadline: Instant) -> bool {
    let mut previous_scan = None;
    loop {
        let running = RUNNING.lock();
        let orphans = find_orphans(&running);
        for Orphan { pid, group } in &orphans {
            // Kill the whole group at once, in case two processes keep restarting each other.
            let _ = killpg(*group, Signal::SIGKILL);
            let _ = kill(*pid, Signal::SIGKILL);
            let _ = waitpid(*pid, Some(WaitPidFlag::WNOHANG));
        }
        drop(running);
        let is_unchanged = previous_scan.as_ref() == Some(&orphans);
        // Require two empty scans, because a scan can miss a process while the list changes.
        if orphans.is_empty() && is_unchanged {
            return true;
        }
        if clock::now() >= deadline {
            return false;
        }
        // Pause only if the list is unchanged. A process that repeatedly forks and exits is caught only by rescanning
        // at once.
        if is_unchanged {
            pause();
        }
        previous_scan = Some(orphans);
    }
}

/// A process that a finished command has left behind.
#[derive(PartialEq)]
struct Orphan {
    pid: Pid,
    group: Pid,
}

/// Returns the children that belong neither to the agent's session nor to a running command.
fn find_orphans(running: &BTreeSet<i32>) -> Vec<Orphan> {
    let mut orphans = Vec::new();
    for pid in list_children() {
        // The lookup fails for a process that no longer exists.
        let Ok(session) = getsid(Some(pid)) else {
            continue;
        };
        let Ok(agent_session) = getsid(None) else {
            continue;
        };
        let is_of_running_command =
            running.contains(&pid.as_raw()) || running.contains(&session.as_raw());
        if session == agent_session || is_of_running_command {
            continue;
        }
        if let Ok(group) = getpgid(Some(pid)) {
            orphans.push(Orphan { pid, group });
        }
    }
    orphans
}

/// Returns the children of all threads of the agent.
fn list_children() -> Vec<Pid> {
    let Ok(tasks) = fs::read_dir("/proc/self/task") else {
        return Vec::new();
    };
    // Ignore threads that have just exited; they have no children.
    let lists: String = tasks
        .flatten()
        .filter_map(|task| fs::read_to_string(task.path().join("children")).ok())
        .collect();
    lists
        .split_ascii_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .map(Pid::from_raw)
        .collect()
}

/// Sleeps for [`SWEEP_PAUSE_MS`], by polling an empty set of descriptors.
fn pause() {
    let no_descriptors: &mut [PollFd<'_>] = &mut [];
    let _ = poll(no_descriptors, PollTimeout::from(SWEEP_PAUSE_MS));
}
