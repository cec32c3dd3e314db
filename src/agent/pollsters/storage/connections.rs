//! Lists this node's established TCP connections with their byte counters, and its listeners, over sock_diag(7).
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
/// The attribute that holds the ID of the socket's cgroup, since Linux 5.8.
const INET_DIAG_CGROUP_ID: u16 = 21;
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;

/// Size of `struct inet_diag_req_v2`.
const REQUEST_LEN: usize = 56;
/// Size of `struct inet_diag_msg`.
const MESSAGE_LEN: usize = 72;

// Byte offsets of the fields that are read, named after the fields of the C structures.
const IDIAG_STATE_OFFSET: usize = 1;
const IDIAG_SPORT_OFFSET: usize = 4;
const IDIAG_DPORT_OFFSET: usize = 6;
const IDIAG_SRC_OFFSET: usize = 8;
const IDIAG_DST_OFFSET: usize = 24;
const IDIAG_COOKIE_OFFSET: usize = 44;
const IDIAG_UID_OFFSET: usize = 64;
const TCPI_BYTES_ACKED_OFFSET: usize = 120;
const TCPI_BYTES_RECEIVED_OFFSET: usize = 128;

/// The TCP sockets of this node.
#[derive(Debug, Default)]
pub struct Sockets {
    pub(super) connections: Vec<Connection>,
    pub(super) listeners: Vec<Listener>,
}

/// An established TCP connection of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Connection {
    /// The kernel's ID of the socket, which is never reused.
    pub(super) cookie: u64,
    pub(super) owner: Owner,
    pub(super) local: IpAddr,
    pub(super) peer: SocketAddr,
    /// The bytes that the peer has acknowledged.
    pub(super) acknowledged: u64,
    pub(super) received: u64,
}

/// A listening TCP socket of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) owner: Owner,
    pub(super) port: u16,
}

/// What the kernel reports about the process that has created a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    pub(super) user: u32,
    /// The ID in the unified cgroup hierarchy, which tells apart the services and containers of one user.
    pub(super) cgroup: Option<u64>,
}

/// Returns the sockets of all processes in this network namespace.
pub(super) fn list() -> io::Result<Sockets> {
    let domain = Domain::from(libc::AF_NETLINK);
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
    let mut sockets = Sockets::default();
    for family in [libc::AF_INET, libc::AF_INET6] {
        dump(&socket, &request(family), |datagram| {
            read_sockets(datagram, &mut sockets)
        })?;
    }
    Ok(sockets)
}

/// Appends the sockets in one datagram of a dump.
pub fn read_sockets(datagram: &[u8], sockets: &mut Sockets) -> Dump {
    netlink::read_dump(datagram, |body| {
        if body.get(IDIAG_STATE_OFFSET) == Some(&TCP_LISTEN) {
            sockets.listeners.extend(read_listener(body));
        } else {
            sockets.connections.extend(read_connection(body));
        }
    })
}

fn request(family: i32) -> Vec<u8> {
    let byte = |value: i32| u8::try_from(value).unwrap_or_default();
    let extensions = 1 << (INET_DIAG_INFO - 1);
    let states: u32 = (1 << TCP_ESTABLISHED) | (1 << TCP_LISTEN);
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
        owner: read_owner(body)?,
        local: address_at(IDIAG_SRC_OFFSET)?,
        peer: SocketAddr::new(address_at(IDIAG_DST_OFFSET)?, port),
        acknowledged: u64::from_ne_bytes(bytes_at(info, TCPI_BYTES_ACKED_OFFSET)?),
        received: u64::from_ne_bytes(bytes_at(info, TCPI_BYTES_RECEIVED_OFFSET)?),
    })
}

fn read_listener(body: &[u8]) -> Option<Listener> {
    Some(Listener {
        owner: read_owner(body)?,
        port: u16::from_be_bytes(bytes_at(body, IDIAG_SPORT_OFFSET)?),
    })
}

fn read_owner(body: &[u8]) -> Option<Owner> {
    let cgroup = netlink::attribute(body, MESSAGE_LEN, INET_DIAG_CGROUP_ID)
        .and_then(|attribute| bytes_at(attribute.value(), 0));
    Some(Owner {
        user: u32::from_ne_bytes(bytes_at(body, IDIAG_UID_OFFSET)?),
        cgroup: cgroup.map(u64::from_ne_bytes),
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
    fn the_kernel_reports_a_connections_ends_owner_and_bytes() {
        let listener = TcpListener::bind("127.0.0.7:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(peer).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let find = || {
            let mut all = list().unwrap().connections.into_iter();
            all.find(|connection| connection.peer == peer).unwrap()
        };
        let before = find();

        client.write_all(&[0; 5]).unwrap();
        server.read_exact(&mut [0; 5]).unwrap();
        server.write_all(&[0; 3]).unwrap();
        client.read_exact(&mut [0; 3]).unwrap();

        let mut listeners = list().unwrap().listeners.into_iter();
        let listed = listeners.find(|listed| listed.port == peer.port()).unwrap();
        assert_eq!(listed.owner.user, nix::unistd::geteuid().as_raw());
        assert!(listed.owner.cgroup.is_some());

        let expected = Connection {
            cookie: before.cookie,
            owner: listed.owner,
            local: client.local_addr().unwrap().ip(),
            peer,
            acknowledged: before.acknowledged + 5,
            received: 3,
        };
        assert_eq!(find(), expected);
    }
}
