//! Runs an external command with limits on time, output, memory and privileges.
//!
//! The command inherits no input, environment or file descriptors. When it ends, all its descendants are killed.
//!
//! util-linux's `setsid`, `setpriv` and `prlimit` apply the limits ([`wrap`]), which avoids running our own code
//! between fork and exec. If they are missing, the command is not run.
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

use ha_config::CommandLine;
use ha_model::{FailReason, Secret};
use ha_support::clock;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, User, geteuid};

use self::wrap::Privileges;

/// Bytes of stderr that are kept for the log. The rest is read and discarded.
const STDERR_KEPT_MAX: usize = 2048;

/// Maximum stderr output in bytes. Stderr is used only for logging. A command that exceeds this limit is killed, as it
/// is for too much output on stdout.
const STDERR_BYTES_MAX: usize = 1 << 20;

/// Maximum sleep while supervising a command. Output wakes the thread at once, but an exit must be polled for.
const EXIT_POLL_MAX: Duration = Duration::from_millis(10);

/// Bytes per read from a pipe.
const CHUNK_BYTES: usize = 8192;
/// Maximum number of reads from a pipe between two checks of the deadline.
const CHUNKS_AT_ONCE: usize = 32;

/// The command's `PATH`. The only other environment variable is `LANG=C`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Exit codes with which util-linux, shells and `env` report that a program could not be executed.
const EXEC_FAILURE_CODES: [i32; 2] = [126, 127];

/// A request to run a command.
#[derive(Debug, Clone, Copy)]
pub struct CommandOrder<'a> {
    /// The program and its configured arguments.
    pub command: &'a CommandLine,
    /// Additional arguments, appended to the configured ones.
    pub more: &'a [&'a str],
    /// The user that runs the command if the agent is root. If the agent is not root, the command runs as the agent's
    /// user without capabilities. In both cases the command cannot gain privileges. With `None`, the command keeps all
    /// privileges of the agent.
    pub user: Option<&'a str>,
    /// Resource limits.
    pub limits: CommandLimits,
}

/// Resource limits of a command.
#[derive(Debug, Clone, Copy)]
pub struct CommandLimits {
    /// Timeout after which the command is killed.
    pub time: Duration,
    /// Maximum size of stdout.
    pub output_bytes: usize,
    /// Address space limit for each of the command's processes.
    pub memory_bytes: u64,
}

/// The way in which a command terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandEnd {
    /// The command exited with this status.
    Exited(i32),
    /// The command was killed by this signal, which the agent did not send.
    Died(i32),
    /// The command exceeded its timeout and was killed.
    TimedOut,
    /// The command exceeded an output limit and was killed.
    Flooded,
    /// The command was killed because the agent is shutting down.
    Ended,
    /// The command could not be started, or its limits could not be applied.
    NotStarted,
}

impl CommandEnd {
    /// Returns the failure reason; `None` for a normal exit or an agent shutdown.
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

/// The result of running a command.
#[derive(Debug)]
pub struct CommandReport {
    /// How the command ended.
    pub end: CommandEnd,
    /// The command's stdout; empty if it exceeded an output limit.
    pub output: Vec<u8>,
    /// The beginning of the stderr output of the command or its wrappers, sanitized for logging.
    pub errors: String,
    /// Whether all of the command's descendants have terminated.
    pub is_clean: bool,
}

/// Runs a command and waits until it exits, it exceeds a limit, or the agent's shutdown flag `ending` is set.
pub fn run(order: &CommandOrder<'_>, ending: &AtomicBool) -> CommandReport {
    let deadline = clock::now() + order.limits.time;
    let report = match RunningCommand::start(order) {
        Ok(running) => running.supervise(deadline, ending),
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

/// A started command, and the pipes of its stdout and stderr.
struct RunningCommand {
    pid: Pid,
    stdout: Pipe<ChildStdout>,
    stderr: Pipe<ChildStderr>,
}

impl RunningCommand {
    fn start(order: &CommandOrder<'_>) -> io::Result<Self> {
        let prefix =
            wrap::command_prefix(resolve_privileges(order.user)?, order.limits.memory_bytes);
        let (wrapper, wrapper_arguments) =
            prefix.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let arguments = order.command.arguments.iter().map(Secret::expose);
        let (mut child, pid) = orphans::start(
            Command::new(wrapper)
                .args(wrapper_arguments)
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
        // Keep one byte more than the limit, so that a full buffer means that the limit was exceeded.
        let stdout_kept_max = order.limits.output_bytes.saturating_add(1);
        Ok(RunningCommand {
            pid,
            stdout: Pipe::new(child.stdout.take(), stdout_kept_max),
            stderr: Pipe::new(child.stderr.take(), STDERR_KEPT_MAX),
        })
    }

    /// Collects the output until the command exits, exceeds a limit, or `ending` is set. Then kills all its processes.
    fn supervise(mut self, deadline: Instant, ending: &AtomicBool) -> CommandReport {
        let end = self.wait_for_end(deadline, ending);
        let is_clean = orphans::kill_with_descendants(self.pid);
        // All writers have exited, but output may remain in the pipes.
        self.read_pipes();
        let end = match end {
            CommandEnd::Exited(_) if self.exceeds_output_limit() => CommandEnd::Flooded,
            CommandEnd::Exited(status) if EXEC_FAILURE_CODES.contains(&status) => {
                CommandEnd::NotStarted
            }
            other => other,
        };
        if end == CommandEnd::Flooded {
            self.stdout.kept.clear();
        }
        CommandReport {
            end,
            output: self.stdout.kept,
            errors: sanitize(&self.stderr.kept),
            is_clean,
        }
    }

    /// Reads the command's output until it exits or must be killed, and returns the reason.
    fn wait_for_end(&mut self, deadline: Instant, ending: &AtomicBool) -> CommandEnd {
        loop {
            self.read_pipes();
            let now = clock::now();
            if self.exceeds_output_limit() {
                return CommandEnd::Flooded;
            }
            if let Some(end) = self.peek_exit_status() {
                return end;
            }
            if now >= deadline {
                return CommandEnd::TimedOut;
            }
            if ending.load(Ordering::Relaxed) {
                return CommandEnd::Ended;
            }
            self.wait_for_output(deadline.saturating_duration_since(now));
        }
    }

    fn read_pipes(&mut self) {
        self.stdout.read();
        self.stderr.read();
    }

    fn exceeds_output_limit(&self) -> bool {
        let is_stdout_buffer_full = self.stdout.total_bytes >= self.stdout.kept_max;
        is_stdout_buffer_full || self.stderr.total_bytes > STDERR_BYTES_MAX
    }

    /// Returns how the command ended, or `None` if it is still running. The process is not reaped, so that its pid
    /// cannot be reused before its group is killed.
    fn peek_exit_status(&self) -> Option<CommandEnd> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid), flags) {
            Ok(WaitStatus::Exited(_, status)) => Some(CommandEnd::Exited(status)),
            Ok(WaitStatus::Signaled(_, signal, _)) => Some(CommandEnd::Died(signal as i32)),
            Ok(_) => None,
            // Nothing else reaps (collects the exit status of) a running command, so an error means that the process no
            // longer exists.
            Err(_) => Some(CommandEnd::NotStarted),
        }
    }

    /// Sleeps until output is available, or for at most [`EXIT_POLL_MAX`].
    fn wait_for_output(&self, left: Duration) {
        let stdout = self.stdout.pipe.as_ref().map(AsFd::as_fd);
        let stderr = self.stderr.pipe.as_ref().map(AsFd::as_fd);
        let open = stdout.into_iter().chain(stderr);
        let mut waiting: Vec<_> = open.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = PollTimeout::try_from(left.min(EXIT_POLL_MAX)).unwrap_or(PollTimeout::ZERO);
        // An interrupted or failed sleep only causes an early check.
        let _ = poll(&mut waiting, timeout);
    }
}

/// The read end of a pipe, and the data read from it.
struct Pipe<R> {
    /// `None` after end-of-file or an error.
    pipe: Option<R>,
    kept: Vec<u8>,
    kept_max: usize,
    /// Total bytes read, including discarded ones.
    total_bytes: usize,
}

impl<R: Read + AsFd> Pipe<R> {
    fn new(pipe: Option<R>, kept_max: usize) -> Self {
        // Use only a non-blocking pipe, because a blocking read could hang forever.
        let pipe = pipe.filter(|pipe| fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).is_ok());
        Pipe {
            pipe,
            kept: Vec::new(),
            kept_max,
            total_bytes: 0,
        }
    }

    /// Reads the available data, keeping the first `kept_max` bytes of the stream.
    fn read(&mut self) {
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..CHUNKS_AT_ONCE {
            let Some(pipe) = &mut self.pipe else {
                return;
            };
            match pipe.read(&mut chunk) {
                Ok(0) => self.pipe = None,
                Ok(count) => {
                    self.total_bytes = self.total_bytes.saturating_add(count);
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

/// Returns the privileges for a command that should run as `user`; see [`CommandOrder::user`].
fn resolve_privileges(user: Option<&str>) -> io::Result<Privileges> {
    let Some(user) = user else {
        return Ok(Privileges::Kept);
    };
    if !geteuid().is_root() {
        return Ok(Privileges::WithoutCapabilities);
    }
    let account = User::from_name(user)?;
    let account = account.ok_or_else(|| io::Error::other(format!("user {user} does not exist")))?;
    if account.uid.is_root() {
        let message = format!("user {user} has uid 0; expected an unprivileged user");
        return Err(io::Error::other(message));
    }
    Ok(Privileges::OtherUser {
        uid: account.uid.as_raw(),
        gid: account.gid.as_raw(),
    })
}

/// Converts output to a single line without control characters.
fn sanitize(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace(char::is_control, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_stderr_has_no_control_characters() {
        assert_eq!(sanitize(b"a\x1b[2Jb\n\tc \xff\x07\r\n"), "a[2Jb c \u{fffd}");
        assert_eq!(sanitize(b""), "");
    }
}
