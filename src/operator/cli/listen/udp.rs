//! Listens for UDP datagrams on a local address.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};

use ha_app::DaemonError;
use ha_wire::{Via, is_frame, msgpack};

use super::{Listener, STOP_CHECK_INTERVAL};

/// Receive buffer size, large enough for any UDP datagram.
const DATAGRAM_MAX: usize = 65_536;

/// Prints the messages received on `address` until the listener is done.
pub(super) fn listen(address: SocketAddr, listener: &mut Listener<'_>) -> Result<(), DaemonError> {
    let failed = |error: io::Error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => {
                "; if a collector uses this port, send to and listen on another one"
            }
            _ => "",
        };
        DaemonError::failed(format!("listening on {address}"), format!("{error}{hint}"))
    };
    let socket = UdpSocket::bind(address).map_err(failed)?;
    socket
        .set_read_timeout(Some(STOP_CHECK_INTERVAL))
        .map_err(failed)?;
    let local = socket.local_addr().map_err(failed)?;
    listener.report_ready(&format!("udp {local}"));
    // On a wildcard address, the datagram's destination address is unknown, so the path is not checked.
    let via = if local.ip().is_unspecified() {
        Via::Anywhere
    } else {
        Via::Udp(local)
    };
    let mut buffer = vec![0; DATAGRAM_MAX];
    while !listener.is_done() {
        let (length, from) = match socket.recv_from(&mut buffer) {
            Ok(received) => received,
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => continue,
                _ => return Err(failed(error)),
            },
        };
        let from = from.to_string();
        let datagram = buffer.get(..length).unwrap_or_default();
        if is_frame(datagram) {
            listener.handle_frame(datagram, via, &from)?;
            continue;
        }
        for message in msgpack::messages(datagram) {
            listener.handle_message(message, via, &from)?;
        }
    }
    Ok(())
}
