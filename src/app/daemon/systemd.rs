//! Implements sd_notify(3): readiness, reload and shutdown notices, watchdog pings, and keeping a socket across restarts.

use std::io;
use std::io::IoSlice;
use std::net::UdpSocket;
use std::os::fd::{AsRawFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ha_support::clock;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use crate::Stop;
use crate::health::Health;
use crate::workers::Workers;

/// Timeout for sending a notification to systemd, after which it is dropped.
const SEND_LIMIT: Duration = Duration::from_secs(1);
/// Minimum interval between watchdog pings, however short the watchdog timeout is.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Interval between health checks if the systemd watchdog is disabled.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A service that has reported readiness to systemd.
pub struct Service {
    /// `None` if the process has no usable `$NOTIFY_SOCKET`, as when it runs outside systemd.
    notifier: Option<Arc<Notifier>>,
    /// Ends the watchdog thread.
    stop: Stop,
}

impl Service {
    /// Reports readiness, and starts a thread that pings the watchdog only while no component is stuck. An
    /// unconditional timer would not detect a hang.
    pub fn ready(health: Vec<Arc<dyn Health>>) -> Self {
        let service = Service {
            notifier: Notifier::from_environment().map(Arc::new),
            stop: Stop::default(),
        };
        service.notify("READY=1\nSTATUS=running");
        service.start_watchdog(health);
        service
    }

    fn start_watchdog(&self, health: Vec<Arc<dyn Health>>) {
        let Some(notifier) = self.notifier.clone() else {
            return;
        };
        let stop = self.stop.clone();
        let spawned = Workers::default().spawn("watchdog".into(), move || {
            run_watchdog(&notifier, &health, watchdog_ping_interval(), &stop);
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "failed to start the systemd watchdog thread");
        }
    }

    /// Notifies systemd that a reload has started.
    pub(super) fn reloading(&self) {
        let now = clock::monotonic().as_micros();
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={now}"));
    }

    /// Notifies systemd that the reload has finished, with its outcome as the status line.
    pub(super) fn reloaded(&self, status: &str) {
        self.notify(&format!("READY=1\nSTATUS={}", one_line(status)));
    }

    /// Notifies systemd of shutdown and stops the watchdog thread.
    pub fn stopping(&self) {
        self.stop.stop();
        self.notify("STOPPING=1\nSTATUS=draining");
    }

    fn notify(&self, message: &str) {
        if let Some(notifier) = &self.notifier {
            notifier.notify(message);
        }
    }
}

/// Puts a socket in systemd's file descriptor store, replacing the previous one. After a restart the next process gets
/// it back with the datagrams that arrived meanwhile, and no other process can bind the port in between. Stopping the
/// service closes it.
pub fn keep(socket: &UdpSocket) {
    if let Some(notifier) = Notifier::from_environment() {
        notifier.notify("FDSTOREREMOVE=1\nFDNAME=udp");
        // `FDPOLL=0` tells systemd not to watch the socket for errors, on which it would remove it from the store.
        let stored = notifier.send_with_fd("FDSTORE=1\nFDNAME=udp\nFDPOLL=0", socket.as_raw_fd());
        if let Err(error) = stored {
            tracing::warn!(%error, "failed to store the UDP socket with systemd; datagrams sent during a restart will be lost");
        }
    }
}

/// Pings the watchdog while no component is stuck, and updates the status line. `ping_interval` is `None` if the
/// watchdog is disabled, and then only the status line is updated.
fn run_watchdog(
    notifier: &Notifier,
    health: &[Arc<dyn Health>],
    ping_interval: Option<Duration>,
    stop: &Stop,
) {
    let has_watchdog = ping_interval.is_some();
    let check_interval = ping_interval.unwrap_or(HEALTH_CHECK_INTERVAL);
    let mut was_stuck = false;
    loop {
        let stuck: Vec<String> = health.iter().flat_map(|part| part.stuck()).collect();
        let is_stuck = !stuck.is_empty();
        if has_watchdog && !is_stuck {
            notifier.notify("WATCHDOG=1");
        }
        if is_stuck != was_stuck {
            notifier.notify(&format!("STATUS={}", status_line(&stuck)));
        }
        was_stuck = is_stuck;
        let is_stopping = stop.wait_until(clock::now() + check_interval);
        if is_stopping {
            return;
        }
    }
}

fn status_line(stuck: &[String]) -> String {
    if stuck.is_empty() {
        "running".to_owned()
    } else {
        one_line(&format!("stuck: {}", stuck.join("; ")))
    }
}

/// Returns half of systemd's watchdog timeout, or `None` if the watchdog is not enabled for this process.
fn watchdog_ping_interval() -> Option<Duration> {
    // `WATCHDOG_PID` is optional, but if it is set, the watchdog applies only to that process.
    let has_pid = std::env::var_os("WATCHDOG_PID").is_some();
    let own_pid = u64::from(std::process::id());
    if has_pid && numeric_variable("WATCHDOG_PID") != Some(own_pid) {
        return None;
    }
    match numeric_variable("WATCHDOG_USEC") {
        None | Some(0) => None,
        Some(timeout_micros) => {
            Some(Duration::from_micros(timeout_micros / 2).max(PING_INTERVAL_MIN))
        }
    }
}

/// The value of an environment variable, if it is set and is a number.
fn numeric_variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Joins the lines of a text, because in sd_notify a newline would start another variable.
fn one_line(text: &str) -> String {
    text.lines().collect::<Vec<_>>().join("; ")
}

/// The socket for sd_notify messages. Plug-ins and other child processes cannot find it, because they do not inherit
/// the environment.
struct Notifier {
    socket: UnixDatagram,
    address: SocketAddr,
    /// Whether the last notification could not be sent.
    is_failing: AtomicBool,
}

impl Notifier {
    fn from_environment() -> Option<Self> {
        let name = std::env::var_os("NOTIFY_SOCKET")?;
        match Notifier::new(name.as_bytes()) {
            Ok(notifier) => Some(notifier),
            Err(error) => {
                tracing::warn!(%error, "failed to open $NOTIFY_SOCKET; systemd notifications are disabled");
                None
            }
        }
    }

    /// Creates a notifier for a socket path, or for an abstract socket name prefixed with `@`.
    fn new(name: &[u8]) -> io::Result<Self> {
        let address = match name.split_first() {
            Some((b'@', name)) => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_LIMIT))?;
        Ok(Notifier {
            socket,
            address,
            is_failing: AtomicBool::new(false),
        })
    }

    /// Sends a notification with a file descriptor attached.
    fn send_with_fd(&self, message: &str, fd: RawFd) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_LIMIT))?;
        socket.connect_addr(&self.address)?;
        let payload = [IoSlice::new(message.as_bytes())];
        let fds = [ControlMessage::ScmRights(&[fd])];
        sendmsg::<()>(socket.as_raw_fd(), &payload, &fds, MsgFlags::empty(), None)?;
        Ok(())
    }

    /// Sends a notification. Logs only the first of consecutive failures, because watchdog pings may fail for hours.
    fn notify(&self, message: &str) {
        let sent = self.socket.send_to_addr(message.as_bytes(), &self.address);
        let was_failing = self.is_failing.swap(sent.is_err(), Ordering::Relaxed);
        if let Err(error) = sent
            && !was_failing
        {
            tracing::warn!(%error, words = message, "sd_notify failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_path_and_abstract_socket_addresses() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let name = format!("ceilometer-ha-test-{}", std::process::id());
        let mut abstract_name = b"@".to_vec();
        abstract_name.extend(name.as_bytes());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        for (systemd, name) in [
            (
                UnixDatagram::bind(&path).unwrap(),
                path.as_os_str().as_bytes(),
            ),
            (UnixDatagram::bind_addr(&address).unwrap(), &abstract_name),
        ] {
            Notifier::new(name).unwrap().notify("READY=1");
            let mut buffer = [0; 64];
            let length = systemd.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"READY=1");
        }
    }

    /// A fake daemon whose stuck state the test controls.
    #[derive(Default)]
    struct Daemon {
        is_stuck: AtomicBool,
    }

    impl Health for Daemon {
        fn stuck(&self) -> Vec<String> {
            if self.is_stuck.load(Ordering::SeqCst) {
                vec!["a round".to_owned()]
            } else {
                Vec::new()
            }
        }

        fn not_ready(&self) -> Vec<String> {
            Vec::new()
        }

        fn metrics(&self, _is_ready: bool) -> String {
            String::new()
        }
    }

    #[test]
    fn watchdog_is_not_pinged_while_a_component_is_stuck() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        let receive = || {
            let mut buffer = [0; 64];
            let length = systemd.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let notifier = Notifier::new(path.as_os_str().as_bytes()).unwrap();
        let daemon = Arc::new(Daemon::default());
        let health = Arc::clone(&daemon) as Arc<dyn Health>;
        let stop = Stop::default();
        let stopping = stop.clone();
        let watching = std::thread::spawn(move || {
            run_watchdog(&notifier, &[health], Some(PING_INTERVAL_MIN), &stopping);
        });
        assert_eq!(receive(), "WATCHDOG=1");
        daemon.is_stuck.store(true, Ordering::SeqCst);
        while receive() != "STATUS=stuck: a round" {}
        systemd
            .set_read_timeout(Some(PING_INTERVAL_MIN * 20))
            .unwrap();
        assert!(systemd.recv(&mut [0; 64]).is_err(), "fed while stuck");
        systemd.set_read_timeout(None).unwrap();
        daemon.is_stuck.store(false, Ordering::SeqCst);
        assert_eq!(receive(), "WATCHDOG=1");
        assert_eq!(receive(), "STATUS=running");
        stop.stop();
        watching.join().unwrap();
    }

    #[test]
    fn status_message_is_joined_into_one_line() {
        assert_eq!(status_line(&["a\nb".into(), "c".into()]), "stuck: a; b; c");
        assert_eq!(status_line(&[]), "running");
    }
}
