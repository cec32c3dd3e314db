//! Queries a local daemon's `/readyz` and `/metrics` endpoints.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for connecting, sending and receiving. The daemon answers these requests without blocking.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum response size that is read. `/readyz` has one line per problem, so this is ample.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Queries `/readyz` and returns one line per problem, or none if the daemon is ready.
pub fn readiness_problems(address: SocketAddr) -> io::Result<Vec<String>> {
    parse_readiness(&http_get(address, "/readyz")?).ok_or_else(|| {
        let message = "unexpected /readyz response; another service may be using the port";
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Returns the value of a metric without labels, or `None` if it is absent.
pub fn metric(address: SocketAddr, name: &str) -> io::Result<Option<f64>> {
    let response = http_get(address, "/metrics")?;
    for line in response.lines() {
        // A metric without labels is a line of the form `NAME VALUE`.
        if let Some((line_name, value)) = line.split_once(' ')
            && line_name == name
            && let Ok(value) = value.parse::<f64>()
        {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Sends a GET request, and returns the whole response, including the status line and headers.
fn http_get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the problems that a `/readyz` response lists, or None if the response is not from one of our daemons.
fn parse_readiness(response: &str) -> Option<Vec<String>> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    // The head starts with a status line such as `HTTP/1.1 200 OK`.
    let status_code = head.split(' ').nth(1)?;
    match status_code {
        "200" if body == "ok\n" => Some(Vec::new()),
        "503" => Some(body.lines().map(str::to_owned).collect()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readyz_response_is_parsed_into_problem_lines() {
        let ok = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n";
        assert_eq!(parse_readiness(ok), Some(vec![]));
        let not_ready = "HTTP/1.1 503 Service Unavailable\r\n\r\na: b\nc\n";
        assert_eq!(
            parse_readiness(not_ready),
            Some(vec!["a: b".to_owned(), "c".to_owned()])
        );
        for other in [
            "",
            "SSH-2.0",
            "HTTP/1.1 200 OK\r\n\r\n<html>",
            "HTTP/1.1 404 X\r\n\r\n",
        ] {
            assert_eq!(parse_readiness(other), None, "{other:?}");
        }
    }
}
