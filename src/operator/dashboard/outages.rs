//! Serves the guests' outages as a page, as JSON and as CSV.

use std::sync::Arc;

use axum::extract::{Query, State};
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
use super::layout::{self, filter_field, host_link, period, respond, table, url_encode, with_code};
use super::snapshot::SnapshotCache;
use crate::durations;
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
) -> Response {
    let page = async {
        let now = cache.failover.latest().await?.now;
        let title = cx.text("page-outages");
        let report = read(&cache, &query).await?;
        let main = html! {
            h1 { (title) }
            (render_form(cx, &query))
            @match &report {
                Ok(report) => (render_report(cx, &query, report)),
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
        ("outage-month", "month", &query.month, "YYYY-MM"),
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
        form #filter autocomplete="off" {
            @for (label_key, name, value, placeholder) in fields {
                (filter_field(cx, label_key, name, value.as_deref().unwrap_or_default(), placeholder))
            }
            button { (cx.text("page-apply")) }
        }
    }
}

/// Returns the link to the report as CSV.
fn csv_url(cx: Context, query: &OutageQuery) -> String {
    let OutageQuery {
        since,
        until,
        month,
        instance,
        project,
    } = query;
    let mut url = cx.url("v1/outages?format=csv");
    for (name, value) in [
        ("since", since),
        ("until", until),
        ("month", month),
        ("instance", instance),
        ("project", project),
    ] {
        if let Some(value) = value {
            url += &format!("&{name}={}", url_encode(value));
        }
    }
    url
}

fn render_report(cx: Context, query: &OutageQuery, report: &OutageReport) -> Html {
    let total = &report.total;
    let time = durations::exact(total.seconds);
    let caption = if report.outages.len() > ROWS_MAX {
        tr!(cx.language, "outage-truncated", shown = ROWS_MAX)
    } else {
        cx.text("page-outages")
    };
    let columns = [
        "column-name",
        "column-downtime",
        "column-state",
        "column-time",
        "column-cause",
        "column-host",
        "column-project",
    ];
    let rows =
        html! { @for outage in report.outages.iter().take(ROWS_MAX) { (render_row(cx, outage)) } };
    html! {
        (render_selection(cx, query, report))
        p {
            (tr!(cx.language, "outage-total", outages = total.outages, instances = total.instances, time = time))
            " · " a href=(csv_url(cx, query)) { (cx.text("outage-csv")) }
        }
        @if report.projects.len() > 1 { (render_projects(cx, report)) }
        @if !report.outages.is_empty() { (table(cx, &caption, &columns, &rows)) p .faint { (cx.text("outage-boot")) } }
    }
}

/// States what the totals cover, since the form may hold other values.
fn render_selection(cx: Context, query: &OutageQuery, report: &OutageReport) -> Html {
    let filters = [
        ("column-name", &query.instance),
        ("column-project", &query.project),
    ];
    html! {
        ul #selection .facts {
            li { (period(report.since, Some(report.until))) }
            @for (label_key, value) in filters {
                @if let Some(value) = value && !value.trim().is_empty() {
                    li { (tr!(cx.language, "text-with-detail", text = cx.text(label_key), detail = printable(value))) }
                }
            }
        }
    }
}

/// Renders the totals of the projects with the most downtime.
fn render_projects(cx: Context, report: &OutageReport) -> Html {
    let mut projects: Vec<_> = report.projects.iter().collect();
    projects.sort_by(|(_, a), (_, b)| b.seconds.total_cmp(&a.seconds));
    let rows = html! {
        @for (project, total) in projects.iter().take(ROWS_MAX) {
            tr {
                th scope="row" translate="no" title=(printable(project)) { (printable(report.project_names.label(project))) }
                td { (durations::exact(total.seconds)) }
                td { (total.outages) }
                td { (total.instances) }
            }
        }
    };
    let columns = [
        "column-project",
        "column-downtime",
        "page-outages",
        "column-instances",
    ];
    html! { div #projects { (table(cx, &cx.text("outage-projects"), &columns, &rows)) } }
}

fn render_row(cx: Context, outage: &OutageView) -> Html {
    let time = durations::exact(outage.seconds);
    let share = durations::exact(outage.seconds_in_period);
    html! {
        tr {
            th scope="row" translate="no" {
                (instance_link(cx, &outage.instance, &outage.name)) br; code .faint { (printable(&outage.instance)) }
            }
            td {
                (time)
                @if share != time { br; span .faint { (tr!(cx.language, "outage-share", time = share)) } }
            }
            td .text {
                span .lost[outage.ended_at.is_none()] { (cx.language.code("outage", outage.state, outage.state)) }
                @if let Some(host) = &outage.resumed_on { ": " (host_link(cx, &printable(host))) }
                @if !outage.remaining.is_empty() { ": " span lang="en" { (with_code(&outage.remaining)) } }
            }
            td .text { (period(outage.started_at, outage.ended_at)) }
            td .text {
                (cx.language.code("cause", outage.cause, outage.cause))
                @if let Some(id) = outage.incident {
                    " (" a href=(cx.url(&format!("incidents/{id}"))) { (tr!(cx.language, "incident-number", id = id.to_string())) } ")"
                }
            }
            td { (host_link(cx, &printable(&outage.host))) }
            td .text translate="no" title=(printable(&outage.project)) { (printable(outage.project_label())) }
        }
    }
}
