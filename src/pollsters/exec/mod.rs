//! Runs an external command with limits on time, output, memory and privileges.
//!
//! The command inherits no input, environment or file descriptors. When it ends, all its descendants are killed.
//!
//! util-linux's `setsid`, `setpriv` and `prlimit` apply the limits ([`wrap`]), which avoids running our own code between
//! fork and exec. If they are missing, the command is not run.
//!
//! Nothing waits for end-of-file on a pipe, because an escaped process could hold it open forever.

pub(super) mod log;
mod orphans;
mod wrap;

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::process::{ChildStderr, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, User, geteuid};

use self::wrap::Privileges;
use crate::clock;
use crate::config::CommandLine;
use crate::model::{FailReason, Secret};

/// What is kept of standard error for the log; the rest is read and forgotten.
const ERRORS_KEPT_MAX: usize = 2048;

/// The most that a command may print to standard error. It is never used but for the log, and a
/// command that prints more is killed like one that floods standard output.
const ERRORS_BYTES_MAX: usize = 1 << 20;

/// The longest sleep of whoever watches a command: the kernel tells of output at once, of an end
/// only whoever asks.
const LOOK_MAX: Duration = Duration::from_millis(10);

/// How much is read at a time, and how often before the clock is looked at.
const CHUNK: usize = 8192;
const CHUNKS_AT_ONCE: usize = 32;

/// Everything that a command finds in its environment, with `LANG=C`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Exit codes by which util-linux, shells and `env` say that there was nothing to start.
const NOT_STARTED: [i32; 2] = [126, 127];

/// A command to be run.
#[derive(Debug, Clone, Copy)]
pub struct CommandOrder<'a> {
    /// What to run.
    pub command: &'a CommandLine,
    /// What comes after its own arguments.
    pub more: &'a [&'a str],
    /// The user whose privileges it has, if we are root; else our own, without capabilities. It can't gain any
    /// either. None if it keeps those of this process, all of them.
    pub user: Option<&'a str>,
    /// How much of what it may use.
    pub limits: CommandLimits,
}

/// How much a command may use.
#[derive(Debug, Clone, Copy)]
pub struct CommandLimits {
    /// When it is killed.
    pub time: Duration,
    /// What it may print to standard output.
    pub output_bytes: usize,
    /// The address space of each of its processes.
    pub memory_bytes: u64,
}

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandEnd {
    /// By itself, with this status.
    Exited(i32),
    /// By this signal, and not by our hand.
    Died(i32),
    /// It ran into its deadline and was killed.
    TimedOut,
    /// It printed too much and was killed.
    Flooded,
    /// It was killed because the agent ends.
    Ended,
    /// It couldn't be started, or not within its limits.
    NotStarted,
}

impl CommandEnd {
    /// Why it has nothing to say that counts; None if it ended by itself, or because the agent ends.
    pub fn failure(self) -> Option<FailReason> {
        match self {
            CommandEnd::Exited(_) | CommandEnd::Ended => None,
            CommandEnd::Died(_) => Some(FailReason::PluginCrashed),
            CommandEnd::TimedOut => Some(FailReason::PluginTimeout),
            CommandEnd::Flooded => Some(FailReason::PluginOutput),
            CommandEnd::NotStarted => Some(FailReason::PluginMissing),
        }
    }
}

/// What became of a command.
#[derive(Debug)]
pub struct CommandReport {
    /// How it ended.
    pub end: CommandEnd,
    /// What it printed to standard output, unless it printed too much.
    pub output: Vec<u8>,
    /// The head of what it, or whatever was to start it, printed to standard error; fit for a log.
    pub errors: String,
    /// Whether everything that it started is gone.
    pub is_clean: bool,
}

/// Runs it and waits for its end, but no longer than its limits say, or until `ending`.
pub fn run(order: &CommandOrder<'_>, ending: &AtomicBool) -> CommandReport {
    let deadline = clock::now() + order.limits.time;
    let report = match RunningCommand::start(order) {
        Ok(running) => running.watch(deadline, ending),
        Err(error) => CommandReport {
            end: CommandEnd::NotStarted,
            output: Vec::new(),
            errors: error.to_string(),
            is_clean: true,
        },
    };
    if !report.is_clean {
        let command = &order.command.program;
        tracing::warn!(
            command,
            "failed to kill all child processes of a pollster command: they are blocked in the kernel or fork too fast"
        );
    }
    report
}

/// A command that was started.
struct RunningCommand {
    pid: Pid,
    output: Pipe<ChildStdout>,
    errors: Pipe<ChildStderr>,
}

impl RunningCommand {
    fn start(order: &CommandOrder<'_>) -> io::Result<Self> {
        let before = wrap::before(privileges(order.user)?, order.limits.memory_bytes);
        let (first, others) = before.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let arguments = order.command.arguments.iter().map(Secret::expose);
        let (mut child, pid) = orphans::start(
            Command::new(first)
                .args(others)
                .arg(&order.command.program)
                .args(arguments)
                .args(order.more)
                .env_clear()
                .env("PATH", PATH)
                .env("LANG", "C")
                .current_dir("/")
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped()),
        )?;
        Ok(RunningCommand {
            pid,
            // A little more than is allowed, to know of it.
            output: Pipe::new(
                child.stdout.take(),
                order.limits.output_bytes.saturating_add(1),
            ),
            errors: Pipe::new(child.stderr.take(), ERRORS_KEPT_MAX),
        })
    }

    fn watch(mut self, deadline: Instant, ending: &AtomicBool) -> CommandReport {
        let end = loop {
            self.read();
            let now = clock::now();
            if self.is_flood() {
                break CommandEnd::Flooded;
            } else if let Some(end) = self.ended() {
                break end;
            } else if now >= deadline {
                break CommandEnd::TimedOut;
            } else if ending.load(Ordering::Relaxed) {
                break CommandEnd::Ended;
            }
            self.wait(deadline.saturating_duration_since(now));
        };
        let is_clean = orphans::end(self.pid);
        // What it had printed before it ended may still be in the pipe, and nobody writes any more.
        self.read();
        let end = match end {
            CommandEnd::Exited(_) if self.is_flood() => CommandEnd::Flooded,
            CommandEnd::Exited(status) if NOT_STARTED.contains(&status) => CommandEnd::NotStarted,
            other => other,
        };
        if end == CommandEnd::Flooded {
            self.output.kept.clear();
        }
        CommandReport {
            end,
            output: self.output.kept,
            errors: for_the_log(&self.errors.kept),
            is_clean,
        }
    }

    fn read(&mut self) {
        self.output.read();
        self.errors.read();
    }

    fn is_flood(&self) -> bool {
        self.output.bytes >= self.output.kept_max || self.errors.bytes > ERRORS_BYTES_MAX
    }

    /// How it ended, if it has. It is left unreaped, so that its number stays its own until its
    /// group is killed.
    fn ended(&self) -> Option<CommandEnd> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid), flags) {
            Ok(WaitStatus::Exited(_, status)) => Some(CommandEnd::Exited(status)),
            Ok(WaitStatus::Signaled(_, signal, _)) => Some(CommandEnd::Died(signal as i32)),
            Ok(_) => None,
            // Nobody else waits for it; but if somebody had, it would have ended.
            Err(_) => Some(CommandEnd::NotStarted),
        }
    }

    /// Sleeps until there is something to read, or for a moment.
    fn wait(&self, left: Duration) {
        let output = self.output.pipe.as_ref().map(AsFd::as_fd);
        let errors = self.errors.pipe.as_ref().map(AsFd::as_fd);
        let open = output.into_iter().chain(errors);
        let mut waiting: Vec<_> = open.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = PollTimeout::try_from(left.min(LOOK_MAX)).unwrap_or(PollTimeout::ZERO);
        let _ = poll(&mut waiting, timeout);
    }
}

/// The end of a pipe that is ours, and what came through it.
struct Pipe<R> {
    /// None once nobody can write any more.
    pipe: Option<R>,
    kept: Vec<u8>,
    kept_max: usize,
    /// How much came, with what wasn't kept.
    bytes: usize,
}

impl<R: Read + AsFd> Pipe<R> {
    fn new(pipe: Option<R>, kept_max: usize) -> Self {
        // A read that may block could block for ever.
        let pipe = pipe.filter(|pipe| fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).is_ok());
        Pipe {
            pipe,
            kept: Vec::new(),
            kept_max,
            bytes: 0,
        }
    }

    /// Reads what is there, and keeps the first bytes of all.
    fn read(&mut self) {
        let mut chunk = [0; CHUNK];
        for _ in 0..CHUNKS_AT_ONCE {
            let Some(pipe) = &mut self.pipe else {
                return;
            };
            match pipe.read(&mut chunk) {
                Ok(0) => self.pipe = None,
                Ok(count) => {
                    self.bytes = self.bytes.saturating_add(count);
                    let room = self.kept_max.saturating_sub(self.kept.len());
                    self.kept.extend(chunk.iter().take(count.min(room)));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.pipe = None,
            }
        }
    }
}

fn privileges(user: Option<&str>) -> io::Result<Privileges> {
    let Some(user) = user else {
        return Ok(Privileges::Kept);
    };
    if !geteuid().is_root() {
        return Ok(Privileges::WithoutCapabilities);
    }
    let found = User::from_name(user)?;
    let found = found.ok_or_else(|| io::Error::other(format!("user {user} does not exist")))?;
    if found.uid.is_root() {
        let message = format!("user {user} has uid 0; expected an unprivileged user");
        return Err(io::Error::other(message));
    }
    Ok(Privileges::Of(found.uid.as_raw(), found.gid.as_raw()))
}

/// One line without anything that a terminal would obey.
fn for_the_log(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace(char::is_control, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_line_obeys_nobody() {
        assert_eq!(
            for_the_log(b"a\x1b[2Jb\n\tc \xff\x07\r\n"),
            "a[2Jb c \u{fffd}"
        );
        assert_eq!(for_the_log(b""), "");
    }
}
