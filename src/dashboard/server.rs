//! Accepts HTTP connections, limits their number and duration, and routes requests.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower_http::compression::CompressionLayer;

use super::access::{self, Access, Peer};
use super::context::Banner;
use super::snapshot::SnapshotCache;
use super::{api, coverage, failover, layout, live, pages, tls};
use crate::config::Settings;
use crate::model::Secret;
use crate::program::DaemonError;

/// Connections at once: each may be a page that is open somewhere. Whoever comes later waits for one to end. A process may usually
/// have 1,024 files open.
const CONNECTIONS_MAX: usize = 768;
/// How long somebody may take to ask.
const ASKING_LIMIT: Duration = Duration::from_secs(10);
/// How long a connection may last. A page that follows the fleet connects again by itself.
const CONNECTION_LIMIT: Duration = Duration::from_secs(600);
/// The pause after a connection that the kernel couldn't hand over, as for want of descriptors.
const PAUSE: Duration = Duration::from_secs(1);

/// A dashboard whose port is open.
pub(crate) struct Dashboard {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    access: Arc<Access>,
    connection: Secret,
    further_routes: Router,
    banner: Option<Banner>,
}

impl Dashboard {
    /// Opens the port.
    pub(crate) async fn bind(
        settings: &Settings,
        address: SocketAddr,
    ) -> Result<Self, DaemonError> {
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
            connection: settings.database.connection.clone(),
            further_routes: Router::new(),
            banner: None,
        })
    }

    /// Adds routes, which get the same access checks, and a banner.
    pub(crate) fn extended(self, further_routes: Router, banner: Banner) -> Self {
        Dashboard {
            further_routes,
            banner: Some(banner),
            ..self
        }
    }

    /// Serves until the runtime ends.
    pub(crate) async fn serve(self) -> Infallible {
        let cache = Arc::new(SnapshotCache::new(&self.connection));
        let routes = routes(&cache, self.access, self.further_routes).layer(Extension(self.banner));
        tokio::select! {
            never = cache.read() => never,
            never = accept(&self.listener, self.tls.as_ref(), &routes) => never,
        }
    }
}

async fn accept(listener: &TcpListener, tls: Option<&TlsAcceptor>, routes: &Router) -> Infallible {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&places).acquire_owned().await;
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        // A socket for both families has addresses of IPv4 as such of IPv6.
        let peer = Peer(peer.ip().to_canonical());
        let (routes, tls) = (routes.clone(), tls.cloned());
        tokio::spawn(async move {
            let _place = place;
            match tls {
                None => answer(stream, peer, routes).await,
                Some(tls) => {
                    if let Ok(Ok(stream)) = timeout(ASKING_LIMIT, tls.accept(stream)).await {
                        answer(stream, peer, routes).await;
                    }
                }
            }
        });
    }
}

/// Answers whatever is asked over a connection, until it ends or has lasted for too long.
async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, peer: Peer, routes: Router) {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer);
        routes.call(request)
    });
    let mut server = http1::Builder::new();
    let serving = server
        .timer(TokioTimer::new())
        .header_read_timeout(ASKING_LIMIT)
        .serve_connection(TokioIo::new(stream), service);
    // Whoever is cut off or goes away hears so, and nobody else need know.
    let _ = timeout(CONNECTION_LIMIT, serving).await;
}

fn routes(cache: &Arc<SnapshotCache>, access: Arc<Access>, further: Router) -> Router {
    Router::new()
        .route("/", get(pages::fleet))
        .route("/hosts/{host}", get(pages::host))
        .route("/incidents", get(failover::handlers::incidents))
        .route("/incidents/{id}", get(failover::handlers::incident))
        .route("/coverage", get(coverage::page))
        .route("/events", get(pages::events))
        .route("/pipeline", get(pages::pipeline))
        .route("/live", get(live::changes))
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
        .route("/v1/coverage", get(coverage::api::coverage))
        .route("/v1/openapi.json", get(api::description))
        .route("/readyz", get(ready))
        .with_state(Arc::clone(cache))
        .merge(further)
        .route(
            "/dashboard.css",
            get(async || asset("text/css", layout::STYLE)),
        )
        .route(
            "/live.js",
            get(async || asset("text/javascript", layout::SCRIPT)),
        )
        .layer(middleware::from_fn_with_state(access, access::guard))
        .route("/healthz", get("ok\n"))
        .layer(CompressionLayer::new())
}

/// A part of the pages. It changes with the program alone, so a browser asks once an hour.
fn asset(kind: &'static str, text: &'static str) -> Response {
    let kind = format!("{kind}; charset=utf-8");
    let headers = [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "max-age=3600".to_owned()),
    ];
    (headers, text).into_response()
}

/// Whether the database can be read.
async fn ready(State(cache): State<Arc<SnapshotCache>>) -> Response {
    match cache.latest().await {
        Ok(_) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}
