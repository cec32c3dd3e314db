//! A TCP relay from a lab's network namespace to a server on this machine's loopback.

use std::fs::File;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use nix::sched::{CloneFlags, setns};

/// Relays connections from `at` in the namespace `network` to the loopback `port`, until the test ends.
pub fn open(network: &Path, at: SocketAddr, port: u16) {
    let network = File::open(network).expect("a network");
    // A socket stays in the namespace in which it was created, so a temporary thread enters the namespace to bind it.
    let listening = thread::spawn(move || {
        setns(network, CloneFlags::CLONE_NEWNET).expect("enter the network");
        TcpListener::bind(at).expect("listen there")
    });
    let listener = listening.join().expect("a listener");
    thread::spawn(move || {
        for inside in listener.incoming().flatten() {
            // If the server is unavailable, the client's connection is closed.
            if let Ok(outside) = TcpStream::connect(("127.0.0.1", port)) {
                forward(&inside, &outside);
                forward(&outside, &inside);
            }
        }
    });
}

/// Copies data in one direction until either side closes.
fn forward(from: &TcpStream, to: &TcpStream) {
    let (mut from, mut to) = (
        from.try_clone().expect("a socket"),
        to.try_clone().expect("a socket"),
    );
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}
