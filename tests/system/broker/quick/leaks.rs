//! Failed broker connections must leak no threads, file descriptors or tasks. The test needs a process of its own,
//! because it counts the process's resources.

use std::fs;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ha_config::{ConfigText, Scope, load};
use ha_support::clock;
use ha_transport::broker::{Broker, CONNECT_LIMIT};

/// The number of connection attempts for each kind of failure.
const ATTEMPTS: usize = 200;
/// Timeout for resources to be released.
const LIMIT: Duration = Duration::from_secs(30);

fn broker(port: u16) -> Arc<Broker> {
    let file = ConfigText {
        path: "/etc/ha/ha.conf".into(),
        text: format!("[DEFAULT]\ntransport_url = rabbit://127.0.0.1:{port}/\n"),
    };
    let loaded = load(Scope::Everything, &[file], &[], "node", false).unwrap();
    Arc::new(Broker::new(Arc::new(loaded.settings.broker), "test"))
}

/// The number of threads, file descriptors and tokio tasks.
fn resource_counts(runtime: &tokio::runtime::Runtime) -> [usize; 3] {
    let count = |dir: &str| fs::read_dir(dir).unwrap().count();
    let tasks = runtime.metrics().num_alive_tasks();
    [count("/proc/self/task"), count("/proc/self/fd"), tasks]
}

fn fail_all(runtime: &tokio::runtime::Runtime, broker: &Arc<Broker>) {
    let attempt = || async { broker.connect().await.map(|_| ()) };
    let outcomes = runtime.block_on(join_all((0..ATTEMPTS).map(|_| attempt())));
    assert!(outcomes.iter().all(Result::is_err));
}

#[test]
fn failed_connections_leak_no_threads_descriptors_or_tasks() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let closed = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let dead = closed.local_addr().unwrap().port();
    drop(closed);
    // This server accepts connections, never responds, and closes each when the client does.
    let hung = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let hung_port = hung.local_addr().unwrap().port();
    // This server closes each connection immediately.
    let closing = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let closing_port = closing.local_addr().unwrap().port();
    std::thread::spawn(move || hung.incoming().flatten().for_each(drain_until_closed));
    std::thread::spawn(move || closing.incoming().flatten().for_each(drop));
    // Warm up, so that the runtime's permanent resources are part of the baseline.
    for port in [dead, closing_port] {
        fail_all(&runtime, &broker(port));
    }
    let settled = |what: &str, before: [usize; 3]| {
        let deadline = clock::now() + LIMIT;
        loop {
            let now = resource_counts(&runtime);
            if now.iter().zip(before).all(|(now, before)| *now <= before) {
                return;
            }
            assert!(clock::now() < deadline, "{what}: {before:?}, then {now:?}");
            runtime.block_on(async { tokio::time::sleep(Duration::from_millis(20)).await });
        }
    };
    let before = resource_counts(&runtime);
    for (what, port) in [
        ("dead", dead),
        ("closing", closing_port),
        ("hung", hung_port),
    ] {
        let begun = clock::now();
        fail_all(&runtime, &broker(port));
        assert!(clock::now() - begun < CONNECT_LIMIT + LIMIT, "{what}");
        settled(what, before);
    }
}

/// Discards input on a new thread until the client disconnects.
fn drain_until_closed(mut client: TcpStream) {
    std::thread::spawn(move || {
        let mut buffer = [0; 64];
        while client.read(&mut buffer).is_ok_and(|length| length > 0) {}
    });
}
