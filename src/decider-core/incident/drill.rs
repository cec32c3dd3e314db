//! Rehearses a failover on a healthy host: checks that it is safe, powers the host off, and brings it back.
//!
//! A drill is an ordinary incident that an operator opens. It may use a fence level that is not verified yet, and
//! verifies it if the host goes off. A drill of the storage level evacuates the running host, and powers it off
//! afterwards.
//!
//! The checks need readings that take several steps, so the command is answered with `Pending`, and sent again, until
//! they have arrived.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_model::Name;
use ha_model::UtcTime;

use crate::judge::gates;
use crate::memory::reads::Reads;
use crate::survey::disks::unfenced_instance;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, BLOCKED_MAX, Case, Command, Drill, DrillCheck, DrillOrder, DrillReport, EventKind,
    Gate, GateReport, Incident, Mode, Phase, Response, Right, Server, Verdict, name_list, seconds,
};

/// How long the check results are kept until the command is sent again.
pub(crate) const CHECKS_KEPT: Duration = seconds(120);

/// The reason that is journalled when a drill enters `fencing`.
const FENCING_REASON: &str = "the host is closed to new instances";

/// The description of a check that has passed or failed.
type CheckResult = Result<String, String>;

/// Runs the checks. If they pass and this is not a dry run, opens an incident with the given ID.
pub(crate) fn apply_order(
    turn: &mut Turn<'_>,
    command: &Command,
    order: &DrillOrder,
    incident: &mut Option<Incident>,
    id: u64,
) -> Response {
    let name = turn.case.name.clone();
    if let Some(incident) = incident {
        return Response::Refused(format!("{name} has incident {}", incident.id));
    }
    if turn.finding.verdict != Verdict::Healthy {
        let verdict = turn.finding.verdict;
        let evidence = &turn.finding.evidence;
        return Response::Refused(format!("{name} is {verdict}: {evidence}"));
    }
    let have_inputs_arrived = poll_check_inputs(turn);
    if !have_inputs_arrived {
        return Response::Pending;
    }
    turn.memory.drill_checks.stop();
    let level = ordered_level(&turn.case, order);
    let mut report = build_report(turn, order, level.as_ref());
    if report.has_passed()
        && !order.is_dry_run
        && let Some(level) = level
    {
        *incident = Some(open_incident(turn, command, level, &report, id));
        report.incident = Some(id);
    }
    Response::Drill(Box::new(report))
}

/// Returns the level that the command names, if the host has it. The command numbers the levels from 1.
fn ordered_level(case: &Case, order: &DrillOrder) -> Option<String> {
    let index = order.level.checked_sub(1)?;
    case.devices.all_levels().nth(index).cloned()
}

/// Runs the checks, and lists what would happen to each instance.
fn build_report(turn: &Turn<'_>, order: &DrillOrder, level: Option<&String>) -> DrillReport {
    let host_instances = turn.host_instances();
    DrillReport {
        checks: run_checks(turn, order, level, host_instances),
        instances: host_instances.map_or(Vec::new(), HostInstances::prospects),
        host: turn.case.name.clone(),
        is_storage_level: level.is_some_and(|level| turn.case.devices.is_storage_level(level)),
        level: level.cloned(),
        incident: None,
    }
}

/// Journals the start of a drill, and returns its incident.
fn open_incident(
    turn: &mut Turn<'_>,
    command: &Command,
    level: String,
    report: &DrillReport,
    id: u64,
) -> Incident {
    let drill = Drill {
        by: command.by.clone(),
        level,
        instances: report
            .instances
            .iter()
            .map(|instance| instance.id.clone())
            .collect(),
        failure: None,
    };
    let message = format!("drill: ordered by {}", command.author());
    turn.journal(EventKind::Opened, message);
    Incident {
        failed_at: turn.timer.now,
        drill: Some(drill),
        ..turn.new_incident(id, Verdict::Drill)
    }
}

/// Refreshes the device checks, the instance list and the Nova permissions. Returns whether all results have arrived.
fn poll_check_inputs(turn: &mut Turn<'_>) -> bool {
    // A drill must be judged on results from after the command. When the checks begin, the earlier survey and
    // permission test are therefore discarded.
    if !turn.memory.drill_checks.are_running() {
        turn.memory.reads.discard_survey();
        turn.memory.reads.discard_rights();
    }
    let checks_began_at = turn.memory.drill_checks.start(turn.timer.now);
    let have_devices_answered = poll_devices(turn, checks_began_at);
    let has_nova_answered = poll_nova(turn);
    have_devices_answered && has_nova_answered
}

/// Requests a check of the fence devices, unless one has ended after `since`. Returns whether none is awaited.
fn poll_devices(turn: &mut Turn<'_>, since: UtcTime) -> bool {
    let has_no_devices = turn.case.devices.all_levels().next().is_none();
    let is_checked = turn.case.record.checked_at.is_some_and(|at| at > since);
    if has_no_devices || is_checked {
        return true;
    }
    turn.send_read(Action::CheckDevices, Pace::URGENT);
    false
}

/// Requests the host's instances from Nova, and then tests the permissions on them. Returns whether nothing is awaited.
fn poll_nova(turn: &mut Turn<'_>) -> bool {
    turn.poll_services(Pace::URGENT);
    if turn.service().is_none() {
        // There is nothing to read without a Nova service. `check_rights` then fails the drill.
        return true;
    }
    if turn.memory.reads.last_survey().is_none() {
        turn.poll_survey(Pace::URGENT);
    } else if turn.memory.reads.rights().is_none() {
        turn.check_rights_for_drill();
    }
    turn.memory.reads.rights().is_some()
}

/// Evaluates all checks that the drill's report lists. `level` is None if the ordered level does not exist.
fn run_checks(
    turn: &Turn<'_>,
    order: &DrillOrder,
    level: Option<&String>,
    host_instances: Option<HostInstances<'_>>,
) -> Vec<DrillCheck> {
    let mode = match turn.case.mode() {
        Mode::Observe => Err(turn.case.describe_observation()),
        mode => Ok(format!("the cluster is in {mode} mode")),
    };
    let mut checks = vec![
        named_check("mode", mode),
        named_check("cluster", check_cluster(turn.case.peers.failed)),
    ];
    for gate in relevant_gates(&turn.case) {
        checks.push(DrillCheck {
            name: gate.gate.as_str().to_owned(),
            is_ok: gate.is_open,
            detail: gate.detail,
        });
    }
    checks.push(named_check(
        "fence_device",
        check_device(&turn.case, order, level),
    ));
    checks.push(named_check("rights", check_rights(&turn.memory.reads)));
    let instances = check_instances(&turn.case, &order.instances, host_instances);
    checks.push(named_check("instances", instances));
    if level.is_some_and(|level| turn.case.devices.is_storage_level(level))
        && let Some(host_instances) = host_instances
    {
        checks.push(named_check(
            "disks",
            check_disks(&turn.case, host_instances),
        ));
    }
    checks
}

fn named_check(name: &str, result: CheckResult) -> DrillCheck {
    DrillCheck {
        name: name.to_owned(),
        is_ok: result.is_ok(),
        detail: result.unwrap_or_else(|why| why),
    }
}

/// Returns the closed gates that block the drill, and the open gates that a drill report always shows.
fn relevant_gates(case: &Case) -> impl Iterator<Item = GateReport> {
    use Gate::{ConvergedRole, ForeignChange, SelfCheck, Startup};
    let always_shown = [Startup, SelfCheck, ConvergedRole, ForeignChange];
    let gates = gates::check_all(case, Verdict::Drill).into_iter();
    gates.filter(move |report| match report.cause {
        // The gate `benefit` is left out, because `check_instances` examines the drill's instances itself.
        Some(closed_by) => report.gate != Gate::Benefit && closed_by.stops_a_drill(),
        None => always_shown.contains(&report.gate),
    })
}

/// Checks that no other host of the cluster has failed.
fn check_cluster(failed: usize) -> CheckResult {
    if failed > 0 {
        return Err(format!(
            "other hosts that failed or were fenced recently: {failed}"
        ));
    }
    Ok("no other host has failed".to_owned())
}

/// Checks that the ordered level exists, has no problem and is not slow, and that a storage level is verified.
fn check_device(case: &Case, order: &DrillOrder, level: Option<&String>) -> CheckResult {
    let Some(level) = level else {
        return Err(match case.devices.all_levels().count() {
            0 => "no fence device is configured".to_owned(),
            count => format!("there is no level {}; the host has {count}", order.level),
        });
    };
    if let Some(problem) = case.record.device_problems.get(level) {
        return Err(format!("{level}: {}", problem.message));
    }
    if let Some(slowness) = case.record.slow_levels.get(level) {
        return Err(format!("{level} {slowness}"));
    }
    let is_verified = case.record.is_verified(level, &case.host);
    // A drill can verify a power level, because the host goes off. A storage level must be verified beforehand.
    if case.devices.is_storage_level(level) {
        if !is_verified {
            return Err(format!("{level} is not verified"));
        }
        return Ok(format!("{level} passed its check, and is verified"));
    }
    if is_verified {
        Ok(format!("{level} reports power on, and is verified"))
    } else {
        Ok(format!(
            "{level} reports power on, but is NOT verified: if it belongs to another machine, the drill powers that one off"
        ))
    }
}

/// Checks that the storage level's blocklist would cover the disks of every instance, so that each can be evacuated.
fn check_disks(case: &Case, host_instances: HostInstances<'_>) -> CheckResult {
    for server in host_instances.residents() {
        let guest = host_instances.own_guest(&server.id);
        if let Some(why) = unfenced_instance(Some(server), guest, case.record.ceph()) {
            return Err(format!(
                "{} would not be released: {why}",
                Name(&server.name)
            ));
        }
    }
    Ok("all are on the level's cluster".to_owned())
}

/// Checks that every tested right is granted, and lists the rights that were not tested.
fn check_rights(reads: &Reads) -> CheckResult {
    let Some(test) = reads.rights() else {
        return Err("Nova lists no service for this host".to_owned());
    };
    let preflight = test.result.as_ref().map_err(ToString::to_string)?;
    for (right, access) in &preflight.rights {
        if let Some(problem) = access.problem(*right) {
            return Err(problem);
        }
    }
    let mut tested = Vec::new();
    let mut untested = Vec::new();
    for right in Right::ALL
        .into_iter()
        .filter(|right| !right.is_for_drains())
    {
        if preflight.rights.contains_key(&right) {
            tested.push(right.verb());
        } else {
            untested.push(right.verb());
        }
    }
    let mut detail = format!("allowed to {}", tested.join(", "));
    if !untested.is_empty() {
        let untested = untested.join(", ");
        detail += &format!("; not tested, since no instance here needs it: {untested}");
    }
    Ok(detail)
}

/// Checks that the operator has named every instance on the host, and that all of them can be evacuated.
fn check_instances(
    case: &Case,
    names: &[String],
    host_instances: Option<HostInstances<'_>>,
) -> CheckResult {
    let host_instances = host_instances.ok_or("the host's instances could not be listed")?;
    let mut chosen = BTreeSet::new();
    for name in names {
        chosen.insert(resolve_instance_id(name, host_instances)?);
    }
    check_all_are_chosen(host_instances, &chosen)?;
    for server in host_instances.residents() {
        if let Some(why) = host_instances.exclusion(server) {
            return Err(format!("{} would stay down: {why}", Name(&server.name)));
        }
    }
    match (chosen.len(), case.nova.targets) {
        (0, _) => Ok("the host is empty, so only fencing is rehearsed".to_owned()),
        (_, 0) => Err("no other host is up and enabled".to_owned()),
        (count, targets) => Ok(format!("{count} to evacuate; target hosts: {targets}")),
    }
}

/// Returns the UUID of the host's only instance with this name or UUID.
fn resolve_instance_id(name: &str, host_instances: HostInstances<'_>) -> Result<String, String> {
    let matching: Vec<&Server> = host_instances
        .residents()
        .filter(|server| server.id.eq_ignore_ascii_case(name) || server.name == name)
        .collect();
    let count = matching.len();
    match matching[..] {
        [] => Err(format!("{name} is not on this host")),
        [server] => Ok(server.id.clone()),
        _ => Err(format!(
            "{count} instances are named {name}; give their UUIDs"
        )),
    }
}

/// Fails if the host has an instance or an active guest that is not in `chosen`.
fn check_all_are_chosen(
    host_instances: HostInstances<'_>,
    chosen: &BTreeSet<String>,
) -> Result<(), String> {
    let mut others: Vec<&str> = Vec::new();
    for server in host_instances.residents() {
        if !chosen.contains(&server.id) {
            others.push(&server.name);
        }
    }
    // The power-off would also stop a guest that Nova does not have on this host.
    for guest in host_instances.own_guests() {
        if guest.is_active() && host_instances.resident(&guest.instance).is_none() {
            others.push(&guest.instance);
        }
    }
    if others.is_empty() {
        Ok(())
    } else {
        Err(format!("not named for the drill: {}", name_list(&others)))
    }
}

/// Runs the `failed` phase of a drill. Waits until the host's Nova service is disabled, and checks that no new instance
/// has arrived on the host.
pub(crate) fn prepare(turn: &mut Turn<'_>, incident: &mut Incident, drill: &Drill) {
    turn.poll_services(Pace::URGENT);
    if turn.timer.observed_for(incident.phase_since) >= BLOCKED_MAX {
        let why = "the host or Nova was not ready in time";
        turn.abort_drill(incident, why.to_owned());
        return;
    }
    let is_disabled = turn
        .fresh_service()
        .is_some_and(|service| service.is_disabled_for(incident.id));
    if !is_disabled {
        // Until the service is disabled, the scheduler can still place an instance on the host. A survey from this time
        // could miss that instance, so it is discarded.
        turn.memory.reads.discard_survey();
        return;
    }
    turn.poll_survey(Pace::URGENT);
    let Some(host_instances) = turn.fresh_host_instances() else {
        return;
    };
    if let Err(why) = check_all_are_chosen(host_instances, &drill.instances) {
        turn.abort_drill(incident, why);
        return;
    }
    // The drill's incident is open by now, and counts as one failure in its cluster.
    let other_failures = turn.case.peers.failed.saturating_sub(1);
    if let Err(why) = check_cluster(other_failures) {
        turn.abort_drill(incident, why);
        return;
    }
    let is_ready = turn.finding.verdict == Verdict::Healthy
        && turn.may_act()
        && relevant_gates(&turn.case).all(|gate| gate.is_open);
    if is_ready {
        turn.enter_phase(incident, Phase::Fencing, FENCING_REASON);
    }
}
