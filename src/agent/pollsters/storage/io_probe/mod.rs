//! Reads files and block devices through a helper process, so that a hung read cannot block the agent.
//!
//! The helper is this program, started with [`HELPER_FLAG`]. A single helper serves all paths and survives reloads. A
//! new helper is started only after the previous one has exited. Requests and results are lines of JSON on the helper's
//! standard input and output.

pub(crate) mod helper;
mod messages;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use parking_lot::Mutex;

pub(crate) use self::messages::ReadResult;
use self::messages::{Access, Request, Response};

/// The only argument of the helper process.
pub(crate) const HELPER_FLAG: &str = "--io-probe-helper";

/// Additional time to wait for the helper's response after a read's timeout. The helper reports timeouts itself, so a
/// missing response indicates a local fault.
const HELPER_GRACE: Duration = Duration::from_secs(5);

static HELPER: Mutex<Option<Helper>> = Mutex::new(None);

/// The result channel of each pending request, keyed by request ID. `None` after [`close_requests`].
type PendingRequests = Arc<Mutex<Option<BTreeMap<u64, Sender<ReadResult>>>>>;

/// The agent's handle to the helper process.
struct Helper {
    child: Child,
    pending: PendingRequests,
    next_id: u64,
}

/// Reads the first block of a file or device, bypassing the page cache.
pub(crate) fn read(path: &Path, timeout: Duration) -> ReadResult {
    request(Access::Read, path, timeout)
}

/// Checks that the server of a mounted file system responds. This needs no permission on the mount point itself.
pub(crate) fn stat(mount_point: &Path, timeout: Duration) -> ReadResult {
    request(Access::Stat, mount_point, timeout)
}

/// Checks whether a file system on which a read hangs still gets answers from its server.
pub(crate) fn recheck(mount_point: &Path, timeout: Duration) -> ReadResult {
    request(Access::Recheck, mount_point, timeout)
}

/// Sends a request to the helper and waits for the result. A helper that does not respond is killed.
fn request(access: Access, path: &Path, timeout: Duration) -> ReadResult {
    let failed = |why: &str| ReadResult::Inconclusive(format!("the I/O probe process {why}"));
    let (helper_pid, response) = match send_to_running_helper(access, path, timeout) {
        Ok(sent) => sent,
        Err(error) => return failed(&format!("is unavailable: {error}")),
    };
    match response.recv_timeout(timeout + HELPER_GRACE) {
        Ok(result) => result,
        Err(_) => {
            kill_helper(helper_pid);
            failed("did not respond")
        }
    }
}

/// Kills the helper with this PID, unless another request has already replaced it.
fn kill_helper(pid: u32) {
    let mut current = HELPER.lock();
    if let Some(helper) = current.as_mut()
        && helper.child.id() == pid
    {
        helper.kill();
    }
}

/// Sends a request, starting the helper if needed. Returns the helper's PID and the channel that receives the result.
fn send_to_running_helper(
    access: Access,
    path: &Path,
    timeout: Duration,
) -> io::Result<(u32, Receiver<ReadResult>)> {
    let mut current = HELPER.lock();
    if current.as_mut().is_some_and(Helper::has_exited) {
        *current = None;
    }
    let helper = match &mut *current {
        Some(helper) => helper,
        None => current.insert(Helper::start()?),
    };
    match helper.send(access, path, timeout) {
        Ok(response) => Ok((helper.child.id(), response)),
        Err(error) => {
            helper.kill();
            Err(error)
        }
    }
}

/// Passes each response to the request that waits for it, until the helper's output ends or is invalid.
fn forward_responses(output: ChildStdout, pending: &PendingRequests) {
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else {
            return;
        };
        let Ok(Response { id, result }) = serde_json::from_str::<Response>(&line) else {
            return;
        };
        if let Some(senders) = pending.lock().as_mut()
            && let Some(sender) = senders.remove(&id)
        {
            let _ = sender.send(result);
        }
    }
}

/// Fails all pending requests at once, by dropping their channels, and rejects new ones.
fn close_requests(pending: &PendingRequests) {
    *pending.lock() = None;
}

/// Starts the helper process, with pipes for its standard input and output.
fn spawn_process() -> io::Result<Child> {
    // Keep the helper from inheriting any descriptor after stdin, stdout and stderr. The empty list means no
    // exceptions.
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
    // The environment may hold secrets, so pass on only what the dynamic loader needs.
    let library_path = std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH");
    // This link works even after an upgrade has replaced the program's file.
    Command::new("/proc/self/exe")
        .arg0(helper::NAME)
        .arg(HELPER_FLAG)
        .current_dir("/")
        .env_clear()
        .envs(library_path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
}

impl Helper {
    /// Starts the process, and a thread that reads its responses.
    fn start() -> io::Result<Self> {
        let mut helper = Helper {
            child: spawn_process()?,
            pending: Arc::new(Mutex::new(Some(BTreeMap::new()))),
            next_id: 0,
        };
        let output = helper.child.stdout.take();
        let pending = Arc::clone(&helper.pending);
        let receive = move || {
            if let Some(output) = output {
                forward_responses(output, &pending);
            }
            close_requests(&pending);
        };
        let thread = std::thread::Builder::new().name("io probe".into());
        if thread.spawn(receive).is_err() {
            // The killed helper is still returned, so that a later request reaps its process.
            helper.kill();
        }
        Ok(helper)
    }

    fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Writes a request to the helper's input. Returns the channel that receives the result.
    fn send(
        &mut self,
        access: Access,
        path: &Path,
        timeout: Duration,
    ) -> io::Result<Receiver<ReadResult>> {
        let (sender, receiver) = mpsc::channel();
        let id = self.next_id;
        self.next_id += 1;
        let request = Request {
            id,
            access,
            path: path.to_owned(),
            timeout,
        };
        let line = serde_json::to_string(&request)? + "\n";
        let still_exiting = || io::Error::other("the previous one has not exited");
        match self.pending.lock().as_mut() {
            Some(senders) => senders.insert(id, sender),
            // The helper was killed, or its output has ended.
            None => return Err(still_exiting()),
        };
        let input = self.child.stdin.as_mut().ok_or_else(still_exiting)?;
        input.write_all(line.as_bytes())?;
        Ok(receiver)
    }

    /// Kills the helper without waiting, because a read in uninterruptible sleep delays its exit.
    fn kill(&mut self) {
        let _ = self.child.kill();
        close_requests(&self.pending);
    }
}
