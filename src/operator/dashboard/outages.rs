//! Serves the guests' outages as a page, as JSON and as CSV.

use std::sync::Arc;

use axum::extract::{Query, RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use ha_status::i18n::tr;
use ha_status::query::Format;
use ha_support::log::Chain;
use ha_support::text::{printable, sanitize};
use maud::{Html, html};
use serde::Deserialize;

use super::api_response::{ApiError, json};
use super::context::Context;
use super::layout::{self, host_link, period, respond, table, url_encode, with_code};
use super::snapshot::SnapshotCache;
use crate::outages::{OutageQuery, OutageReport, OutageView, ReportError};

/// Maximum number of outages on the page. The route returns all of them.
const ROWS_MAX: usize = 200;

/// Chooses the format of the response.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FormatQuery {
    /// `json`, which is the default, or `csv`, which has no totals.
    format: Option<String>,
}

/// Reads the report. The inner error says why the query is invalid.
async fn read(
    cache: &SnapshotCache,
    query: &OutageQuery,
) -> Result<Result<OutageReport, String>, Arc<str>> {
    match query.read(cache.failover.journal()?).await {
        Ok(report) => Ok(Ok(report)),
        Err(ReportError::InvalidQuery(why)) => Ok(Err(why)),
        Err(ReportError::Journal(error)) => Err(Chain(&error).to_string().into()),
    }
}

/// List the periods in which guests were down, with totals.
#[utoipa::path(
    get,
    path = "/v1/outages",
    tag = "decider",
    params(OutageQuery, FormatQuery),
    responses(
        (status = 200, content((OutageReport = "application/json"), (String = "text/csv"))),
        (status = 400, description = "Invalid time or format, unknown instance or project, or too many outages"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn outages(
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<OutageQuery>,
    Query(FormatQuery { format }): Query<FormatQuery>,
) -> Result<Response, ApiError> {
    let invalid = |why: &str| ApiError::new(StatusCode::BAD_REQUEST, why);
    let report = read(&cache, &query).await?.map_err(|why| invalid(&why))?;
    match format.as_deref() {
        None | Some("json") => json(&report),
        Some("csv") => {
            let headers = [
                (CONTENT_TYPE, "text/csv; charset=utf-8"),
                (CONTENT_DISPOSITION, "attachment; filename=outages.csv"),
            ];
            Ok((headers, report.render(Format::Csv, false)).into_response())
        }
        Some(_) => Err(invalid("invalid format: expected json or csv")),
    }
}

pub(super) async fn page(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<OutageQuery>,
    RawQuery(parameters): RawQuery,
) -> Response {
    let page = async {
        let now = cache.failover.latest().await?.now;
        let title = cx.text("page-outages");
        let csv = cx.url(&format!(
            "v1/outages?format=csv&{}",
            parameters.unwrap_or_default()
        ));
        let report = read(&cache, &query).await?;
        let main = html! {
            h1 { (title) }
            (render_form(cx, &query))
            @match &report {
                Ok(report) => (render_report(cx, report, &csv)),
                Err(why) => p .lost { (sanitize(why)) },
            }
        };
        Ok(layout::page_at(cx, now, Some("outages"), &title, &main))
    };
    respond(cx, page.await)
}

/// Renders a link to all outages of an instance.
pub(super) fn instance_link(cx: Context, id: &str, name: &str) -> Html {
    let target = cx.url(&format!("outages?since=365d&instance={}", url_encode(id)));
    html! { a href=(target) { (printable(name)) } }
}

fn render_form(cx: Context, query: &OutageQuery) -> Html {
    let all = cx.text("page-all");
    let fields = [
        ("events-since", "since", &query.since, "30d"),
        (
            "events-until",
            "until",
            &query.until,
            &cx.text("events-now"),
        ),
        ("column-name", "instance", &query.instance, &all),
        ("column-project", "project", &query.project, &all),
    ];
    html! {
        form #filter {
            @for (label_key, name, value, placeholder) in fields {
                label { (cx.text(label_key)) " " input name=(name) value=[value] placeholder=(placeholder); }
            }
            button { (cx.text("page-apply")) }
        }
    }
}

fn render_report(cx: Context, report: &OutageReport, csv: &str) -> Html {
    let total = &report.total;
    let seconds = format!("{:.0}", total.seconds);
    let caption = if report.outages.len() > ROWS_MAX {
        tr!(cx.language, "outage-truncated", shown = ROWS_MAX)
    } else {
        cx.text("page-outages")
    };
    let columns = [
        "column-name",
        "column-project",
        "column-host",
        "column-time",
        "column-downtime",
        "column-cause",
        "column-state",
    ];
    let rows =
        html! { @for outage in report.outages.iter().take(ROWS_MAX) { (render_row(cx, outage)) } };
    html! {
        p {
            (tr!(cx.language, "outage-total", outages = total.outages, instances = total.instances, seconds = seconds))
            " · " a href=(csv) { (cx.text("outage-csv")) }
        }
        @if !report.outages.is_empty() { (table(cx, &caption, &columns, &rows)) }
    }
}

fn render_row(cx: Context, outage: &OutageView) -> Html {
    html! {
        tr {
            th scope="row" translate="no" { (instance_link(cx, &outage.instance, &outage.name)) }
            td { code { (printable(&outage.project)) } }
            td { (host_link(cx, &printable(&outage.host))) }
            td { (period(outage.started_at, outage.ended_at)) }
            td { (format!("{:.0} s", outage.seconds)) }
            td {
                (cx.language.code("cause", outage.cause, outage.cause))
                @if let Some(id) = outage.incident {
                    " " a href=(cx.url(&format!("incidents/{id}"))) { (tr!(cx.language, "incident-number", id = id.to_string())) }
                }
            }
            td .text {
                span .lost[outage.ended_at.is_none()] { (cx.language.code("outage", outage.state, outage.state)) }
                @if let Some(host) = &outage.resumed_on { " " (host_link(cx, &printable(host))) }
                " " span lang="en" { (with_code(&outage.remaining)) }
            }
        }
    }
}
