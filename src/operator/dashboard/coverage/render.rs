//! Renders the coverage page: totals, gaps by reason, and the least protected hosts and instances.
//!
//! A finding with the effect `Protected` is only a warning, and any other is shown as a gap.
//!
//! String literals such as `coverage-none` are keys of translated messages, which `cx.text` and `tr!` look up.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ha_decider_core::coverage::{Counts, Finding, HostRow, Protection, Reason, Summary, outcomes};
use ha_status::i18n::tr;
use ha_support::text::{printable, sanitize};
use maud::{Html, html};

use super::filter::{CoverageFilter, Match};
use crate::coverage_text::{UNCHECKED, describe_headroom};
use crate::coverage_update::why_outdated;
use crate::dashboard::context::Context;
use crate::dashboard::coverage_cache::Report;
use crate::dashboard::failover::decider_status;
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::fleet::render_dropdown;
use crate::dashboard::layout::{self, live_duration, natural_key, table, url_encode, with_code};
use crate::dashboard::reason_text;

/// Maximum number of rows in the host table and in the instance table. The remaining rows can be found with filters.
const LISTED_MAX: usize = 200;

pub(super) fn page(
    cx: Context,
    failover: &Failover,
    report: &Report,
    filter: &CoverageFilter,
) -> Html {
    let outdated = report.summary().and_then(|summary| {
        why_outdated(summary, failover.leader_status(), failover.now, cx.language)
    });
    let headline = match report.summary() {
        Some(summary) if outdated.is_some() => {
            tr!(
                cx.language,
                "coverage-heading-outdated",
                heading = heading_text(cx, summary)
            )
        }
        Some(summary) => heading_text(cx, summary),
        None => cx.text("coverage-none"),
    };
    let main = html! {
        h1 { (headline) }
        @if let Some(why) = &outdated { p .silent { (tr!(cx.language, "coverage-unknown", why = why)) } }
        (decider_status(cx, failover))
        (render_notices(cx, report))
        @if let Some(summary) = report.summary() {
            p {
                (cx.text("coverage-age")) " "
                (live_duration(failover.now, Some(failover.now.seconds_since(summary.at))))
            }
            (render_counts(cx, summary.instances))
            (render_filter_form(cx, filter))
            // These describe the whole cloud, and would push a filter's results out of sight.
            @if *filter == CoverageFilter::default() {
                @if !summary.absorbable_failures.is_empty() {
                    p { (tr!(cx.language, "coverage-headroom", counts = describe_headroom(summary))) }
                }
                (render_failures(cx, summary, &report.hosts))
                (render_gaps(cx, &report.hosts))
            }
            div #results {
                @match filter.apply(&report.hosts) {
                    Ok(matches) => { (render_instance_table(cx, filter, &matches)) (render_host_table(cx, &matches)) },
                    Err(error) => p .lost { (sanitize(&error)) },
                }
            }
            p .faint { (tr!(cx.language, "coverage-unchecked", items = UNCHECKED.join("; "))) }
        } @else {
            p { (cx.text("coverage-none-advice")) }
        }
    };
    let title = cx.text("page-coverage");
    layout::page_at(cx, failover.now, Some("coverage"), &title, &main)
}

fn heading_text(cx: Context, summary: &Summary) -> String {
    let mut reasons = summary.findings.iter().map(|finding| finding.reason);
    let key = if reasons.any(|reason| reason == Reason::ObserveMode) {
        "coverage-heading-observing"
    } else {
        "coverage-heading"
    };
    protected_share_text(cx, key, summary.instances)
}

/// Formats a message with the number of protected instances and the total number of instances.
fn protected_share_text(cx: Context, key: &str, counts: Counts) -> String {
    let total: usize = Protection::ALL.map(|level| counts.get(level)).iter().sum();
    tr!(cx.language, key, count = counts.protected, total = total)
}

/// Renders the errors and findings that apply to the whole report.
fn render_notices(cx: Context, report: &Report) -> Html {
    let findings: &[Finding] = match report.summary() {
        Some(summary) => &summary.findings,
        None => &[],
    };
    html! {
        @if report.error().is_some() || !findings.is_empty() {
            ul .incidents aria-label=(cx.text("page-problems")) {
                @if let Some(error) = report.error() {
                    li .urgent { span { (tr!(cx.language, "coverage-failed", error = sanitize(error))) } }
                }
                @for finding in findings {
                    li { span { (render_message(cx, finding)) } p { (render_remedy(cx, finding)) } }
                }
            }
        }
    }
}

fn render_counts(cx: Context, counts: Counts) -> Html {
    html! {
        ul .counts aria-label=(cx.text("coverage-by-protection")) {
            @for protection in Protection::ALL {
                li {
                    a href=(format!("?protection={protection}")) .(protection_class(protection)) {
                        strong { (counts.get(protection)) } " " (protection_label(cx, protection))
                    }
                }
            }
        }
    }
}

/// Renders how many instances would be recovered, and how many would wait for an operator: first after each kind of
/// host failure, and then after the loss of each failure domain, such as a rack.
fn render_failures(cx: Context, summary: &Summary, hosts: &[HostRow]) -> Html {
    let rows = html! {
        @for outcome in outcomes(hosts) {
            tr {
                th scope="row" { (cx.text(&format!("failure-{}", outcome.failure))) }
                td { (outcome.recovered) }
                td { (outcome.waiting) }
                td .wide {
                    @for reason in outcome.reasons.keys() {
                        a .code href=(format!("?reason={reason}")) translate="no" { (reason) } " "
                    }
                }
            }
        }
        @for outcome in &summary.domains {
            tr {
                th scope="row" {
                    (tr!(cx.language, "failure-of-domain", domain = sanitize(&outcome.domain).to_string()))
                }
                td { (outcome.recovered) }
                td { (outcome.waiting) }
                td .wide translate="no" { @for reason in outcome.reasons.keys() { span .code { (reason) } " " } }
            }
        }
    };
    let columns = [
        "column-failure",
        "column-recovered-alone",
        "column-waiting",
        "column-reason",
    ];
    html! { div #failures { (table(cx, &cx.text("coverage-failures"), &columns, &rows)) } }
}

/// One row of the table of gaps: the number of hosts and instances that a reason applies to.
struct GapRow<'a> {
    hosts: usize,
    instances: usize,
    /// The last finding with this reason. It supplies the row's effect and remedy.
    example: &'a Finding,
}

/// Groups the findings of all hosts and instances by reason.
fn gap_rows(hosts: &[HostRow]) -> BTreeMap<Reason, GapRow<'_>> {
    let mut gaps = BTreeMap::new();
    for host in hosts {
        let instance_findings = host
            .instances
            .iter()
            .flat_map(|instance| &instance.findings);
        for finding in host.findings.iter().chain(instance_findings) {
            let gap = gaps.entry(finding.reason).or_insert(GapRow {
                hosts: 0,
                instances: 0,
                example: finding,
            });
            gap.example = finding;
        }
        for (reason, instance_count) in host.reasons() {
            if let Some(gap) = gaps.get_mut(&reason) {
                gap.hosts += 1;
                gap.instances += instance_count;
            }
        }
    }
    gaps
}

/// Renders one row per reason, so that the table's size does not grow with the cloud.
fn render_gaps(cx: Context, hosts: &[HostRow]) -> Html {
    let gaps = gap_rows(hosts);
    let rows = html! {
        @for (reason, gap) in &gaps {
            tr {
                th scope="row" {
                    a .code href=(format!("?reason={reason}")) translate="no" { (reason) } br;
                    (effect_badge(cx, gap.example.effect))
                }
                td .text { (render_remedy(cx, gap.example)) }
                td { (gap.hosts) }
                td { (gap.instances) }
            }
        }
    };
    let columns = [
        "column-reason",
        "column-remedy",
        "column-hosts",
        "column-instances",
    ];
    html! { @if !gaps.is_empty() { div #gaps { (table(cx, &cx.text("coverage-gaps"), &columns, &rows)) } } }
}

fn render_filter_form(cx: Context, filter: &CoverageFilter) -> Html {
    let protections = Protection::ALL.map(|level| (level.as_str(), protection_label(cx, level)));
    let reasons = Reason::ALL.map(|reason| (reason.as_str(), reason.to_string()));
    html! {
        form #filter autocomplete="off" role="search" {
            label { (cx.text("fleet-search")) " " input type="search" name="name" value=(filter.name); }
            (render_dropdown(cx, "column-protection", "protection", protections.into_iter(), &filter.protection))
            (render_dropdown(cx, "column-reason", "reason", reasons.into_iter(), &filter.reason))
            button { (cx.text("page-apply")) }
            @if *filter != CoverageFilter::default() { a href=(cx.url("coverage")) { (cx.text("fleet-clear")) } }
        }
    }
}

fn render_host_table(cx: Context, matches: &[Match<'_>]) -> Html {
    let mut hosts: Vec<_> = matches.iter().map(|matched| matched.host).collect();
    // The least protected hosts come first: by their own protection, then by the worst that includes their instances.
    // `Protection` is ordered from best to worst.
    hosts.sort_by_cached_key(|&host| {
        let worst_first = Reverse((host.protection, host.worst()));
        (worst_first, natural_key(&host.host))
    });
    let rows = html! {
        @for host in hosts.iter().take(LISTED_MAX) {
            tr {
                th scope="row" { (host_filter_link(&host.host)) br; (protection_badge(cx, host.worst())) }
                td .text { (render_findings(cx, &host.findings)) }
                td { (protected_share_text(cx, "coverage-share", host.counts())) }
            }
        }
    };
    let caption = match hosts.len() {
        0 => cx.text("fleet-no-match"),
        count if count <= LISTED_MAX => tr!(cx.language, "fleet-hosts", count = count),
        count => tr!(
            cx.language,
            "coverage-hosts-truncated",
            shown = LISTED_MAX,
            count = count
        ),
    };
    let columns = ["column-host", "column-findings", "column-protected"];
    table(cx, &caption, &columns, &rows)
}

/// Renders the matching instances. Without a filter, lists only instances that have findings of their own.
fn render_instance_table(cx: Context, filter: &CoverageFilter, matches: &[Match<'_>]) -> Html {
    let is_filtered = *filter != CoverageFilter::default();
    let mut instances = Vec::new();
    for matched in matches {
        for &instance in &matched.instances {
            if is_filtered || !instance.findings.is_empty() {
                instances.push((matched.host, instance));
            }
        }
    }
    instances.sort_by_key(|(_, instance)| Reverse(instance.protection));
    let rows = html! {
        @for (host, instance) in instances.iter().take(LISTED_MAX) {
            tr {
                th scope="row" translate="no" { (printable(&instance.name)) br; (protection_badge(cx, instance.protection)) }
                td .text {
                    (render_findings(cx, &instance.findings))
                    @if instance.findings.is_empty() && !host.findings.is_empty() {
                        span .faint { (cx.text("coverage-as-host")) }
                    }
                }
                td { (host_filter_link(&host.host)) }
                td { code { (printable(&instance.id)) } }
            }
        }
    };
    let key = if is_filtered {
        "coverage-matching"
    } else {
        "coverage-instances"
    };
    let mut caption = tr!(cx.language, key, count = instances.len());
    if instances.len() > LISTED_MAX {
        caption = tr!(
            cx.language,
            "coverage-first",
            caption = caption,
            shown = LISTED_MAX
        );
    }
    let columns = [
        "column-name",
        "column-findings",
        "column-host",
        "column-uuid",
    ];
    html! { @if !instances.is_empty() { (table(cx, &caption, &columns, &rows)) } }
}

/// Renders a link to the coverage page filtered by one host. It does not link to the host page, because a host without
/// an agent has no such page.
fn host_filter_link(host: &str) -> Html {
    html! { a href=(format!("?name={}", url_encode(host))) translate="no" { (printable(host)) } }
}

/// Renders what lowers the protection, each with its remedy, and then the warnings.
fn render_findings(cx: Context, findings: &[Finding]) -> Html {
    let (warnings, gaps): (Vec<_>, Vec<_>) = findings
        .iter()
        .partition(|finding| finding.effect == Protection::Protected);
    html! {
        @for finding in gaps {
            p title=(finding.reason) { strong { (render_message(cx, finding)) } }
            p .faint { (render_remedy(cx, finding)) }
        }
        @for finding in warnings {
            p title=(finding.reason) { (effect_badge(cx, finding.effect)) " " (render_message(cx, finding)) }
        }
    }
}

fn render_message(cx: Context, finding: &Finding) -> Html {
    reason_text::message(cx, finding.reason.as_str(), &finding.message)
}

fn render_remedy(cx: Context, finding: &Finding) -> Html {
    with_code(&reason_text::remedy(
        cx,
        finding.reason.as_str(),
        &finding.remedy,
    ))
}

fn effect_badge(cx: Context, effect: Protection) -> Html {
    if effect == Protection::Protected {
        html! { span .badge.unknown { (cx.text("coverage-warning")) } }
    } else {
        protection_badge(cx, effect)
    }
}

fn protection_badge(cx: Context, protection: Protection) -> Html {
    html! { span .badge.(protection_class(protection)) { (protection_label(cx, protection)) } }
}

fn protection_label(cx: Context, protection: Protection) -> String {
    cx.text(&format!("protection-{protection}"))
}

/// Returns the CSS class for a protection level. The classes are named after the host states of the same colour.
fn protection_class(protection: Protection) -> &'static str {
    match protection {
        Protection::Protected => "reachable",
        Protection::Unverified => "unknown",
        Protection::NeedsApproval => "silent",
        Protection::Unprotected => "lost",
    }
}
