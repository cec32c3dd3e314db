//! Opens the TCP or TLS stream to a RabbitMQ node. A guard can shut the socket down even if the AMQP client is stuck.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use async_compat::Compat;
use ha_config::{BrokerMember, BrokerTls};
use lapin::AsyncTcpStream;
use rustls_connector::RustlsConnector;
use tokio::net::{TcpStream, lookup_host};

use super::reactor::Socket;
use super::{BrokerError, tls};

/// The stream type that lapin expects.
pub(super) type Stream = AsyncTcpStream<Box<dyn Socket>>;

/// Shuts the socket down when dropped. Pending reads and writes then fail, so no thread keeps waiting for a hung
/// broker.
#[derive(Debug)]
pub(super) struct ShutdownGuard(std::net::TcpStream);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        // The socket may be closed already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Opens a stream to a cluster node. `limit` is divided equally among the node's IP addresses.
pub(super) async fn open(
    member: &BrokerMember,
    settings: Option<&BrokerTls>,
    limit: Duration,
) -> Result<(Stream, ShutdownGuard), BrokerError> {
    let connector = load_tls_connector(settings).await?;
    let failed = |source: io::Error| BrokerError::Unreachable {
        member: member.to_string(),
        source,
    };
    let socket = connect_tcp(member, limit).await.map_err(failed)?;
    // The AMQP client takes the socket, so the guard needs a descriptor of its own.
    let duplicate = socket.as_fd().try_clone_to_owned().map_err(failed)?;
    let guard = ShutdownGuard(duplicate.into());
    let plain = Compat::new(socket);
    let Some(connector) = connector else {
        return Ok((Stream::Plain(Box::new(plain)), guard));
    };
    let handshake = connector.connect_async(&member.host, plain).await;
    let secured = handshake.map_err(|error| match tls::explain_error(&error, &member.host) {
        Some(why) => BrokerError::Tls {
            member: member.to_string(),
            why,
            source: error.into(),
        },
        None => failed(error),
    })?;
    // To lapin the stream is plain, because the encryption happens inside it.
    Ok((Stream::Plain(Box::new(secured)), guard))
}

/// Builds the TLS connector, or returns `None` if TLS is disabled. The files are read on a blocking thread, so a hung
/// disk doesn't stall the runtime.
async fn load_tls_connector(
    settings: Option<&BrokerTls>,
) -> Result<Option<RustlsConnector>, BrokerError> {
    let Some(settings) = settings.cloned() else {
        return Ok(None);
    };
    let reading = tokio::task::spawn_blocking(move || tls::build_connector(&settings));
    let connector = reading.await.map_err(|error| BrokerError::File {
        path: "the TLS certificate and key files".to_owned(),
        source: error.into(),
    })?;
    connector.map(Some)
}

/// Resolves the node's host name and tries its addresses in turn. If all of them fail, returns the last error.
async fn connect_tcp(member: &BrokerMember, limit: Duration) -> io::Result<TcpStream> {
    let resolved = lookup_host((member.host.as_str(), member.port)).await?;
    let addresses: Vec<SocketAddr> = resolved.collect();
    let limit_per_address = limit / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    let mut last_error = io::Error::new(
        io::ErrorKind::NotFound,
        "the host name resolves to no address",
    );
    for address in addresses {
        match tokio::time::timeout(limit_per_address, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => {
                socket.set_nodelay(true)?;
                return Ok(socket);
            }
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}
