//! Queries a local daemon's `/readyz` and `/metrics` endpoints.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long a daemon may take to answer: it waits for nothing to do so.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// The longest answer that is read; a line for each thing that is wrong, of which there are not so many.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// What isn't ready, a line each; none if all is.
pub(super) fn ask(address: SocketAddr) -> io::Result<Vec<String>> {
    read(&get(address, "/readyz")?).ok_or_else(|| {
        let words = "unexpected /readyz response; another service may be using the port";
        io::Error::new(io::ErrorKind::InvalidData, words)
    })
}

/// The value of a metric without labels; None if it isn't there.
pub(super) fn metric(address: SocketAddr, name: &str) -> io::Result<Option<f64>> {
    let answer = get(address, "/metrics")?;
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    Ok(answer.lines().find_map(value))
}

fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_LIMIT)?;
    stream.set_read_timeout(Some(ANSWER_LIMIT))?;
    stream.set_write_timeout(Some(ANSWER_LIMIT))?;
    let question = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(question.as_bytes())?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

fn read(answer: &str) -> Option<Vec<String>> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    match head.split(' ').nth(1)? {
        "200" if body == "ok\n" => Some(Vec::new()),
        "503" => Some(body.lines().map(str::to_owned).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_ok_or_a_line_for_each_trouble() {
        let ok = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n";
        assert_eq!(read(ok), Some(vec![]));
        let not = "HTTP/1.1 503 Service Unavailable\r\n\r\na: b\nc\n";
        assert_eq!(read(not), Some(vec!["a: b".to_owned(), "c".to_owned()]));
        for other in [
            "",
            "SSH-2.0",
            "HTTP/1.1 200 OK\r\n\r\n<html>",
            "HTTP/1.1 404 X\r\n\r\n",
        ] {
            assert_eq!(read(other), None, "{other:?}");
        }
    }
}
