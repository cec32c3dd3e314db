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

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use crate::clock;
use crate::program::Stop;
use crate::program::workers::Workers;
use crate::web::Health;

/// How long a message waits for systemd; then it is lost.
const SEND_LIMIT: Duration = Duration::from_secs(1);
/// However short systemd's patience is said to be.
const BEAT_MIN: Duration = Duration::from_millis(10);
/// How often what is stuck is looked for where systemd has no watchdog for us.
const LOOK_PERIOD: Duration = Duration::from_secs(5);

/// A service that has told systemd that it is ready.
pub(crate) struct Service {
    notifier: Arc<Option<Notifier>>,
    stop: Stop,
}

impl Service {
    /// Says that it is ready, and from now on that it makes progress, as long as nothing is stuck.
    /// A plain timer would only say that a timer runs.
    pub(crate) fn ready(health: Vec<Arc<dyn Health>>) -> Self {
        let service = Service {
            notifier: Arc::new(Notifier::from_environment()),
            stop: Stop::default(),
        };
        service.tell("READY=1\nSTATUS=running");
        if service.notifier.is_some() {
            let (notifier, stop) = (Arc::clone(&service.notifier), service.stop.clone());
            let spawned = Workers::default().spawn("watchdog".into(), move || {
                if let Some(notifier) = notifier.as_ref() {
                    watch(notifier, &health, beat(), &stop);
                }
            });
            if let Err(error) = spawned {
                tracing::error!(%error, "failed to start the systemd watchdog thread");
            }
        }
        service
    }

    /// Its configuration is being loaded anew.
    pub(super) fn reloading(&self) {
        let now = clock::monotonic().as_micros();
        self.tell(&format!("RELOADING=1\nMONOTONIC_USEC={now}"));
    }

    /// It has been, or was refused; this says which, in a line.
    pub(super) fn reloaded(&self, status: &str) {
        self.tell(&format!("READY=1\nSTATUS={}", one_line(status)));
    }

    /// It ends.
    pub(crate) fn stopping(&self) {
        self.stop.stop();
        self.tell("STOPPING=1\nSTATUS=draining");
    }

    fn tell(&self, message: &str) {
        if let Some(notifier) = self.notifier.as_ref() {
            notifier.tell(message);
        }
    }
}

/// Gives systemd a socket to keep, in the place of the one it has from before. A process that comes after this one gets it
/// back, with what arrived meanwhile, and nobody else can bind its port between; where the service is stopped, it goes.
pub(crate) fn keep(socket: &UdpSocket) {
    if let Some(notifier) = Notifier::from_environment() {
        notifier.tell("FDSTOREREMOVE=1\nFDNAME=udp");
        let kept = notifier.hand_over("FDSTORE=1\nFDNAME=udp\nFDPOLL=0", socket.as_raw_fd());
        if let Err(error) = kept {
            tracing::warn!(%error, "failed to store the UDP socket with systemd; datagrams sent during a restart will be lost");
        }
    }
}

/// Beats as often as systemd wants it, while nothing is stuck.
fn watch(notifier: &Notifier, health: &[Arc<dyn Health>], beat: Option<Duration>, stop: &Stop) {
    let mut was_stuck = Vec::new();
    loop {
        let stuck: Vec<String> = health.iter().flat_map(|part| part.stuck()).collect();
        if stuck.is_empty() && beat.is_some() {
            notifier.tell("WATCHDOG=1");
        }
        if stuck.is_empty() != was_stuck.is_empty() {
            notifier.tell(&format!("STATUS={}", status(&stuck)));
        }
        was_stuck = stuck;
        if stop.wait_until(clock::now() + beat.unwrap_or(LOOK_PERIOD)) {
            return;
        }
    }
}

fn status(stuck: &[String]) -> String {
    if stuck.is_empty() {
        "running".to_owned()
    } else {
        one_line(&format!("stuck: {}", stuck.join("; ")))
    }
}

/// Half of systemd's patience, if it has any with this process.
fn beat() -> Option<Duration> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = match std::env::var_os("WATCHDOG_PID") {
        None => true,
        Some(_) => number("WATCHDOG_PID") == Some(std::process::id().into()),
    };
    let patience = number("WATCHDOG_USEC").filter(|patience| is_ours && *patience > 0)?;
    Some(Duration::from_micros(patience / 2).max(BEAT_MIN))
}

fn one_line(text: &str) -> String {
    text.lines().collect::<Vec<_>>().join("; ")
}

/// The way to systemd. Plug-ins and other children never learn of it: they get no environment of ours.
struct Notifier {
    socket: UnixDatagram,
    address: SocketAddr,
    is_failing: AtomicBool,
}

impl Notifier {
    fn from_environment() -> Option<Self> {
        let name = std::env::var_os("NOTIFY_SOCKET")?;
        let made = Notifier::new(name.as_bytes());
        if let Err(error) = &made {
            tracing::warn!(%error, "failed to open $NOTIFY_SOCKET; systemd notifications are disabled");
        }
        made.ok()
    }

    /// A path, or a name of the abstract kind with an `@` before it.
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

    fn hand_over(&self, words: &str, fd: RawFd) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_LIMIT))?;
        socket.connect_addr(&self.address)?;
        let words = [IoSlice::new(words.as_bytes())];
        let fds = [ControlMessage::ScmRights(&[fd])];
        sendmsg::<()>(socket.as_raw_fd(), &words, &fds, MsgFlags::empty(), None)?;
        Ok(())
    }

    /// Says so where it fails, once until it works again: a beat may fail for hours.
    fn tell(&self, words: &str) {
        let sent = self.socket.send_to_addr(words.as_bytes(), &self.address);
        let was_failing = self.is_failing.swap(sent.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (sent, was_failing) {
            tracing::warn!(%error, words, "sd_notify failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_addresses_are_told() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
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
            Notifier::new(name).unwrap().tell("READY=1");
            let mut heard = [0; 64];
            let length = systemd.recv(&mut heard).unwrap();
            assert_eq!(&heard[..length], b"READY=1");
        }
    }

    /// A daemon that is stuck for as long as a test wants it.
    #[derive(Default)]
    struct Daemon {
        is_stuck: AtomicBool,
    }

    impl Health for Daemon {
        fn stuck(&self) -> Vec<String> {
            let is_stuck = self.is_stuck.load(Ordering::SeqCst);
            is_stuck.then(|| "a round".to_owned()).into_iter().collect()
        }

        fn not_ready(&self) -> Vec<String> {
            Vec::new()
        }

        fn metrics(&self, _is_ready: bool) -> String {
            String::new()
        }
    }

    #[test]
    fn nobody_who_is_stuck_feeds_the_watchdog() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        let hear = || {
            let mut heard = [0; 64];
            let length = systemd.recv(&mut heard).unwrap();
            String::from_utf8_lossy(&heard[..length]).into_owned()
        };
        let notifier = Notifier::new(path.as_os_str().as_bytes()).unwrap();
        let daemon = Arc::new(Daemon::default());
        let (health, stop) = (Arc::clone(&daemon) as Arc<dyn Health>, Stop::default());
        let stopping = stop.clone();
        let watching =
            std::thread::spawn(move || watch(&notifier, &[health], Some(BEAT_MIN), &stopping));
        assert_eq!(hear(), "WATCHDOG=1");
        daemon.is_stuck.store(true, Ordering::SeqCst);
        while hear() != "STATUS=stuck: a round" {}
        systemd.set_read_timeout(Some(BEAT_MIN * 20)).unwrap();
        assert!(systemd.recv(&mut [0; 64]).is_err(), "fed while stuck");
        systemd.set_read_timeout(None).unwrap();
        daemon.is_stuck.store(false, Ordering::SeqCst);
        assert_eq!(hear(), "WATCHDOG=1");
        assert_eq!(hear(), "STATUS=running");
        stop.stop();
        watching.join().unwrap();
    }

    #[test]
    fn a_status_is_one_line() {
        assert_eq!(status(&["a\nb".into(), "c".into()]), "stuck: a; b; c");
        assert_eq!(status(&[]), "running");
    }
}
