//! Spawns commands and finds the processes they leave behind.
//!
//! The agent is a child subreaper, so orphans are reparented to it. A child outside the agent's session must come from a
//! command, because nothing else that the agent starts changes session.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpgid, getsid};
use parking_lot::Mutex;

use crate::clock;

/// How long to go on killing what a command left behind. Killing takes a millisecond; what takes
/// longer hangs in the kernel, or forks faster than it is found. It is looked for again after the
/// next run.
const SWEEP_MAX: Duration = Duration::from_millis(500);
/// The time between two looks.
const SWEEP_PAUSE_MS: u8 = 2;
/// The first descriptor that a command must not inherit: the three before it are the command's own.
const FIRST_FOREIGN_DESCRIPTOR: i32 = 3;

/// The commands that run, by pid, which is their session's too. Nobody but a sweep reaps, and only
/// while it holds this lock: so no number is anybody else's between a look and a kill.
static RUNNING: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Starts a command that makes a session of its own before anything else.
pub(super) fn start(command: &mut Command) -> io::Result<(Child, Pid)> {
    let mut running = RUNNING.lock();
    prctl::set_child_subreaper(true)?;
    // Ours are all marked already; what whoever started us left open without a mark is not.
    close_fds::set_fds_cloexec_threadsafe(FIRST_FOREIGN_DESCRIPTOR, &[]);
    let child = command.spawn()?;
    let pid = i32::try_from(child.id()).map_err(io::Error::other)?;
    running.insert(pid);
    Ok((child, Pid::from_raw(pid)))
}

/// Ends a command, if it hasn't ended, with everything that it started and left; false if something
/// is still there. Its status is gone afterwards.
pub(super) fn end(command: Pid) -> bool {
    let mut running = RUNNING.lock();
    // Its group and, in case it hadn't got as far as making one, itself.
    let _ = killpg(command, Signal::SIGKILL);
    let _ = kill(command, Signal::SIGKILL);
    running.remove(&command.as_raw());
    drop(running);
    // Until it has made its session, it can't be told from the agent's other children.
    reap_from(command, clock::now() + SWEEP_MAX) && sweep(clock::now() + SWEEP_MAX)
}

/// Waits for the end of a process that was killed; false if it takes too long.
fn reap_from(killed: Pid, deadline: Instant) -> bool {
    loop {
        let guard = RUNNING.lock();
        match waitpid(killed, Some(WaitPidFlag::WNOHANG)) {
            Ok(status) if status.pid().is_none() => {}
            // Gone, or another sweep was faster.
            Ok(_) | Err(_) => return true,
        }
        drop(guard);
        if clock::now() >= deadline {
            return false;
        }
        pause();
    }
}

/// Kills and reaps orphans until there are none; false if some are left at the deadline.
fn sweep(deadline: Instant) -> bool {
    let mut before = None;
    loop {
        let running = RUNNING.lock();
        let found = orphans(&running);
        for (pid, group) in &found {
            // Its whole group at once, so that two that start each other again are both gone.
            let _ = killpg(*group, Signal::SIGKILL);
            let _ = kill(*pid, Signal::SIGKILL);
            let _ = waitpid(*pid, Some(WaitPidFlag::WNOHANG));
        }
        drop(running);
        let is_same = before.as_ref() == Some(&found);
        // Twice, because a list that is read while it changes may lack one.
        if found.is_empty() && is_same {
            return true;
        }
        if clock::now() >= deadline {
            return false;
        }
        // Others than before: something forks and exits again and again, and is caught only by
        // whoever is faster.
        if is_same {
            pause();
        }
        before = Some(found);
    }
}

/// Children of ours in another session than ours and in none of a command that still runs, each with its group.
fn orphans(running: &BTreeSet<i32>) -> Vec<(Pid, Pid)> {
    let runs = |pid: Pid| running.contains(&pid.as_raw());
    let orphan = |pid: Pid| {
        let session = getsid(Some(pid)).ok()?;
        let is_orphan = session != getsid(None).ok()? && !runs(pid) && !runs(session);
        is_orphan.then_some((pid, getpgid(Some(pid)).ok()?))
    };
    children().into_iter().filter_map(orphan).collect()
}

fn children() -> Vec<Pid> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten();
    // A thread that has just ended has no children any more.
    let lists =
        tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("children")).ok());
    let lists: String = lists.collect();
    let pids = lists.split_ascii_whitespace();
    pids.filter_map(|pid| Some(Pid::from_raw(pid.parse().ok()?)))
        .collect()
}

fn pause() {
    let nothing: &mut [PollFd<'_>] = &mut [];
    let _ = poll(nothing, PollTimeout::from(SWEEP_PAUSE_MS));
}
