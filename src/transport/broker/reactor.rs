//! Adapts tokio's reactor so that lapin accepts our own TLS streams.
//!
//! lapin only accepts the socket type of its runtime, and its TLS feature would add PKCS#12 and X.509 parsers that we
//! don't need. The reactor in this module therefore uses any readable and writable stream as its socket type.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use async_rs::traits::Reactor;
use async_rs::util::RuntimeParts;
use async_rs::{Runtime, Tokio};
use futures_util::io::{AsyncRead, AsyncWrite};
use futures_util::{Stream, TryFutureExt};

/// A stream that can carry AMQP: plain TCP, or TLS over TCP.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Wraps the current tokio runtime for lapin.
pub(super) fn runtime() -> Runtime<RuntimeParts<Tokio, BoxedSocketReactor>> {
    Runtime::new(RuntimeParts::new(
        Tokio::current(),
        BoxedSocketReactor(Tokio::current()),
    ))
}

/// Tokio's reactor with a boxed [`Socket`] as its stream type. Every method delegates to tokio, and only
/// `tcp_connect_addr` adds anything: it boxes the new stream.
#[derive(Debug, Clone)]
pub(super) struct BoxedSocketReactor(Tokio);

impl Reactor for BoxedSocketReactor {
    type TcpStream = Box<dyn Socket>;
    type Sleep = <Tokio as Reactor>::Sleep;

    fn register<H: Read + Write + AsFd + AsRawFd + Send + 'static>(
        &self,
        socket: H,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static> {
        self.0.register(socket)
    }

    fn sleep(&self, time: Duration) -> Self::Sleep {
        self.0.sleep(time)
    }

    fn interval(&self, time: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(time)
    }

    fn tcp_connect_addr(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<Self::TcpStream>> + Send + 'static {
        let connected = self.0.tcp_connect_addr(address);
        connected.map_ok(|socket| Box::new(socket) as Box<dyn Socket>)
    }
}
