//! Validates and applies operator commands. A refused command changes nothing.
//!
//! A command is handled in two parts. [`resolve_hosts`] finds the hosts that it concerns, and [`apply`] then runs while
//! each of them is processed. Both return the text for the operator: an `Err` is a refusal.

use ha_model::Name;
use ha_model::{HostNames, Resolved, UtcTime};

use super::{boot_risks, queued};
use crate::drain::drain_order;
use crate::fence::{fencing, queues};
use crate::guests::instances;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Approval, Command, Ending, Facts, FencedBy, Goal, Hold, Incident, Instance, Mode, NeedCode,
    Order, Phase, Policy, RiskKind, Stored, Timer,
};

/// Returns the hosts to which a command applies, or the reason why the command is refused.
pub(crate) fn resolve_hosts(
    order: &Order,
    policy: &Policy,
    facts: &Facts,
    stored: &Stored,
    now: UtcTime,
) -> Result<Vec<String>, String> {
    match order {
        Order::RefreshCoverage
        | Order::CheckDevices { .. }
        | Order::Pause { .. }
        | Order::EndPause => Ok(Vec::new()),
        Order::Approve {
            incidents, until, ..
        } => {
            if incidents.is_empty() {
                return Err("no incident was named".to_owned());
            }
            if *until <= now {
                return Err("the approval has already expired".to_owned());
            }
            let mut hosts = Vec::new();
            for id in incidents {
                let incident = find_actionable_incident(stored, policy, *id)?;
                require_something_to_approve(incident, now)?;
                hosts.push(incident.host.clone());
            }
            Ok(hosts)
        }
        Order::Explain { host } | Order::ConfirmIdentity { host } | Order::EndDrain { host } => {
            Ok(vec![resolve_compute_host(facts, host)?])
        }
        Order::Drain(drain) => Ok(vec![resolve_compute_host(facts, &drain.host)?]),
        Order::Drill(drill) => Ok(vec![resolve_compute_host(facts, &drill.host)?]),
        Order::ConfirmOff { incident: id } | Order::Recover { incident: id, .. } => {
            let incident = find_actionable_incident(stored, policy, *id)?;
            Ok(vec![incident.host.clone()])
        }
        Order::Abandon { incident: id } => {
            let incident = find_open_incident(stored, *id)?;
            Ok(vec![incident.host.clone()])
        }
    }
}

/// Returns the open incident with this ID. The error says whether it is closed or has never existed.
fn find_open_incident(stored: &Stored, id: u64) -> Result<&Incident, String> {
    if let Some(incident) = stored.incidents.values().find(|incident| incident.id == id) {
        Ok(incident)
    } else if (1..=stored.fleet.last_incident).contains(&id) {
        Err(format!("incident {id} is closed"))
    } else {
        Err(format!("there is no incident {id}"))
    }
}

/// Returns an open incident on which the decider may act.
fn find_actionable_incident<'a>(
    stored: &'a Stored,
    policy: &Policy,
    id: u64,
) -> Result<&'a Incident, String> {
    let incident = find_open_incident(stored, id)?;
    if policy.mode_of(&incident.cluster) == Mode::Observe {
        return Err(format!("incident {id} is in a cluster in observe mode"));
    }
    Ok(incident)
}

/// Resolves the name that an operator has typed to the name of a compute host's agent.
fn resolve_compute_host(facts: &Facts, name: &str) -> Result<String, String> {
    let names: HostNames<'_> = facts.hosts.keys().map(String::as_str).collect();
    match names.resolve(name) {
        Resolved::Host(host) if facts.hosts.get(host).is_some_and(|agent| agent.is_compute) => {
            Ok(host.to_owned())
        }
        Resolved::Host(host) => Err(format!(
            "{host} only probes other hosts and is never fenced"
        )),
        Resolved::Ambiguous(hosts) => Err(format!("{name} could be {}", hosts.join(" or "))),
        Resolved::Unknown => Err(format!("no agent reports as {name}")),
    }
}

/// Fails unless the incident has a fence, a drain, an evacuation or the start of a guest to approve.
fn require_something_to_approve(incident: &Incident, now: UtcTime) -> Result<(), String> {
    let can_retry_evacuation = incident.can_still_evacuate()
        && incident.any_instance(|instance| instance.is_retryable(now));
    let can_retry_start = incident.has_need(NeedCode::NotRunning);
    if incident.can_approve_fence_or_drain() || can_retry_evacuation || can_retry_start {
        return Ok(());
    }
    Err(format!(
        "incident {} is {} and has nothing to approve",
        incident.id, incident.phase
    ))
}

/// Applies a command other than `Explain`, `Drill` and `Drain` to the turn's host, and describes the result.
pub(crate) fn apply(
    turn: &mut Turn<'_>,
    incident: Option<&mut Incident>,
    command: &Command,
) -> Result<String, String> {
    let by = &command.by;
    let would_act = matches!(
        command.order,
        Order::Approve { .. } | Order::ConfirmOff { .. } | Order::Recover { .. }
    );
    if would_act && let Some(why) = turn.case.describe_masakari() {
        return Err(why);
    }
    let open_incident = incident.filter(|incident| incident.closed.is_none());
    match (&command.order, open_incident) {
        (Order::ConfirmIdentity { .. }, _) => confirm_identity(turn, by),
        (Order::EndDrain { .. }, incident) => drain_order::end(turn, incident, by),
        (Order::Approve { until, .. }, Some(incident)) => {
            if incident.can_approve_fence_or_drain() {
                Ok(approve_fence_or_drain(
                    turn.timer, incident, command, *until,
                ))
            } else {
                approve_retries(turn, incident)
            }
        }
        (Order::ConfirmOff { .. }, Some(incident)) => confirm_off(turn, incident, by),
        (
            &Order::Recover {
                accepts_disks,
                is_queue_purged,
                ..
            },
            Some(incident),
        ) => {
            if incident.is_draining() {
                return drain_order::end(turn, Some(incident), by);
            }
            let options = RecoverOptions {
                accepts_disks,
                is_queue_purged,
            };
            recover(turn, incident, options, by)
        }
        (Order::Abandon { .. }, Some(incident)) => Ok(abandon(turn, incident, by)),
        // The incident was still open when `resolve_hosts` found it.
        _ => Err("the incident has just been closed".to_owned()),
    }
}

/// What an operator states with the options of `recover`.
#[derive(Clone, Copy)]
struct RecoverOptions {
    /// The host may delete the original disks of evacuated instances.
    accepts_disks: bool,
    /// The host's message queue was purged.
    is_queue_purged: bool,
}

/// Returns a copy of the incident with the options of `recover` applied.
fn with_options(turn: &Turn<'_>, incident: &Incident, options: RecoverOptions) -> Incident {
    let mut updated = incident.clone();
    if options.is_queue_purged {
        updated.clear_queue();
        updated.waive_boot_risks(RiskKind::QueuedRequest);
        updated.waive_boot_risks(RiskKind::HeldRequest);
    }
    if options.accepts_disks {
        updated.waive_boot_risks(RiskKind::ReplacedDisk);
        for instance in updated.instances.values_mut() {
            if instance.may_have_left_a_disk() {
                instance.are_disks_accepted = true;
            }
        }
    }
    // The other stored risks stand while Nova does not answer.
    boot_risks::update(turn, &mut updated);
    updated
}

/// Stores an approval that is valid up to `until`, and describes it.
fn approve_fence_or_drain(
    timer: Timer,
    incident: &mut Incident,
    command: &Command,
    until: UtcTime,
) -> String {
    incident.approval = Some(Approval {
        by: command.by.clone(),
        reason: command.reason.clone(),
        at: timer.now,
        until,
    });
    let verb = if incident.is_draining() {
        "draining"
    } else {
        "fencing"
    };
    format!(
        "incident {}: {verb} {} is approved until {} UTC",
        incident.id,
        incident.host,
        until.to_second_text()
    )
}

/// Allows the evacuations and starts that wait for an operator to be tried again.
fn approve_retries(turn: &mut Turn<'_>, incident: &mut Incident) -> Result<String, String> {
    let now = turn.timer.now;
    let host_instances = turn
        .host_instances()
        .ok_or("Nova has not listed the host's instances; check it, and try again")?;
    let retries_starts = incident.has_need(NeedCode::NotRunning);
    // A host that is still booting is fenced again for an approved evacuation.
    let is_booting = incident.is_returning_by_itself() && !turn.case.host.is_alive();
    let can_evacuate = incident.is_evacuating() || is_booting;
    let mut retryable: Vec<(&String, &mut Instance)> = Vec::new();
    if can_evacuate {
        let all = incident.instances.iter_mut();
        retryable.extend(all.filter(|(_, instance)| instance.is_retryable(now)));
    }
    if retryable.is_empty() && !retries_starts {
        return Err(format!(
            "{} is back, and its instances will be started there",
            incident.host
        ));
    }
    let what = if retryable.is_empty() {
        "starts of the guests"
    } else {
        "evacuations"
    };
    // An earlier attempt may have left the guest running on its target, and a retry would start a second one. All
    // instances are checked before any is changed, because a refused command must change nothing.
    for (id, instance) in &retryable {
        if let Some(copy) = host_instances.copies(id).next() {
            return Err(format!(
                "{} last reported {} as {}; destroy that copy first",
                copy.host,
                Name(&instance.name),
                copy.state
            ));
        }
    }
    for (id, instance) in retryable {
        retry_with_approval(turn, id, instance, host_instances);
    }
    if retries_starts {
        for entry in incident.ledger.values_mut() {
            if entry.goal == Goal::Start {
                entry.is_approved = true;
            }
        }
    }
    Ok(format!(
        "incident {}: the {what} from {} will be retried",
        incident.id, incident.host
    ))
}

/// Plans the instance's evacuation again, as if it had never been tried.
fn retry_with_approval(
    turn: &mut Turn<'_>,
    id: &str,
    instance: &mut Instance,
    host_instances: HostInstances<'_>,
) {
    instance.refusals = 0;
    instance.errors = 0;
    instance.failures = 0;
    instance.is_approved = true;
    let change = instance.plan_retry(id, host_instances);
    // By approving, the operator vouches that no earlier evacuation request can still arrive, so the records of such
    // requests are cleared.
    instance.was_reset = false;
    instance.unanswered_target = None;
    if instance.hold == Some(Hold::LostRequest) {
        instance.set_hold(turn, id, None);
    }
    instances::apply_change(turn, id, instance, change);
}

/// Records an operator's confirmation that the host is off as its fence, unless there is a sign of the host.
fn confirm_off(turn: &mut Turn<'_>, incident: &mut Incident, by: &str) -> Result<String, String> {
    let id = incident.id;
    let host = incident.host.clone();
    if !incident.accepts_confirm_off() {
        let why = format!(
            "incident {id} is {} and needs no confirmation",
            incident.phase
        );
        return Err(why);
    }
    if let Some(sign) = fencing::evidence_of_running(turn, incident) {
        return Err(format!("{host} is not off: {sign}"));
    }
    fencing::confirm(turn, incident, FencedBy::Operator(by.to_owned()));
    Ok(format!(
        "incident {id}: {host} is confirmed off; its instances will be evacuated"
    ))
}

/// Begins to return a fenced host to service, unless something requires it to stay off.
fn recover(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    options: RecoverOptions,
    by: &str,
) -> Result<String, String> {
    // `--queue-purged` must also cover the instances that the latest survey shows to have left.
    queued::track_departures(turn, incident);
    let id = incident.id;
    let host = incident.host.clone();
    let may_purge_have_missed =
        !incident.is_queue_harmless() && queues::is_too_early_to_purge(turn, incident);
    if options.is_queue_purged && may_purge_have_missed {
        let advice = queued::recovery_advice(turn, incident);
        return Err(format!(
            "{host} must stay off: a purge still misses the requests that the broker holds for the dead host; {advice}"
        ));
    }
    // The checks run on a copy, which replaces the incident only if the command succeeds.
    let updated = with_options(turn, incident, options);
    // A recovery that has begun can stall on a queued request. `--queue-purged` lets it go on.
    let is_held_by_queue = incident.phase == Phase::Recovering && !incident.is_queue_harmless();
    if is_held_by_queue && updated.is_queue_harmless() {
        *incident = updated;
        return Ok(format!("incident {id}: the recovery of {host} continues"));
    }
    let is_paused = turn.is_power_on_paused(incident) && incident.drill.is_none();
    if !incident.is_evacuating() && !is_paused {
        return Err(match incident.phase {
            Phase::Failed | Phase::Fencing => {
                format!("{host} has not been fenced, so there is nothing to recover")
            }
            Phase::Fenced => format!("the evacuation of {host} has not begun"),
            _ => format!("{host} is already being returned to service"),
        });
    }
    // The next phase checks again with a fresh survey. It can delay the power-on for a purge, unless that is by hand.
    let is_powered_on_by_hand = incident.is_confirmed_by_operator();
    let refuses = |kind: RiskKind| {
        kind.refuses_recover() || (kind == RiskKind::HeldRequest && is_powered_on_by_hand)
    };
    if let Some(risk) = updated.boot_risk(refuses) {
        let why = boot_risks::explain(turn, incident, risk);
        return Err(format!("{host} must stay off: {why}"));
    }
    *incident = updated;
    turn.enter_phase(incident, Phase::Recovering, &format!("ordered by {by}"));
    let has_device = !incident.levels_off.is_empty() || turn.case.levels().next().is_some();
    let how = if has_device {
        "will be powered on"
    } else {
        "has no verified fence device, so power it on by hand"
    };
    let delay = match incident.boot_risk(|kind| kind == RiskKind::HeldRequest) {
        Some(risk) => format!(", but not yet: {}", risk.message),
        None => String::new(),
    };
    Ok(format!(
        "incident {id}: {host} {how}{delay}; it is enabled once its storage is stable"
    ))
}

/// Closes the incident without undoing its fence, and describes what is left to the operator.
fn abandon(turn: &mut Turn<'_>, incident: &mut Incident, by: &str) -> String {
    // The mark `is_abandoned` keeps a host that is still down from getting a new incident at once. An abandoned drain
    // needs it only if the decider has started a maintenance, because the host may be switched off when that ends.
    turn.case.record.is_abandoned = !incident.is_draining() || turn.case.record.has_maintenance;
    drain_order::record_declined(turn, incident);
    let dangers = describe_dangers_of_boot(turn, incident);
    turn.close_incident(
        incident,
        Ending::Abandoned,
        format!("ordered by {by}{dangers}"),
    );
    describe_what_is_left(turn, incident) + &dangers
}

/// Tells the operator what an abandoned incident leaves as it is.
fn describe_what_is_left(turn: &Turn<'_>, incident: &Incident) -> String {
    let id = incident.id;
    let host = &incident.host;
    let mut text = format!(
        "incident {id} is abandoned; the power and the Nova service of {host} stay as they are"
    );
    if let Some(blocklist) = &incident.blocklist {
        let entries = blocklist.describe();
        text += &format!(", and so do the blocklist entries for {entries}");
    }
    if turn.case.record.has_maintenance {
        text += "; the drain's maintenance ends";
    }
    text
}

/// Returns a sentence for each reason why starting the host is dangerous, each preceded by a full stop.
fn describe_dangers_of_boot(turn: &Turn<'_>, incident: &Incident) -> String {
    let mut text = String::new();
    if let Some(problem) = describe_queue_risk(incident) {
        let purge = queued::purge_advice(turn, incident);
        text += &format!(". Before the host starts, and {purge}: {problem}");
    }
    // The queue has its own advice above.
    let is_other_danger = |kind| {
        matches!(
            kind,
            RiskKind::Copy | RiskKind::LostMount | RiskKind::StartsOnBoot
        )
    };
    if let Some(risk) = incident.boot_risk(is_other_danger) {
        text += &format!(". Its boot is not safe: {}", risk.message);
    }
    text
}

/// Describes why the host's message queue may hold a request for an instance that has left; None if it cannot.
fn describe_queue_risk(incident: &Incident) -> Option<String> {
    if let Some(requests) = incident.describe_queued_requests() {
        return Some(requests);
    }
    let is_leaving = incident.fenced_at.is_some() && incident.any_instance(Instance::is_in_flight);
    if is_leaving || incident.describe_unknown_queue().is_some() {
        return Some("its queue may hold a request for an evacuated instance".to_owned());
    }
    None
}

/// Verifies all of the host's fence levels in the operator's name, unless a power level is known to be the wrong
/// device.
fn confirm_identity(turn: &mut Turn<'_>, by: &str) -> Result<String, String> {
    let name = turn.case.name.clone();
    let case = &mut turn.case;
    for (level, problem) in &case.record.device_problems {
        if problem.is_wrong_device && case.devices.levels.contains(level) {
            let problem = &problem.message;
            return Err(format!("{level} {problem}; correct the fence devices file"));
        }
    }
    if case.devices.all_levels().next().is_none() {
        return Err(format!("no fence device is configured for {name}"));
    }
    for level in case.devices.all_levels() {
        if !case.record.is_verified(level, &case.host) {
            case.record.verify(level, &case.host, Some(by), case.at);
        }
    }
    let describe = |level: &String| match case.record.uuid_remark(level) {
        Some(remark) => format!("{level} ({remark})"),
        None => level.clone(),
    };
    let levels: Vec<String> = case.devices.all_levels().map(describe).collect();
    let levels = levels.join(" and ");
    Ok(format!("{name} is confirmed to be controlled by {levels}"))
}
