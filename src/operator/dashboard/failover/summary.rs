//! Renders the decider's status and the summary of an incident, which several pages show.
//!
//! A card is the box that summarizes one open incident. String literals such as `decider-none` are keys of translated
//! messages.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::DeciderStatus;
use ha_decider_core::coverage::Reason;
use ha_decider_core::{
    Assessment, Ending, Gate, Incident, Mode, NextCommand, Opener, Pause, Phase, Preview,
};
use ha_model::UtcTime;
use ha_status::i18n::tr;
use ha_status::{HostView, Problem};
use ha_support::text::printable;
use maud::{Html, html};

use crate::dashboard::context::Context;
use crate::dashboard::failover_cache::{Failover, FailoverResult};
use crate::dashboard::layout::{self, countdown, iso, with_code, with_times};
use crate::dashboard::reason_text;
use crate::{decider_warnings, durations, guest_account, incident_summary};

/// Maximum number of incidents on the fleet page. A link leads to the full list.
const CARDS_MAX: usize = 5;

/// Renders the decider's status and the open incidents, either for `host` or for all hosts. Each incident lists the
/// entries of `problems` that are its symptoms.
pub(in crate::dashboard) fn overview(
    cx: Context,
    failover: &FailoverResult,
    problems: &[Problem],
    host: Option<&str>,
) -> Html {
    let failover = match failover {
        Ok(failover) => failover,
        Err(error) => {
            return html! { p .decider.silent { (tr!(cx.language, "decider-unreadable", error = &**error)) } };
        }
    };
    let open: Vec<_> = failover
        .open
        .iter()
        .filter(|incident| host.is_none_or(|host| incident.host == host))
        .collect();
    let is_fleet_page = host.is_none();
    html! {
        @if is_fleet_page || !open.is_empty() || is_held(failover) { (decider_status(cx, failover)) }
        (render_left_disabled(cx, failover, host))
        @if !open.is_empty() {
            ul .failovers aria-label=(cx.text("incident-open")) {
                @for incident in open.iter().take(CARDS_MAX) { (render_card(cx, failover, incident, problems)) }
                @if open.len() > CARDS_MAX {
                    li { a href=(cx.url("incidents")) { (tr!(cx.language, "incident-all-open", count = open.len())) } }
                }
            }
        }
    }
}

/// Whether no host would be fenced now, because there is no leader, or an operator has suspended it.
fn is_held(failover: &Failover) -> bool {
    let is_stopped = failover
        .leader_status()
        .is_some_and(|status| status.is_stopped);
    is_stopped || failover.pause.is_some() || (failover.has_run && failover.leader().is_none())
}

/// Renders the hosts that stay disabled in Nova, either only `host` or all.
fn render_left_disabled(cx: Context, failover: &Failover, host: Option<&str>) -> Html {
    let hosts = failover.leader_status().into_iter();
    let hosts = hosts.flat_map(|status| &status.left_disabled);
    html! {
        @for disabled in hosts.filter(|disabled| host.is_none_or(|host| disabled.host == host)) {
            ul .failovers { li .card.busy { (with_code(&decider_warnings::left_disabled(disabled, cx.language))) } }
        }
    }
}

/// Whether the journal shows something wrong that neither blocks a failover nor is an incident.
pub(in crate::dashboard) fn has_warnings(failover: &FailoverResult) -> bool {
    let Ok(failover) = failover else {
        return true;
    };
    failover.leader_status().is_some_and(|status| {
        let audit = status.guests.as_ref();
        !status.left_disabled.is_empty()
            || !status.lost_standbys.is_empty()
            || audit.is_some_and(|account| guest_account::is_stale(account, failover.now))
    })
}

/// Returns the open incidents, or none if the journal could not be read.
pub(in crate::dashboard) fn open_incidents(failover: &FailoverResult) -> &[Incident] {
    failover.as_ref().map_or(&[], |failover| &failover.open)
}

/// The hosts whose incidents the fleet page shows.
pub(in crate::dashboard) fn hosts_with_cards(
    failover: &FailoverResult,
) -> impl Iterator<Item = &str> {
    open_incidents(failover)
        .iter()
        .take(CARDS_MAX)
        .map(|incident| incident.host.as_str())
}

/// Whether something would block a failover.
pub(in crate::dashboard) fn is_blocked(failover: &FailoverResult) -> bool {
    let Ok(failover) = failover else {
        return false;
    };
    let leader = failover.leader_status();
    is_held(failover) || leader.is_some_and(|status| !status.blockers.is_empty())
}

/// A host's open incident. A failover or drain takes precedence over an alarm about its guests.
pub(in crate::dashboard) fn incident_of<'a>(
    failover: &'a FailoverResult,
    host: &str,
) -> Option<&'a Incident> {
    open_incidents(failover)
        .iter()
        .filter(|incident| incident.host == host)
        .min_by_key(|incident| incident.is_alarm())
}

/// Renders a badge for the host's state. If the host has an open incident, adds a badge that links to the incident.
pub(in crate::dashboard) fn host_badges(
    cx: Context,
    failover: &FailoverResult,
    host: &HostView,
) -> Html {
    let incident = incident_of(failover, &host.host);
    html! {
        @if incident.is_some_and(incident_summary::is_powered_off) {
            span .badge.unknown { (cx.text("host-powered-off")) }
        } @else {
            (layout::badge(cx, host))
        }
        @if let Some(incident) = incident { " " a href=(link(cx, incident)) { (badge(cx, incident)) } }
    }
}

/// Renders the decider's mode and leader, or the reason why there is no leader.
pub(in crate::dashboard) fn decider_status(cx: Context, failover: &Failover) -> Html {
    let Some(leader) = failover.leader() else {
        return render_why_no_leader(cx, failover);
    };
    // The leader is the first in the list.
    let standbys = failover.deciders.iter().skip(1);
    let standbys = cx
        .language
        .list(standbys.map(|decider| printable(&decider.host)));
    html! {
        ul .decider.facts {
            @if let Some(status) = failover.leader_status() { (render_modes(cx, status)) }
            li { (tr!(cx.language, "decider-leader", host = printable(&leader.host))) }
            @if !standbys.is_empty() { li { (tr!(cx.language, "decider-standbys", hosts = standbys)) } }
        }
        @if let Some(pause) = &failover.pause { (render_pause(cx, pause)) }
        @if let Some(status) = failover.leader_status() {
            @if let Some(account) = &status.guests {
                p .decider { (with_times(&guest_account::describe(account, failover.now, cx.language))) }
            }
            @if let Some(warning) = decider_warnings::lost_standbys(status, cx.language) { p .decider.silent { (warning) } }
            (render_blockers(cx, status))
            @let count = status.hosts_in_shared_outage;
            @if count > 0 {
                ul .failovers { li .card.busy { (tr!(cx.language, "decider-shared-outage", count = count)) } }
            }
        }
    }
}

fn render_why_no_leader(cx: Context, failover: &Failover) -> Html {
    if !failover.has_run {
        html! { p .decider.faint { (cx.text("decider-never")) } }
    } else if failover.deciders.is_empty() {
        html! { p .decider.lost { strong { (cx.text("decider-none")) } } }
    } else {
        html! { p .decider.silent { (cx.text("decider-no-leader")) } }
    }
}

fn render_pause(cx: Context, pause: &Pause) -> Html {
    let text = tr!(
        cx.language,
        "decider-paused",
        until = pause.until.to_second_text(),
        user = printable(&pause.by),
        reason = printable(&pause.reason)
    );
    html! {
        ul .failovers { li .card.urgent {
            strong { (cx.text("decider-blocked")) }
            p { (with_times(&text)) }
            p .faint { (with_code(&reason_text::remedy(cx, Reason::Paused.as_str(), Reason::Paused.remedy()))) }
        } }
    }
}

/// Renders the conditions that block a failover, except the stop file and the pause, which have their own places.
fn render_blockers(cx: Context, status: &DeciderStatus) -> Html {
    let shown_elsewhere = [Reason::StopFile, Reason::Paused].map(Reason::as_str);
    let blockers = status
        .blockers
        .iter()
        .filter(|blocker| !shown_elsewhere.contains(&blocker.code.as_str()));
    html! {
        @for blocker in blockers {
            ul .failovers { li .card.urgent {
                strong { (cx.text("decider-blocked")) }
                p { (reason_text::message(cx, &blocker.code, &blocker.message)) }
                p .faint { (with_code(&reason_text::remedy(cx, &blocker.code, &blocker.remedy))) }
            } }
        }
    }
}

/// Renders the default mode, the clusters that override it, and whether a stop file suspends the decider.
fn render_modes(cx: Context, status: &DeciderStatus) -> Html {
    let meaning = |mode: Mode| label(cx, "mode", mode.as_str());
    html! {
        li { (cx.text("decider-mode")) " " strong { (status.mode) } " " span .faint { (meaning(status.mode)) } }
        @for (cluster, mode) in &status.cluster_modes {
            li {
                (tr!(cx.language, "decider-cluster-mode", cluster = printable(cluster))) " " strong title=(meaning(*mode)) {
                    (mode)
                }
            }
        }
        @if status.is_stopped { li .lost { strong { (cx.text("decider-stopped")) } } }
    }
}

/// Renders an open incident in brief, with those of `problems` that are its symptoms.
fn render_card(
    cx: Context,
    failover: &Failover,
    incident: &Incident,
    problems: &[Problem],
) -> Html {
    let symptoms: Vec<_> = problems
        .iter()
        .filter(|problem| problem.symptom_of() == Some(&incident.host))
        .collect();
    // Once the host is powered off, symptoms such as its silence are expected.
    let shows_symptoms = !symptoms.is_empty() && !incident_summary::is_powered_off(incident);
    html! {
        li #(format!("incident-{}", incident.id)) .card.(Tone::of(incident).card_class()) {
            a href=(link(cx, incident)) { (title(cx, incident)) } " " (badge(cx, incident))
            p { (situation(cx, failover, incident)) }
            @if shows_symptoms {
                ul .symptoms aria-label=(cx.text("incident-symptoms")) {
                    @for symptom in symptoms { li { (symptom.words) } }
                }
            }
        }
    }
}

pub(super) fn link(cx: Context, incident: &Incident) -> String {
    cx.url(&format!("incidents/{}", incident.id))
}

pub(super) fn title(cx: Context, incident: &Incident) -> String {
    incident_summary::title(cx.language, incident)
}

pub(super) fn cause(cx: Context, incident: &Incident) -> String {
    label(cx, "verdict", incident.verdict.as_str())
}

/// Returns the translated name of one of the decider's codes, such as `fencing` in the group `phase`. Without a
/// translation, the code itself is shown.
pub(super) fn label(cx: Context, group: &str, code: &str) -> String {
    cx.language.code(group, code, code)
}

/// The colour in which an incident is shown.
#[derive(Clone, Copy)]
pub(super) enum Tone {
    /// An operator is needed, or a failed host awaits its fence.
    Urgent,
    /// The decider is working on it.
    Busy,
    /// The host is evacuated, drained or recovered.
    Good,
    /// The incident was closed without a recovery.
    Neutral,
}

impl Tone {
    pub(super) fn of(incident: &Incident) -> Tone {
        if let Some(closure) = &incident.closed {
            return match closure.ending {
                Ending::Recovered => Tone::Good,
                _ => Tone::Neutral,
            };
        }
        if !incident.needs.is_empty() {
            return Tone::Urgent;
        }
        match incident.phase {
            Phase::Failed if incident.returned_at.is_none() => Tone::Urgent,
            Phase::Evacuated | Phase::Drained => Tone::Good,
            _ => Tone::Busy,
        }
    }

    /// The CSS class of a card.
    pub(super) fn card_class(self) -> &'static str {
        match self {
            Tone::Urgent => "urgent",
            Tone::Busy => "busy",
            Tone::Good => "good",
            Tone::Neutral => "neutral",
        }
    }

    /// The CSS class of a badge. These classes are named after the host states that have the same colour.
    fn badge_class(self) -> &'static str {
        match self {
            Tone::Urgent => "lost",
            Tone::Busy => "silent",
            Tone::Good => "reachable",
            Tone::Neutral => "unknown",
        }
    }
}

/// Renders an incident's state as a badge.
pub(super) fn badge(cx: Context, incident: &Incident) -> Html {
    let class = Tone::of(incident).badge_class();
    html! { span .badge.(class) { (label(cx, "phase", incident.state())) } }
}

/// Formats the time from the host's failure to `at`.
pub(super) fn elapsed(incident: &Incident, at: UtcTime) -> String {
    durations::exact(at.seconds_since(incident.began_at()))
}

/// Returns the end of the grace period, or `None` if no grace period is in progress.
pub(super) fn grace_end(preview: &Preview) -> Option<UtcTime> {
    match &preview.assessment.grace {
        Some(grace) if grace.remaining_seconds > 0 => {
            checked_add_seconds(preview.at, grace.remaining_seconds)
        }
        _ => None,
    }
}

/// Returns `None` on overflow.
fn checked_add_seconds(at: UtcTime, seconds: u64) -> Option<UtcTime> {
    let micros = i64::try_from(seconds).ok()?.checked_mul(1_000_000)?;
    let sum = at.unix_micros().checked_add(micros)?;
    Some(UtcTime::from_unix_micros(sum))
}

/// Renders one sentence on the incident's progress, with a progress bar during the grace period.
pub(super) fn situation(cx: Context, failover: &Failover, incident: &Incident) -> Html {
    let awaits_fence = incident.phase == Phase::Failed && incident.closed.is_none();
    let has_host_failed = incident.drill.is_none() && !incident.is_alarm();
    if awaits_fence && has_host_failed {
        situation_before_fence(cx, failover, incident)
    } else {
        with_code(&incident_summary::situation(cx.language, incident))
    }
}

/// Describes a failed host that is not fenced yet: the countdown of the grace period, or why no fence has begun.
fn situation_before_fence(cx: Context, failover: &Failover, incident: &Incident) -> Html {
    if let Some(at) = incident.returned_at {
        return html! { (tr!(cx.language, "situation-returned", age = elapsed(incident, at))) };
    }
    // A preview is the leading decider's current assessment of the host.
    let Some(preview) = failover.preview(incident).map(|live| &live.preview) else {
        return html! { (cx.text("situation-unassessed")) };
    };
    let assessment = &preview.assessment;
    // There is a grace period only while the verdict is a failure.
    let Some(grace) = &assessment.grace else {
        return html! { (cx.text("situation-inconclusive")) };
    };
    if let Some(end) = grace_end(preview) {
        return render_countdown(cx, failover.now, incident, assessment, grace.seconds, end);
    }
    if let Some(at) = incident.would_fence_at
        && assessment.mode == Mode::Observe
    {
        return html! { (tr!(cx.language, "situation-would-fence", age = elapsed(incident, at))) };
    }
    // The grace period is over, so the fence is due unless a closed gate holds it back.
    if assessment.closed_gates().next().is_none() {
        html! { (cx.text("situation-due")) }
    } else {
        render_closed_gates(cx, incident, assessment)
    }
}

/// Names the closed gates, says what happens when they open, and gives the command if an approval opens one.
fn render_closed_gates(cx: Context, incident: &Incident, assessment: &Assessment) -> Html {
    let closed = || assessment.closed_gates();
    let gates = closed().map(|report| label(cx, "gate", report.gate.as_str()));
    let acts = assessment.mode != Mode::Observe;
    html! {
        (tr!(cx.language, "situation-held", gates = cx.language.list(gates)))
        @if acts && closed().any(|report| report.gate == Gate::MassFailure) {
            span .prevent { (cx.text("situation-mass-failure")) }
        }
        @if acts && closed().any(|report| report.opened_by == Some(Opener::Approval)) {
            span .prevent {
                (cx.text("situation-approve")) " " code { (NextCommand::ApproveFence.line(incident.id, &incident.host)) }
            }
        }
    }
}

/// Renders the countdown of a grace period that ends at `end`, and the command that prevents the fence.
fn render_countdown(
    cx: Context,
    now: UtcTime,
    incident: &Incident,
    assessment: &Assessment,
    grace_seconds: u64,
    end: UtcTime,
) -> Html {
    let seconds_left = end.seconds_since(now).max(0.0);
    html! {
        (cx.text(countdown_key(assessment))) " " strong { (countdown(now, end)) }
        progress max=(grace_seconds) value=(seconds_left) data-until=(iso(end)) aria-hidden="true" {}
        @if countdown_key(assessment) == "situation-held-in" { (render_closed_gates(cx, incident, assessment)) }
        @if assessment.mode != Mode::Observe {
            span .prevent {
                (cx.text("situation-prevent")) " " code {
                    (format!("compute-ha abandon {} --reason TEXT", incident.id))
                }
            }
        }
    }
}

/// Selects the message that introduces the countdown, according to what will happen when it ends.
fn countdown_key(assessment: &Assessment) -> &'static str {
    if assessment.mode == Mode::Observe {
        return "situation-observing-in";
    }
    let will_gates_open_by_themselves = assessment
        .closed_gates()
        .all(|gate| gate.opened_by == Some(Opener::Waiting));
    if will_gates_open_by_themselves {
        "situation-fencing-in"
    } else {
        "situation-held-in"
    }
}
