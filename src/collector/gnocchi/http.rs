//! Sends one HTTP request per connection, because proxies in front of OpenStack services close idle connections.

use std::error::Error;
use std::time::Duration;

use async_compat::Compat;
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderMap};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls_connector::RustlsConnector;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// How long a request may take, from the name of the host to the last byte of the answer.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// The longest answer that is read, in bytes. One that names every resource of a batch has a tenth; a longer one counts as a
/// failure, and the request is made again later.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Why there was no answer.
type Failure = Box<dyn Error + Send + Sync>;

/// An answer.
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// The body; null if it isn't JSON.
    pub(super) body: Value,
}

/// Makes a request, with JSON if there is some.
pub(super) async fn ask(
    tls: Option<&RustlsConnector>,
    (method, url): (Method, &str),
    token: &str,
    body: Option<&Value>,
) -> Result<Response, Failure> {
    let url: Uri = url.parse()?;
    let authority = url.authority().ok_or("the URL has no host")?;
    let host = authority.host().trim_matches(['[', ']']);
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, authority.as_str())
        .header("X-Auth-Token", token)
        .header(CONTENT_TYPE, "application/json")
        // Gnocchi's refusals are for browsers otherwise.
        .header(ACCEPT, "application/json")
        .body(body.map(Value::to_string).unwrap_or_default())?;
    let is_secured = url.scheme_str() == Some("https");
    let port = authority
        .port_u16()
        .unwrap_or(if is_secured { 443 } else { 80 });
    let asking = async {
        let socket = TcpStream::connect((host, port)).await?;
        let Some(tls) = tls.filter(|_| is_secured) else {
            return exchange(socket, request).await;
        };
        let secured = tls.connect_async(host, Compat::new(socket)).await?;
        exchange(Compat::new(secured), request).await
    };
    tokio::time::timeout(REQUEST_LIMIT, asking).await?
}

async fn exchange<S>(socket: S, request: Request<String>) -> Result<Response, Failure>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
    // It ends with this exchange, however that ends.
    let mut speaking = JoinSet::new();
    speaking.spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
    Ok(Response {
        status: head.status,
        headers: head.headers,
        body: serde_json::from_slice(&body.to_bytes()).unwrap_or_default(),
    })
}
