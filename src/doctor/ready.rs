//! Queries a local daemon's `/readyz` and `/metrics` endpoints.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};

/// Timeout of a request. The daemon answers without blocking.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Queries `/readyz` and returns one line per problem, or none if the daemon is ready.
pub fn readiness_problems(address: SocketAddr) -> io::Result<Vec<String>> {
    let response = get(address, "/readyz")?;
    match (response.status(), read_text(response)?.as_str()) {
        (StatusCode::OK, "ok\n") => Ok(Vec::new()),
        (StatusCode::SERVICE_UNAVAILABLE, text) => Ok(text.lines().map(str::to_owned).collect()),
        _ => Err(io::Error::other(
            "unexpected /readyz response; another service may be using the port",
        )),
    }
}

/// Returns the value of a metric without labels, or `None` if it is absent.
pub fn metric(address: SocketAddr, name: &str) -> io::Result<Option<f64>> {
    let text = read_text(get(address, "/metrics")?)?;
    let value_in = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    Ok(text.lines().find_map(value_in))
}

fn get(address: SocketAddr, path: &str) -> io::Result<Response<Body>> {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_global(Some(RESPONSE_TIMEOUT));
    let request = config
        .build()
        .new_agent()
        .get(format!("http://{address}{path}"));
    request.call().map_err(ureq::Error::into_io)
}

fn read_text(response: Response<Body>) -> io::Result<String> {
    let text = response.into_body().read_to_string();
    text.map_err(ureq::Error::into_io)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    fn problems_from(response: &'static str) -> io::Result<Vec<String>> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(&stream).lines();
            while !lines.next().unwrap().unwrap().is_empty() {}
            stream.write_all(response.as_bytes()).unwrap();
        });
        readiness_problems(address)
    }

    #[test]
    fn only_our_daemons_answers_count() {
        let ok = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n";
        assert_eq!(problems_from(ok).unwrap(), [""; 0]);
        let not_ready = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 7\r\n\r\na: b\nc\n";
        assert_eq!(problems_from(not_ready).unwrap(), ["a: b", "c"]);
        for other in [
            "",
            "SSH-2.0",
            "HTTP/1.1 200 OK\r\n\r\n<html>",
            "HTTP/1.1 404 X\r\n\r\n",
        ] {
            assert!(problems_from(other).is_err(), "{other:?}");
        }
    }

    #[test]
    fn a_stopped_daemon_refuses_the_connection() {
        let error = readiness_problems(([127, 0, 0, 1], 1).into()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
