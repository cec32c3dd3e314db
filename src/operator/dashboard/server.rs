//! Accepts HTTP connections, limits their number and duration, and routes requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use ha_app::DaemonError;
use ha_app::http::Connections;
use ha_config::Settings;
use ha_model::Secret;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower_http::compression::CompressionLayer;

use super::access::{self, Access, Peer};
use super::context::Banner;
use super::snapshot::SnapshotCache;
use super::{api, backpressure, coverage, failover, layout, live, outages, pages, tls};

/// Maximum number of concurrent connections. Each open page may hold one connection, and additional clients must wait.
/// The value stays well below the usual limit of 1,024 file descriptors.
const CONNECTIONS_MAX: usize = 768;
/// Timeout for the TLS handshake and for reading request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum lifetime of a connection. A page with live updates reconnects automatically.
const CONNECTION_LIMIT: Duration = Duration::from_secs(600);
/// A connection is closed if its client takes none of a response for this long.
const STALL_LIMIT: Duration = Duration::from_secs(15);

/// A dashboard server with a bound listening socket.
pub struct Dashboard {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    access: Arc<Access>,
    database_url: Secret,
    extra_routes: Router,
    /// Shown above every page.
    banner: Option<Banner>,
}

impl Dashboard {
    /// Binds the listening socket and loads the TLS certificate, if one is configured.
    pub async fn bind(settings: &Settings, address: SocketAddr) -> Result<Self, DaemonError> {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            DaemonError::failed(format!("listening at {address} for the dashboard"), error)
        })?;
        let tls = tls::acceptor(&settings.dashboard)?;
        let is_secure = tls.is_some();
        tracing::info!(%address, is_secure, "serving the dashboard");
        Ok(Dashboard {
            listener,
            tls,
            access: Access::new(&settings.dashboard),
            database_url: settings.database.connection.clone(),
            extra_routes: Router::new(),
            banner: None,
        })
    }

    /// Adds extra routes and a banner. The extra routes get the same access checks as the built-in routes.
    pub fn extended(self, extra_routes: Router, banner: Banner) -> Self {
        Dashboard {
            extra_routes,
            banner: Some(banner),
            ..self
        }
    }

    /// Serves until the runtime ends.
    pub async fn serve(self) -> Infallible {
        let cache = Arc::new(SnapshotCache::new(&self.database_url));
        let routes =
            build_router(&cache, self.access, self.extra_routes).layer(Extension(self.banner));
        let connections = Connections {
            count: CONNECTIONS_MAX,
            lifetime: CONNECTION_LIMIT,
            closes_oldest: false,
        };
        let serve = |stream, peer| serve_client(stream, peer, self.tls.clone(), routes.clone());
        tokio::select! {
            never = cache.poll_forever() => never,
            never = connections.accept(&self.listener, serve) => never,
        }
    }
}

async fn serve_client(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsAcceptor>,
    routes: Router,
) {
    // If this fails, `CONNECTION_LIMIT` still applies.
    let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(STALL_LIMIT));
    // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
    let peer = Peer(peer.ip().to_canonical());
    match tls {
        None => handle_connection(stream, peer, routes).await,
        Some(tls) => {
            // A connection whose handshake fails or times out is simply closed.
            if let Ok(Ok(stream)) = timeout(HEADER_TIMEOUT, tls.accept(stream)).await {
                handle_connection(stream, peer, routes).await;
            }
        }
    }
}

/// Serves the requests on one connection until it closes.
async fn handle_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: Peer,
    routes: Router,
) {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: Request<Incoming>| {
        // The access check needs the client's address.
        request.extensions_mut().insert(peer);
        routes.call(request)
    });
    let mut server = http1::Builder::new();
    let serving = server
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    // Timeouts and disconnects concern only the client, so they are not logged.
    let _ = serving.await;
}

fn build_router(cache: &Arc<SnapshotCache>, access: Arc<Access>, extra: Router) -> Router {
    Router::new()
        .route("/", get(pages::fleet))
        .route("/hosts/{host}", get(pages::host))
        .route("/incidents", get(failover::handlers::incidents))
        .route("/incidents/{id}", get(failover::handlers::incident))
        .route("/outages", get(outages::page))
        .route("/coverage", get(coverage::page))
        .route("/events", get(pages::events))
        .route("/pipeline", get(pages::pipeline))
        .route("/live", get(live::changes))
        // The pages are left out, so that clients of the API cannot hold them up.
        .merge(api_routes().layer(middleware::from_fn(backpressure::limit)))
        .route("/readyz", get(serve_readiness))
        .route("/hosts", get(async || Redirect::to("./")))
        .route("/hosts/", get(async || Redirect::to("../")))
        .route("/incidents/", get(async || Redirect::to("../incidents")))
        .fallback(pages::not_found)
        .with_state(Arc::clone(cache))
        .merge(extra)
        .route(
            "/dashboard.css",
            get(async || serve_asset("text/css", layout::STYLE)),
        )
        .route(
            "/live.js",
            get(async || serve_asset("text/javascript", layout::SCRIPT)),
        )
        .layer(middleware::from_fn_with_state(access, access::guard))
        // A layer covers only the routes above it, so the liveness probe needs no credentials.
        .route("/healthz", get("ok\n"))
        .layer(CompressionLayer::new())
}

fn api_routes() -> Router<Arc<SnapshotCache>> {
    Router::new()
        .route("/v1/fleet", get(api::fleet))
        .route("/v1/hosts", get(api::hosts))
        .route("/v1/hosts/{host}", get(api::host))
        .route("/v1/instances", get(api::instances))
        .route("/v1/events", get(api::events))
        .route("/v1/events/stream", get(api::follow_events))
        .route("/v1/agents", get(api::agents))
        .route("/v1/deciders", get(failover::api::deciders))
        .route("/v1/incidents", get(failover::api::incidents))
        .route("/v1/incidents/{id}", get(failover::api::incident))
        .route("/v1/outages", get(outages::outages))
        .route("/v1/coverage", get(coverage::api::coverage))
        .route("/v1/openapi.json", get(api::description))
}

/// Serves a static asset. Assets change only with the binary, so browsers may cache them for an hour.
fn serve_asset(kind: &'static str, text: &'static str) -> Response {
    let kind = format!("{kind}; charset=utf-8");
    let headers = [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "max-age=3600".to_owned()),
    ];
    (headers, text).into_response()
}

/// Serves `/readyz`, which succeeds if the database can be read.
async fn serve_readiness(State(cache): State<Arc<SnapshotCache>>) -> Response {
    match cache.latest().await {
        Ok(_) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}
