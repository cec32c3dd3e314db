//! Starts, signals and stops child processes, and captures their logs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{wait_for, wait_until};

/// How long `Drop` waits for a killed process to exit.
const KILL_LIMIT: Duration = Duration::from_secs(5);

/// A child process, which is killed on drop even if the test fails.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts a process with stdout and stderr appended to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let file = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("open the log");
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("share the log"))
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Process {
            child,
            log: log.to_owned(),
        }
    }

    /// Starts a process with the given stdout, and stderr in a file.
    pub fn start_with_stdout(command: &mut Command, stdout: Stdio, errors: &Path) -> Self {
        let child = command
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(File::create(errors).expect("open the log"))
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Process {
            child,
            log: errors.to_owned(),
        }
    }

    /// Starts a process with the given stderr, and stdout in a file.
    pub fn start_with_stderr(command: &mut Command, stderr: Stdio, stdout: &Path) -> Self {
        let child = command
            .stdin(Stdio::null())
            .stdout(File::create(stdout).expect("open the log"))
            .stderr(stderr)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Process {
            child,
            log: stdout.to_owned(),
        }
    }

    /// Returns a number from `/proc/PID/status`, such as `VmHWM`, the peak resident memory in kB.
    pub fn status(&self, name: &str) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let value = |line: &str| {
            line.strip_prefix(name)?
                .strip_prefix(':')
                .map(str::to_owned)
        };
        let value = text.lines().find_map(value);
        let value = value.unwrap_or_else(|| panic!("no {name} in {text}"));
        value.split_whitespace().next().unwrap().parse().unwrap()
    }

    /// Returns the pid. Wrapper commands exec the program, so this is the program's own pid.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends the process a signal; see [`signal`].
    pub fn signal(&self, which: Signal) {
        let pid = i32::try_from(self.child.id()).expect("a pid");
        signal(Pid::from_raw(pid), which);
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(mut self) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.wait()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.signal(Signal::SIGKILL);
        self.wait();
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process to end", || {
            self.child.try_wait().expect("wait for a child")
        })
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("poll a child").is_none()
    }

    /// Returns the output so far. Logging is asynchronous, so a line can lag behind the event that it describes; use
    /// [`Process::wait_for_log`] to wait for it.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains `words`.
    #[track_caller]
    pub fn wait_for_log(&self, words: &str) {
        wait_until(&format!("{words:?} in the log"), || {
            let log = self.log();
            log.contains(words).then_some(()).ok_or(log)
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = self.child.kill();
            // Bound the wait, because the process can block in the kernel while a disk is frozen.
            let deadline = clock::now() + KILL_LIMIT;
            while clock::now() < deadline && matches!(self.child.try_wait(), Ok(None)) {
                super::sleep_between_polls(super::PAUSE_MIN);
            }
        }
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.log());
        }
    }
}

/// Sends a signal. For SIGSTOP, also waits until every thread has stopped. On a busy machine, a server can otherwise
/// keep responding for some milliseconds.
pub fn signal(pid: Pid, signal: Signal) {
    kill(pid, signal).expect("signal a running process");
    if signal == Signal::SIGSTOP {
        wait_for("the process to stop", || {
            let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("its threads");
            let mut states = tasks.flatten().map(|task| state_letter(&task.path()));
            states.all(|state| state == Some('T')).then_some(())
        });
    }
}

/// Returns the state letter of a process or thread from `/proc`, or `None` if it has exited.
fn state_letter(folder: &Path) -> Option<char> {
    let stat = fs::read_to_string(folder.join("stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

/// Returns a process's CPU time in hundredths of a second.
pub fn ticks(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let times = fields.split_whitespace().skip(11).take(2);
    times.map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}
