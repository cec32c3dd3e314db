//! Listens for UDP datagrams on a local address.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};

use super::{END_NOTICED, Listener};
use crate::program::DaemonError;
use crate::wire::{Via, is_frame, msgpack};

/// The largest datagram there is.
const DATAGRAM_MAX: usize = 65_536;

/// Shows what comes until it is enough.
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
    socket.set_read_timeout(Some(END_NOTICED)).map_err(failed)?;
    let local = socket.local_addr().map_err(failed)?;
    listener.ready(&format!("udp {local}"));
    // Behind an address for all of ours, nobody says here to which of them a datagram came.
    let via = match local.ip().is_unspecified() {
        true => Via::Anywhere,
        false => Via::Udp(local),
    };
    let mut buffer = vec![0; DATAGRAM_MAX];
    while !listener.is_over() {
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
            listener.hear_frame(datagram, via, &from)?;
            continue;
        }
        for message in msgpack::messages(datagram) {
            listener.hear(message, via, &from)?;
        }
    }
    Ok(())
}
