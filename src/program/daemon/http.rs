//! Serves a daemon's health and metrics endpoints over HTTP.
//!
//! Connections are limited in duration and number; at the limit, the oldest is closed.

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
use tokio::task::JoinHandle;

use crate::web::{self, Health};

/// Connections at once: some scrapers, some monitors and an operator, many times over. One more cuts
/// the oldest off, which has had its time or sleeps.
const CONNECTIONS_MAX: usize = 32;
/// How long a connection may last: an answer takes milliseconds and ends it. Whoever is slower, in
/// asking or in reading, is cut off.
const CONNECTION_LIMIT: Duration = Duration::from_secs(10);
/// The pause after a connection that the kernel couldn't hand over, as for want of descriptors.
const PAUSE: Duration = Duration::from_secs(1);

/// Serves until the runtime ends. A port that is taken costs the HTTP face and nothing else: a
/// node is watched whether or not anybody can look at its metrics.
pub(crate) async fn serve(address: Option<SocketAddr>, health: Arc<dyn Health>) {
    let Some(address) = address else { return };
    let listener = match TcpListener::bind(address).await {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%address, %error, "failed to bind the HTTP address; /healthz, /readyz and /metrics are unavailable");
            return;
        }
    };
    if let Ok(address) = listener.local_addr() {
        tracing::info!(%address, "serving /healthz, /readyz and /metrics");
    }
    accept(&listener, &health).await;
}

async fn accept(listener: &TcpListener, health: &Arc<dyn Health>) -> Infallible {
    // The oldest first.
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
            // Its descriptor is free only then.
            let _ = oldest.await;
        }
        open.push_back(tokio::spawn(answer(stream, Arc::clone(health))));
    }
}

/// One connection is for one answer: whoever asks every fifteen seconds needs none in between.
async fn answer(stream: TcpStream, health: Arc<dyn Health>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = web::answer(health.as_ref(), request.uri().path());
        async { Ok::<_, Infallible>(response) }
    });
    let mut server = http1::Builder::new();
    let serving = server
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // Whoever is cut off or goes away hears so, and nobody else need know.
    let _ = tokio::time::timeout(CONNECTION_LIMIT, serving).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use std::io::{Read, Write};
    use std::net::TcpStream as Blocking;

    struct Well;

    impl Health for Well {
        fn stuck(&self) -> Vec<String> {
            Vec::new()
        }
        fn not_ready(&self) -> Vec<String> {
            vec!["nothing".to_owned()]
        }
        fn metrics(&self, _is_ready: bool) -> String {
            // Far more than a socket's buffers take.
            "m 1\n".repeat(2 << 20)
        }
    }

    fn ask(address: SocketAddr, path: &str) -> Blocking {
        let mut stream = Blocking::connect(address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        stream
    }

    fn answer(mut stream: &Blocking) -> String {
        let mut text = String::new();
        // Whoever is cut off may hear of it by a reset.
        let _ = stream.read_to_string(&mut text);
        text
    }

    /// Idle ones, ones that stop in the middle of asking, and ones that never read their answer.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stuck_clients_keep_nobody_out_and_are_cut_off() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health: Arc<dyn Health> = Arc::new(Well);
        tokio::spawn(async move { accept(&listener, &health).await });
        let clients = move || {
            let idle = |n: usize| match n % 3 {
                0 => Blocking::connect(address).unwrap(),
                1 => {
                    let mut stream = Blocking::connect(address).unwrap();
                    stream.write_all(b"GET /metr").unwrap();
                    stream
                }
                _ => ask(address, "/metrics"),
            };
            let stuck: Vec<Blocking> = (0..120).map(idle).collect();
            let asked = clock::now();
            let health = answer(&ask(address, "/healthz"));
            let took = clock::now() - asked;
            assert!(
                took < CONNECTION_LIMIT,
                "nobody's time had to end first: {took:?}"
            );
            assert!(health.starts_with("HTTP/1.1 200 OK"), "{health}");
            // All but the newest were cut off: they hear so, and nobody waits for them.
            for stream in &stuck[..stuck.len() - CONNECTIONS_MAX] {
                stream
                    .set_read_timeout(Some(Duration::from_secs(30)))
                    .unwrap();
                let mut nothing = [0; 1 << 16];
                let mut stream = stream;
                while matches!(stream.read(&mut nothing), Ok(read) if read > 0) {}
            }
            let ready = answer(&ask(address, "/readyz"));
            assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
        };
        tokio::task::spawn_blocking(clients).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_when_its_time_is_over() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health: Arc<dyn Health> = Arc::new(Well);
        tokio::spawn(async move { accept(&listener, &health).await });
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut nothing = [0; 8];
        let read = tokio::io::AsyncReadExt::read(&mut client, &mut nothing);
        let read = tokio::time::timeout(CONNECTION_LIMIT * 2, read).await;
        assert_eq!(read.unwrap().unwrap(), 0);
    }
}
