//! Adds the demo's banner to the dashboard, and handles its buttons.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::post;
use ha_decider::journal::Journal;
use ha_model::Argument;
use ha_status::i18n::{Language, tr};
use ha_support::text::split_commands;
use maud::{Html, html};
use parking_lot::Mutex;

use super::directory::Switches;
use super::scenario::{self, FAIL_AFTER, FAILING_HOST, HOSTS};
use super::shared::SharedCloud;

/// The form values and label keys of the buttons. The first four actions apply to the selected host.
const ACTIONS: [(&str, &str); 6] = [
    ("cut-storage", "demo-cut-storage"),
    ("cut-power", "demo-cut-power"),
    ("stop-agent", "demo-stop-agent"),
    ("drain", "demo-drain"),
    ("cut-all-storage", "demo-cut-all-storage"),
    ("repair", "demo-repair"),
];

/// What the banner shows. A process runs only one demo.
#[derive(Default)]
pub(super) struct BannerState {
    pub(super) config_file: String,
    pub(super) has_first_host_failed: bool,
    /// The host that was last acted on.
    host: String,
    drain_refusal: Option<String>,
}

pub(super) static BANNER: LazyLock<Mutex<BannerState>> = LazyLock::new(Mutex::default);

/// What the buttons act on.
#[derive(Clone)]
struct Controls {
    cloud: SharedCloud,
    switches: Switches,
    /// The decider's journal, through which a drain is ordered.
    journal: Arc<Journal>,
}

/// The route that the buttons post to.
pub(super) fn routes(cloud: SharedCloud, switches: Switches, journal: Journal) -> Router {
    let routes = Router::new().route("/demo", post(handle_button));
    routes.with_state(Controls {
        cloud,
        switches,
        journal: Arc::new(journal),
    })
}

/// Renders the banner that explains the simulation and offers the fault buttons. `root` is the dashboard's URL.
pub(super) fn banner(language: Language, root: &str) -> Html {
    let state = BANNER.lock();
    let file = Argument(&state.config_file).to_string();
    let introduction = tr!(language, "demo-banner", file = file);
    html! {
        aside #demo aria-label=(language.text("demo-title")) {
            p {
                strong { (language.text("demo-title")) } " "
                @for (prose, command) in split_commands(&introduction) {
                    (prose)
                    @if let Some(command) = command { code { (command) } }
                }
                @if !state.has_first_host_failed {
                    " " (tr!(language, "demo-failure-ahead", host = FAILING_HOST, count = FAIL_AFTER.as_secs()))
                }
                @if let Some(why) = &state.drain_refusal {
                    " " strong { (tr!(language, "demo-drain-refused", why = why)) }
                }
            }
            form method="post" action=(format!("{root}demo")) {
                select name="host" aria-label=(language.text("demo-host")) {
                    @for host in HOSTS { option selected[host == state.host] { (host) } }
                }
                @for (action, label) in ACTIONS {
                    button name="action" value=(action) { (language.text(label)) }
                }
            }
        }
    }
}

/// Performs the action of a submitted button, and redirects to the dashboard.
async fn handle_button(
    State(controls): State<Controls>,
    headers: HeaderMap,
    form: String,
) -> Response {
    if is_cross_site(&headers) {
        return (StatusCode::FORBIDDEN, "Cross-site request rejected.\n").into_response();
    }
    let action = form_field(&form, "action");
    let host_name = form_field(&form, "host");
    let Controls {
        cloud,
        switches,
        journal,
    } = controls;
    BANNER.lock().host.clone_from(&host_name);
    BANNER.lock().drain_refusal = None;
    let mut cloud = cloud.lock();
    match (action.as_str(), cloud.host_mut(&host_name)) {
        ("cut-storage", Some(host)) => host.has_storage_link = false,
        ("stop-agent", Some(host)) => host.agent_started_at = None,
        ("cut-power", Some(host)) => {
            if let Err(error) = switches.switch_off(&host.name) {
                let message = format!("Failed to switch the power off: {error}\n");
                return (StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
            }
        }
        ("drain", Some(host)) => {
            let drain = scenario::drain(journal, host.name.clone());
            tokio::spawn(async move {
                let refusal = drain.await;
                BANNER.lock().drain_refusal = refusal;
            });
        }
        ("cut-all-storage", _) => cloud.is_storage_down = true,
        ("repair", _) => cloud.repair(),
        _ => {
            let actions = ACTIONS.map(|(action, _)| action).join(", ");
            let hosts = HOSTS.join(", ");
            let message = format!("action must be one of {actions}, and host one of {hosts}.\n");
            return (StatusCode::BAD_REQUEST, message).into_response();
        }
    }
    Redirect::to("./").into_response()
}

/// Whether a page of another site sent the request. Browsers set this header; other clients omit it and are accepted.
fn is_cross_site(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    site.is_some_and(|site| site != "same-origin")
}

/// Returns the value of a field of a URL-encoded form, or an empty string if the form lacks it.
fn form_field(form: &str, name: &str) -> String {
    let mut fields = form_urlencoded::parse(form.as_bytes());
    let (_, value) = fields.find(|(key, _)| key == name).unwrap_or_default();
    value.into_owned()
}
