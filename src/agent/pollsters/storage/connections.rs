//! Lists this node's established TCP connections with their byte counters, over sock_diag(7).
//!
//! That needs no privilege, and includes the kernel's own NFS, iSCSI and RBD connections. The layouts come from
//! linux/inet_diag.h and linux/tcp.h.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::parse_ip;
use socket2::{Domain, Protocol, Socket, Type};

use crate::pollsters::ping::netlink::{self, Dump};
use crate::pollsters::ping::routes::dump;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute that holds `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
const TCP_ESTABLISHED: u32 = 1;

/// Size of `struct inet_diag_req_v2`.
const REQUEST_LEN: usize = 56;
/// Size of `struct inet_diag_msg`.
const MESSAGE_LEN: usize = 72;

// Byte offsets of the fields that are read, named after the fields of the C structures.
const IDIAG_DPORT_OFFSET: usize = 6;
const IDIAG_SRC_OFFSET: usize = 8;
const IDIAG_DST_OFFSET: usize = 24;
const IDIAG_COOKIE_OFFSET: usize = 44;
const TCPI_BYTES_ACKED_OFFSET: usize = 120;
const TCPI_BYTES_RECEIVED_OFFSET: usize = 128;

/// An established TCP connection of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    /// The kernel's ID of the socket, which is never reused.
    pub(super) cookie: u64,
    pub(super) local: IpAddr,
    pub(super) peer: SocketAddr,
    /// The bytes that the peer has acknowledged.
    pub(super) acknowledged: u64,
    pub(super) received: u64,
}

/// Returns the established connections of all processes in this network namespace.
pub(super) fn established() -> io::Result<Vec<Connection>> {
    let domain = Domain::from(libc::AF_NETLINK);
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
    let mut connections = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        dump(&socket, &request(family), |datagram| {
            read_connections(datagram, &mut connections)
        })?;
    }
    Ok(connections)
}

/// Appends the connections in one datagram of a dump.
pub fn read_connections(datagram: &[u8], connections: &mut Vec<Connection>) -> Dump {
    netlink::read_dump(datagram, |body| {
        connections.extend(read_connection(body));
    })
}

fn request(family: i32) -> Vec<u8> {
    let byte = |value: i32| u8::try_from(value).unwrap_or_default();
    let extensions = 1 << (INET_DIAG_INFO - 1);
    let states: u32 = 1 << TCP_ESTABLISHED;
    let mut body = vec![byte(family), byte(libc::IPPROTO_TCP), extensions, 0];
    body.extend(states.to_ne_bytes());
    body.resize(REQUEST_LEN, 0);
    netlink::ask_dump(SOCK_DIAG_BY_FAMILY, body)
}

fn read_connection(body: &[u8]) -> Option<Connection> {
    let is_ipv4 = i32::from(*body.first()?) == libc::AF_INET;
    let address_len = if is_ipv4 { 4 } else { 16 };
    let address_at = |at: usize| {
        let address = parse_ip(body.get(at..at + address_len)?).ok()?;
        Some(address.to_canonical())
    };
    let port = u16::from_be_bytes(bytes_at(body, IDIAG_DPORT_OFFSET)?);
    let info = netlink::attribute(body, MESSAGE_LEN, INET_DIAG_INFO)?.value();
    Some(Connection {
        cookie: u64::from_ne_bytes(bytes_at(body, IDIAG_COOKIE_OFFSET)?),
        local: address_at(IDIAG_SRC_OFFSET)?,
        peer: SocketAddr::new(address_at(IDIAG_DST_OFFSET)?, port),
        acknowledged: u64::from_ne_bytes(bytes_at(info, TCPI_BYTES_ACKED_OFFSET)?),
        received: u64::from_ne_bytes(bytes_at(info, TCPI_BYTES_RECEIVED_OFFSET)?),
    })
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_kernel_reports_a_connections_ends_and_bytes() {
        let listener = TcpListener::bind("127.0.0.7:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(peer).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let find = || {
            let mut all = established().unwrap().into_iter();
            all.find(|connection| connection.peer == peer).unwrap()
        };
        let before = find();

        client.write_all(&[0; 5]).unwrap();
        server.read_exact(&mut [0; 5]).unwrap();
        server.write_all(&[0; 3]).unwrap();
        client.read_exact(&mut [0; 3]).unwrap();

        let expected = Connection {
            cookie: before.cookie,
            local: client.local_addr().unwrap().ip(),
            peer,
            acknowledged: before.acknowledged + 5,
            received: 3,
        };
        assert_eq!(find(), expected);
    }
}
