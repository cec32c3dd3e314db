//! Accepts HTTP connections within limits, and serves a daemon's health and metrics endpoints.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::health::{self, Health};

/// Maximum number of concurrent connections, far more than scrapers, monitors and operators need. At the limit, a new
/// connection closes the oldest, which is probably idle.
const CONNECTIONS_MAX: usize = 32;
/// Maximum lifetime of a connection. A request is normally answered and its connection closed within milliseconds, so
/// this limit affects only clients that send or read too slowly.
const CONNECTION_LIMIT: Duration = Duration::from_secs(10);
/// Delay after a failed `bind` or `accept`, for example when out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The limits of a server's connections.
#[derive(Debug, Clone, Copy)]
pub struct Connections {
    /// How many may be open at once.
    pub count: usize,
    pub lifetime: Duration,
    /// Whether one too many closes the oldest, instead of waiting.
    pub closes_oldest: bool,
}

impl Connections {
    /// Accepts connections forever, and serves each in a task of its own.
    pub async fn accept<F: Future<Output = ()> + Send + 'static>(
        self,
        listener: &TcpListener,
        serve: impl Fn(TcpStream, SocketAddr) -> F,
    ) -> Infallible {
        let permits = Arc::new(Semaphore::new(self.count));
        let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            oldest_first.retain(|task| !task.is_finished());
            if self.closes_oldest
                && permits.available_permits() == 0
                && let Some(oldest) = oldest_first.pop_front()
            {
                oldest.abort();
            }
            let permit = Arc::clone(&permits).acquire_owned().await;
            let serving = tokio::time::timeout(self.lifetime, serve(stream, peer));
            let task = tokio::spawn(async move {
                let _permit = permit;
                // A timeout concerns only the client, so it is not logged.
                let _ = serving.await;
            });
            oldest_first.push_back(task.abort_handle());
        }
    }
}

/// Serves until the runtime shuts down. Does nothing if no address is configured.
pub async fn serve(address: Option<SocketAddr>, health: Arc<dyn Health>) {
    let Some(address) = address else { return };
    let listener = bind_with_retries(address).await;
    if let Ok(address) = listener.local_addr() {
        tracing::info!(%address, "serving /healthz, /readyz and /metrics");
    }
    accept_connections(&listener, &health).await;
}

/// Binds as soon as the address exists and is free. The rest of the daemon runs meanwhile.
async fn bind_with_retries(address: SocketAddr) -> TcpListener {
    let mut logged_kind = None;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => {
                // The attempt repeats every second, so log only when the error changes.
                if logged_kind != Some(error.kind()) {
                    logged_kind = Some(error.kind());
                    tracing::error!(%address, %error, "failed to bind the HTTP address; /healthz, /readyz and /metrics are unavailable; retrying");
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn accept_connections(listener: &TcpListener, health: &Arc<dyn Health>) -> Infallible {
    let connections = Connections {
        count: CONNECTIONS_MAX,
        lifetime: CONNECTION_LIMIT,
        closes_oldest: true,
    };
    let serve = |stream, _| serve_connection(stream, Arc::clone(health));
    connections.accept(listener, serve).await
}

/// Serves one request and closes the connection. Clients that scrape every 15 seconds do not need keep-alive.
async fn serve_connection(stream: TcpStream, health: Arc<dyn Health>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = health::answer(health.as_ref(), request.uri().path());
        async { Ok::<_, Infallible>(response) }
    });
    let mut server = http1::Builder::new();
    let serving = server
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // A disconnect concerns only the client, so it is not logged.
    let _ = serving.await;
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream as Blocking;

    use ha_support::clock;

    use super::*;

    struct Healthy;

    impl Health for Healthy {
        fn stuck(&self) -> Vec<String> {
            Vec::new()
        }
        fn not_ready(&self) -> Vec<String> {
            vec!["nothing".to_owned()]
        }
        fn metrics(&self, _is_ready: bool) -> String {
            // Much larger than the socket buffers.
            "m 1\n".repeat(2 << 20)
        }
    }

    fn send_request(address: SocketAddr, path: &str) -> Blocking {
        let mut stream = Blocking::connect(address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        stream
    }

    fn answer(mut stream: &Blocking) -> String {
        let mut text = String::new();
        // A connection closed by the server may end with a reset.
        let _ = stream.read_to_string(&mut text);
        text
    }

    /// Covers idle clients, clients that stall mid-request, and clients that never read the response.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stalled_clients_are_evicted_and_do_not_block_new_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health: Arc<dyn Health> = Arc::new(Healthy);
        tokio::spawn(async move { accept_connections(&listener, &health).await });
        let clients = move || {
            let idle = |n: usize| match n % 3 {
                0 => Blocking::connect(address).unwrap(),
                1 => {
                    let mut stream = Blocking::connect(address).unwrap();
                    stream.write_all(b"GET /metr").unwrap();
                    stream
                }
                _ => send_request(address, "/metrics"),
            };
            let stuck: Vec<Blocking> = (0..120).map(idle).collect();
            let started = clock::now();
            let health = answer(&send_request(address, "/healthz"));
            let took = clock::now() - started;
            assert!(
                took < CONNECTION_LIMIT,
                "the request must not wait for another connection's timeout: {took:?}"
            );
            assert!(health.starts_with("HTTP/1.1 200 OK"), "{health}");
            // The server closed all but the newest connections, so reading them ends promptly.
            for stream in &stuck[..stuck.len() - CONNECTIONS_MAX] {
                stream
                    .set_read_timeout(Some(Duration::from_secs(30)))
                    .unwrap();
                let mut buffer = [0; 1 << 16];
                let mut stream = stream;
                while matches!(stream.read(&mut buffer), Ok(read) if read > 0) {}
            }
            let ready = answer(&send_request(address, "/readyz"));
            assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
        };
        tokio::task::spawn_blocking(clients).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_is_closed_after_the_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health: Arc<dyn Health> = Arc::new(Healthy);
        tokio::spawn(async move { accept_connections(&listener, &health).await });
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut buffer = [0; 8];
        let read = tokio::io::AsyncReadExt::read(&mut client, &mut buffer);
        let read = tokio::time::timeout(CONNECTION_LIMIT * 2, read).await;
        assert_eq!(read.unwrap().unwrap(), 0);
    }
}
