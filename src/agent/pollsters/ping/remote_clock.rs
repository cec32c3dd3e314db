//! Queries a host's clock with a blocking ICMP timestamp request, which needs a raw socket.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ha_support::clock;
use socket2::{Domain, Protocol, Socket, Type};

use super::{socket, stamp};

/// Maximum reply size: an IP header with all options, plus three timestamps.
const ANSWER_MAX: usize = 128;

/// Returns how many milliseconds the local clock is behind that of `host`; `None` on timeout. Many firewalls drop ICMP
/// timestamp requests.
pub(crate) fn behind_ms(host: Ipv4Addr, limit: Duration) -> io::Result<Option<i64>> {
    let mut socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
    socket.connect(&SocketAddr::new(host.into(), 0).into())?;
    let [low, high, ..] = socket::random().to_ne_bytes();
    let ident = u16::from_ne_bytes([low, high]);
    let sent_ms = wall_ms();
    let deadline = clock::now() + limit;
    socket.write_all(&stamp::request(ident))?;
    loop {
        let left = deadline.saturating_duration_since(clock::now());
        if left.is_zero() {
            return Ok(None);
        }
        // A timeout below a microsecond would disable the timeout.
        socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let mut bytes = [0; ANSWER_MAX];
        let length = match socket.read(&mut bytes) {
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        if let Some(stamps) = stamp::read(ident, bytes.get(..length).unwrap_or_default()) {
            return Ok(Some(stamp::behind_ms(stamps, sent_ms, wall_ms())));
        }
    }
}

fn wall_ms() -> i64 {
    i64::try_from(clock::wall().as_millis()).unwrap_or(i64::MAX)
}
