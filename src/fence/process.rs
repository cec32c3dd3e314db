//! Runs a program so that neither it nor its children outlive the call.
//!
//! Each run has its own process group, which is killed in three cases:
//!
//! - If the call ends or is dropped, [`Group`] kills the group.
//! - If the daemon dies, a shell in the group sees its pipe from the daemon close and kills the group.
//! - If the daemon is frozen past the deadline, the program's parent process, `timeout`, kills the group.

use std::env;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout_at};

/// The default maximum output per stream. A program that writes more is killed.
const OUTPUT_BYTES_MAX: u64 = 256 << 10;

/// Directories that are searched after `PATH`, because `PATH` often lacks the `sbin` directories.
const STANDARD_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The environment variables that programs inherit. Other variables are withheld, because they may contain the daemon's
/// secrets or configure a proxy.
const INHERITED_VARIABLES: [&str; 5] = [
    "HOME",
    "TMPDIR",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];

/// When a call must end.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline {
    pub(super) at: Instant,
    timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        let at = Instant::from_std(clock::now()) + timeout;
        Deadline { at, timeout }
    }

    fn remaining(self) -> Duration {
        self.at.into_std().saturating_duration_since(clock::now())
    }
}

/// A program with its arguments and input. It has no `Debug`, because the input and environment hold secrets.
#[derive(Default)]
pub(super) struct Invocation<'a> {
    pub(super) program: &'a str,
    pub(super) arguments: Vec<&'a str>,
    pub(super) environment: &'a [(&'a str, OsString)],
    pub(super) input: String,
    /// Replaces the default limit for stdout.
    pub(super) output_bytes_max: Option<u64>,
}

/// A program's exit code and output.
pub(super) struct Output {
    /// The exit code; None if a signal killed the program.
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

/// Why running a program failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("not installed")]
    NotInstalled,
    /// The program could not be started, and so received no input.
    #[error("failed to start: {0}")]
    NotStarted(io::Error),
    #[error("timed out after {} s", .0.as_secs_f64())]
    TimedOut(Duration),
    #[error("{0}")]
    Failed(io::Error),
}

/// Finds an executable by name or absolute path.
pub(super) fn locate(program: &str) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| {
        let metadata = path.metadata();
        metadata.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let path = search_path();
    let directories = env::split_paths(&path).filter(|directory| directory.is_absolute());
    directories
        .map(|directory| directory.join(program))
        .find(is_executable)
}

/// Runs a program to its end. An exit code other than 0 is not an error.
pub(super) async fn run(
    invocation: &Invocation<'_>,
    deadline: Deadline,
) -> Result<Output, RunError> {
    let program = locate(invocation.program).ok_or(RunError::NotInstalled)?;
    let mut child = spawn(&program, invocation, deadline).map_err(RunError::NotStarted)?;
    let group = Group::watch(&child).map_err(RunError::NotStarted)?;
    let communication = communicate(&mut child, group, invocation);
    let Ok(result) = timeout_at(deadline.at, communication).await else {
        return Err(RunError::TimedOut(deadline.timeout));
    };
    let output = result.map_err(RunError::Failed)?;

    // The `timeout` program kills the group at the deadline, which may happen before the timer above fires.
    let was_killed = output.code.is_none();
    if was_killed && deadline.remaining().is_zero() {
        return Err(RunError::TimedOut(deadline.timeout));
    }
    Ok(output)
}

fn search_path() -> String {
    match env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{STANDARD_PATH}"),
        _ => STANDARD_PATH.to_owned(),
    }
}

/// Starts the program under `timeout`, in a new process group and with a minimal environment.
fn spawn(program: &Path, invocation: &Invocation<'_>, deadline: Deadline) -> io::Result<Child> {
    // Round the timeout up, because `timeout` treats 0 as no limit.
    let seconds = deadline.remaining().as_secs_f64() + 0.001;
    let inherited = INHERITED_VARIABLES
        .iter()
        .filter_map(|name| Some((name, env::var_os(name)?)));
    // With a bare name and its own `PATH`, the standard library would fork the whole daemon instead of using
    // `posix_spawn`.
    let timeout = locate("timeout").ok_or_else(|| io::Error::other("timeout is not installed"))?;
    Command::new(timeout)
        .args(["-s", "KILL", &format!("{seconds:.3}")])
        .arg(program)
        .args(&invocation.arguments)
        .env_clear()
        .envs(inherited)
        .env("PATH", search_path())
        .env("LC_ALL", "C.UTF-8")
        .envs(invocation.environment.iter().cloned())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

/// Writes the program's input, and collects its output and exit code.
async fn communicate(
    child: &mut Child,
    group: Group,
    invocation: &Invocation<'_>,
) -> io::Result<Output> {
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let status = async {
        if let Some(mut stdin) = stdin {
            // Ignore write errors: a program that exits without reading reports the cause in its output.
            let _ = stdin.write_all(invocation.input.as_bytes()).await;
        }
        let status = child.wait().await;
        // Kill leftover child processes, which would keep the pipes open.
        drop(group);
        status
    };
    let stdout = read_limited(
        stdout,
        invocation.output_bytes_max.unwrap_or(OUTPUT_BYTES_MAX),
    );
    let (status, stdout, stderr) =
        tokio::try_join!(status, stdout, read_limited(stderr, OUTPUT_BYTES_MAX))?;
    Ok(Output {
        code: status.code(),
        stdout,
        stderr,
    })
}

/// Reads a stream to its end. Fails if the stream has more than `bytes_max` bytes.
async fn read_limited(
    stream: Option<impl AsyncRead + Unpin>,
    bytes_max: u64,
) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // Allow one byte more, to tell output that just fits from output that is too long.
        let mut limited = stream.take(bytes_max + 1);
        limited.read_to_end(&mut bytes).await?;
        if limited.limit() == 0 {
            let message = format!("wrote more than {} KiB of output", bytes_max >> 10);
            return Err(io::Error::other(message));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Kills a process group when dropped.
struct Group {
    id: Pid,
    /// The shell that kills the group if the daemon dies. Until the shell is reaped, it remains a member of the group,
    /// which also prevents reuse of the group's ID.
    _watcher: Child,
}

impl Group {
    /// Adds the watcher shell to the process group of `leader`. If the shell cannot be started, the group is killed.
    fn watch(leader: &Child) -> io::Result<Self> {
        let id = leader.id().and_then(|id| i32::try_from(id).ok());
        let id = id.ok_or_else(|| io::Error::other("the process has no ID"))?;
        // The shell blocks reading a pipe to which the daemon never writes. If the daemon dies, the pipe closes and
        // `read` returns. `kill -KILL 0` then kills the shell's whole process group.
        let watcher = Command::new("/bin/sh")
            .args(["-c", "read -r line; kill -KILL 0"])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(id)
            .spawn();
        let id = Pid::from_raw(id);
        let _watcher = watcher.inspect_err(|_| kill_group(id))?;
        Ok(Group { id, _watcher })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        kill_group(self.id);
    }
}

fn kill_group(id: Pid) {
    // `killpg` fails only if no process is left to kill.
    let _ = killpg(id, Signal::SIGKILL);
}
