//! Validates and applies operator commands. A refused command changes nothing.

use ha_model::{HostNames, Resolved, UtcTime};

use super::{power, queued};
use crate::drain::drain_order;
use crate::fence::fencing;
use crate::guests::instances;
use crate::turn::Turn;
use crate::{
    Approval, Command, Ending, Facts, FencedBy, Goal, Incident, Instance, Mode, NeedCode, Order,
    Phase, Policy, Stored,
};

/// Returns the hosts to which a command applies, or the reason why the command is refused.
pub(crate) fn hosts(
    order: &Order,
    policy: &Policy,
    facts: &Facts,
    stored: &Stored,
    now: UtcTime,
) -> Result<Vec<String>, String> {
    let open = |id: &u64| {
        let incident = stored.incidents.values().find(|it| it.id == *id);
        incident.ok_or_else(|| {
            if (1..=stored.fleet.last_incident).contains(id) {
                format!("incident {id} is closed")
            } else {
                format!("there is no incident {id}")
            }
        })
    };
    let active = |id: &u64| match open(id)? {
        incident if policy.mode_of(&incident.cluster) == Mode::Observe => {
            Err(format!("incident {id} is in a cluster in observe mode"))
        }
        incident => Ok(incident),
    };
    let host = match order {
        Order::RefreshCoverage | Order::CheckDevices { .. } => return Ok(Vec::new()),
        Order::Approve { incidents, .. } if incidents.is_empty() => {
            return Err("no incident was named".to_owned());
        }
        Order::Approve { until, .. } if *until <= now => {
            return Err("the approval has already expired".to_owned());
        }
        Order::Approve { incidents, .. } => {
            let hosts = incidents.iter().map(|id| approvable(active(id)?, now));
            return hosts.collect();
        }
        Order::Explain { host } | Order::ConfirmIdentity { host } | Order::EndDrain { host } => {
            compute_host(facts, host)?
        }
        Order::Drain(drain) => compute_host(facts, &drain.host)?,
        Order::ConfirmOff { incident } | Order::Recover { incident, .. } => {
            active(incident)?.host.clone()
        }
        Order::Drill(drill) => compute_host(facts, &drill.host)?,
        Order::Abandon { incident } => open(incident)?.host.clone(),
    };
    Ok(vec![host])
}

fn compute_host(facts: &Facts, name: &str) -> Result<String, String> {
    match HostNames::from_iter(facts.hosts.keys().map(String::as_str)).resolve(name) {
        Resolved::Host(host) if facts.hosts.get(host).is_some_and(|one| one.is_compute) => {
            Ok(host.to_owned())
        }
        Resolved::Host(host) => Err(format!(
            "{host} only probes other hosts and is never fenced"
        )),
        Resolved::Ambiguous(hosts) => Err(format!("{name} could be {}", hosts.join(" or "))),
        Resolved::Unknown => Err(format!("no agent reports as {name}")),
    }
}

fn approvable(incident: &Incident, now: UtcTime) -> Result<String, String> {
    let can_retry = incident.any_instance(|one| one.is_retryable(now))
        && (incident.is_evacuating() || incident.is_returning_by_itself());
    let (id, phase) = (incident.id, incident.phase);
    if incident.awaits_consent() || can_retry || incident.has_need(NeedCode::NotRunning) {
        Ok(incident.host.clone())
    } else {
        Err(format!(
            "incident {id} is {phase} and has nothing to approve"
        ))
    }
}

/// Applies a command other than `Explain`, `Drill` and `Drain` to the turn's host, and describes the result.
pub(crate) fn apply(
    turn: &mut Turn<'_>,
    incident: Option<&mut Incident>,
    command: &Command,
) -> Result<String, String> {
    let incident = incident.filter(|incident| incident.closed.is_none());
    match (&command.order, incident) {
        (Order::ConfirmIdentity { .. }, _) => confirm_identity(turn, &command.by),
        (Order::EndDrain { .. }, incident) => drain_order::end(turn, incident, &command.by),
        (Order::Recover { .. }, Some(incident)) if incident.is_draining() => {
            drain_order::end(turn, Some(incident), &command.by)
        }
        (Order::Approve { until, .. }, Some(incident)) => approve(turn, incident, command, *until),
        (Order::ConfirmOff { .. }, Some(incident)) => confirm_off(turn, incident, &command.by),
        (
            &Order::Recover {
                accepts_disks,
                is_queue_purged,
                ..
            },
            Some(incident),
        ) => {
            let mut assured = incident.clone();
            queued::track(turn, &mut assured);
            if is_queue_purged {
                assured.clear_queue();
            }
            for instance in assured.instances.values_mut() {
                instance.are_disks_accepted |= accepts_disks && instance.may_have_left_a_disk();
            }
            recover(turn, incident, assured, &command.by)
        }
        (Order::Abandon { .. }, Some(incident)) => Ok(abandon(turn, incident, &command.by)),
        _ => Err("the incident has just been closed".to_owned()),
    }
}

fn approve(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    command: &Command,
    until: UtcTime,
) -> Result<String, String> {
    let (id, host, now) = (incident.id, &incident.host, turn.timer.now);
    if incident.awaits_consent() {
        let verb = if incident.is_draining() {
            "draining"
        } else {
            "fencing"
        };
        let (by, reason) = (command.by.clone(), command.reason.clone());
        incident.approval = Some(Approval {
            by,
            reason,
            at: now,
            until,
        });
        let until = until.to_second_text();
        return Ok(format!(
            "incident {id}: {verb} {host} is approved until {until} UTC"
        ));
    }
    let host_instances = turn
        .host_instances()
        .ok_or("Nova has not listed the host's instances; check it, and try again")?;
    let can_start = incident.has_need(NeedCode::NotRunning);
    let is_returning = incident.is_returning_by_itself();

    let is_evacuating = incident.is_evacuating() || is_returning && !turn.case.host.is_alive();
    let mut instances = Vec::from_iter(incident.instances.iter_mut());
    instances.retain(|(_, one)| is_evacuating && one.is_retryable(now));
    if instances.is_empty() && !can_start {
        return Err(format!(
            "{host} is back, and its instances will be started there"
        ));
    }
    let what = if instances.is_empty() {
        "starts of the guests"
    } else {
        "evacuations"
    };
    for (id, instance) in &instances {
        if let Some(copy) = host_instances.copies(id).next() {
            return Err(format!(
                "{} last reported {} as {}; destroy that copy first",
                copy.host, instance.name, copy.state
            ));
        }
    }
    for (id, instance) in instances {
        (instance.refusals, instance.errors, instance.failures) = (0, 0, 0);
        instance.is_approved = true;
        let change = instance.retry(id, host_instances);
        // The operator vouches that no earlier request is left.
        instance.was_reset = false;
        instance.unanswered_target = None;
        instances::apply(turn, id, instance, change);
    }
    for entry in incident.ledger.values_mut() {
        entry.is_approved |= can_start && entry.goal == Goal::Start;
    }
    Ok(format!(
        "incident {id}: the {what} from {host} will be retried"
    ))
}

fn confirm_off(turn: &mut Turn<'_>, incident: &mut Incident, by: &str) -> Result<String, String> {
    let (id, host) = (incident.id, incident.host.clone());
    if !incident.accepts_confirmation() {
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

/// `assured` is the incident with the operator's assurances applied. It replaces `incident` if the command succeeds.
fn recover(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    assured: Incident,
    by: &str,
) -> Result<String, String> {
    let (id, host) = (incident.id, incident.host.clone());
    let is_held = incident.phase == Phase::Recovering && !incident.is_queue_harmless();
    if is_held && assured.is_queue_harmless() {
        *incident = assured;
        return Ok(format!("incident {id}: the recovery of {host} continues"));
    }
    if !matches!(incident.phase, Phase::Evacuating | Phase::Evacuated) {
        return Err(match incident.phase {
            Phase::Failed | Phase::Fencing => {
                format!("{host} has not been fenced, so there is nothing to recover")
            }
            Phase::Fenced => format!("the evacuation of {host} has not begun"),
            _ => format!("{host} is already being returned to service"),
        });
    }
    if let Some(requests) = assured.queued_requests() {
        let remedy = queued::remedy(turn, incident);
        return Err(format!("{host} must stay off: {requests}; {remedy}"));
    }
    // The next phase checks again with a fresh survey.
    if let Some(blocker) = turn
        .host_instances()
        .and_then(|surveyed| power::power_on_blocker(turn, &assured, surveyed))
    {
        return Err(format!("{host} must stay off: {blocker}"));
    }
    *incident = assured;
    turn.enter(incident, Phase::Recovering, &format!("ordered by {by}"));
    let has_device = !incident.levels_off.is_empty() || turn.case.levels().next().is_some();
    let how = if has_device {
        "will be powered on"
    } else {
        "has no verified fence device, so power it on by hand"
    };
    Ok(format!(
        "incident {id}: {host} {how}; it is enabled once its storage is stable"
    ))
}

fn abandon(turn: &mut Turn<'_>, incident: &mut Incident, by: &str) -> String {
    // A drained host may be switched off when its maintenance ends.
    turn.case.record.is_abandoned = !incident.is_draining() || turn.case.record.has_maintenance;
    drain_order::decline(turn, incident);
    turn.close(incident, Ending::Abandoned, format!("ordered by {by}"));
    let (id, host) = (incident.id, &incident.host);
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
    let is_evacuating =
        incident.fenced_at.is_some() && incident.any_instance(Instance::is_in_flight);
    let doubt = (is_evacuating || incident.is_queue_unknown())
        .then(|| "its queue may hold a request for an evacuated instance".to_owned());
    if let Some(problem) = incident.queued_requests().or(doubt) {
        let deletion = queued::deletion(turn);
        text += &format!(". Before the host starts, {deletion}: {problem}");
    }
    text
}

fn confirm_identity(turn: &mut Turn<'_>, by: &str) -> Result<String, String> {
    let (name, case) = (turn.case.name.clone(), &mut turn.case);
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
    let levels = Vec::from_iter(case.devices.all_levels().map(describe)).join(" and ");
    Ok(format!("{name} is confirmed to be controlled by {levels}"))
}
