//! Receives the notices that `fence_kdump_send` emits from a crash kernel.
//!
//! A notice is a UDP datagram. It shows that the host has crashed and is saving a dump of its memory.
//!
//! The daemon listens for notices itself, because `fence_kdump` binds the port exclusively and waits for only one host.
//! All waiting calls share one socket, which is open only while a call is waiting.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::broadcast;
use tokio::time::timeout_at;

use super::process::Deadline;

/// A notice consists of these two 32-bit integers, in the sender's byte order.
const MAGIC: u32 = 0x1b30_2a40;
const VERSION: u32 = 1;

/// Maximum number of unread notices buffered for a waiting call. Senders repeat their notices every 10 s.
const BACKLOG_MAX: usize = 1024;

/// The open listeners. They are process-wide, because calls from before and after a reload need the same port.
static LISTENERS: Mutex<BTreeMap<SocketAddr, Arc<Listener>>> = Mutex::new(BTreeMap::new());

/// Listens on `listen`, and returns whether a notice from one of the `senders` arrives within `timeout`. The senders
/// are the IP addresses or DNS names of one host.
pub(super) async fn wait(
    listen: SocketAddr,
    senders: &[String],
    timeout: Duration,
) -> Result<bool, String> {
    let deadline = Deadline::after(timeout);
    let addresses = match timeout_at(deadline.at, resolve(senders)).await {
        Ok(lookup) => lookup?,
        Err(_) => return Err("resolving the host's kdump addresses timed out".to_owned()),
    };
    if listen.is_ipv4() && addresses.iter().all(IpAddr::is_ipv6) {
        return Err(format!(
            "the host has only IPv6 addresses, but kdump_listen is {listen}"
        ));
    }
    let describe = |error| format!("failed to listen for kdump notices on {listen}: {error}");
    let handle = ListenerHandle::open(listen).map_err(describe)?;
    match timeout_at(deadline.at, handle.receive_from(&addresses)).await {
        Ok(Ok(())) => Ok(true),
        Ok(Err(error)) => Err(describe(error)),
        Err(_timed_out) => Ok(false),
    }
}

async fn resolve(names: &[String]) -> Result<Vec<IpAddr>, String> {
    let mut addresses = Vec::new();
    for name in names {
        let lookup = lookup_host((name.as_str(), 0)).await;
        let resolved = lookup.map_err(|error| format!("failed to resolve {name}: {error}"))?;
        addresses.extend(resolved.map(|address| address.ip().to_canonical()));
    }
    Ok(addresses)
}

struct Listener {
    socket: UdpSocket,
    /// The call that reads a notice broadcasts its source address to all waiting calls.
    sources: broadcast::Sender<IpAddr>,
}

/// One call's handle on a shared listener. Dropping the last handle closes the socket.
struct ListenerHandle {
    address: SocketAddr,
    /// None only during `drop`.
    listener: Option<Arc<Listener>>,
}

impl ListenerHandle {
    fn open(address: SocketAddr) -> io::Result<Self> {
        let mut listeners = LISTENERS.lock();
        if let Entry::Vacant(entry) = listeners.entry(address) {
            let socket = std::net::UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            let socket = UdpSocket::from_std(socket)?;
            let sources = broadcast::Sender::new(BACKLOG_MAX);
            entry.insert(Arc::new(Listener { socket, sources }));
        }
        let listener = listeners.get(&address).cloned();
        Ok(ListenerHandle { address, listener })
    }

    /// Waits for a notice from one of `addresses`. Any waiting call may be the one that reads a datagram, so each call
    /// broadcasts the source of every notice that it reads, and checks only the broadcasts.
    async fn receive_from(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let listener = self.listener.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let mut sources = listener.sources.subscribe();
        let mut buffer = [0; 8];
        loop {
            tokio::select! {
                biased;
                source = sources.recv() => {
                    if source.is_ok_and(|source| addresses.contains(&source)) {
                        return Ok(());
                    }
                }
                datagram = listener.socket.recv_from(&mut buffer) => {
                    let (length, source) = datagram?;
                    if buffer.get(..length).is_some_and(is_notice) {
                        // Sending cannot fail, because this call is itself subscribed to the channel.
                        let _ = listener.sources.send(source.ip().to_canonical());
                    }
                }
            }
        }
    }
}

impl Drop for ListenerHandle {
    fn drop(&mut self) {
        // Close the socket while holding the lock, so that the next call cannot try to bind the port while it is still
        // open.
        let mut listeners = LISTENERS.lock();
        self.listener = None;
        // The map itself holds one reference.
        let is_unused = listeners
            .get(&self.address)
            .is_some_and(|listener| Arc::strong_count(listener) == 1);
        if is_unused {
            listeners.remove(&self.address);
        }
    }
}

fn is_notice(datagram: &[u8]) -> bool {
    datagram == [MAGIC, VERSION].map(u32::to_le_bytes).as_flattened()
        || datagram == [MAGIC, VERSION].map(u32::to_be_bytes).as_flattened()
}
