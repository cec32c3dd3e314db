//! Sends log datagrams to a local Unix socket.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

/// Timeout for one send to a log daemon that is not reading.
pub(super) const SEND_LIMIT: Duration = Duration::from_secs(1);

/// Sends a datagram, blocking for at most `SEND_LIMIT`.
pub(super) fn send(message: &[u8], path: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_LIMIT))?;
    socket.send_to(message, path)?;
    Ok(())
}

/// Returns the program's name, from `argv[0]`.
pub(super) fn program() -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&program).file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
