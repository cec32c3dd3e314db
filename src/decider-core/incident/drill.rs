//! Rehearses a failover on a healthy host: checks that it is safe, powers the host off, and brings it back.
//!
//! A drill is an ordinary incident that an operator opens. It may use a fence level that is not verified yet, and
//! verifies it if the host goes off. A drill of the storage level evacuates the running host, and powers it off afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::fence::blocklist::unfenced_instance;
use crate::judge::gates;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Command, Drill, DrillCheck, DrillOrder, DrillReport, EventKind, Gate, GateReport,
    Incident, Mode, Phase, Response, Right, Server, Verdict, name_list, seconds,
};

/// How long the check results are kept until the command is sent again.
pub(crate) const CHECKS_KEPT: Duration = seconds(120);

/// How long a drill waits for Nova to disable the service.
const PREPARE_TIMEOUT: Duration = seconds(120);

const CLOSED: &str = "the host is closed to new instances";

type Checked = Result<String, String>;

/// Runs the checks. If they pass and this is not a dry run, opens an incident with the given ID.
pub(crate) fn order(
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
        let (verdict, evidence) = (turn.finding.verdict, &turn.finding.evidence);
        return Response::Refused(format!("{name} is {verdict}: {evidence}"));
    }
    if !gather(turn) {
        return Response::Pending;
    }
    turn.memory.drill_since = None;
    let (host_instances, devices) = (turn.host_instances(), &turn.case.devices);
    let index = order.level.checked_sub(1);
    let level = index.and_then(|it| devices.all_levels().nth(it)).cloned();
    let mut report = DrillReport {
        checks: checks(turn, order, level.as_ref(), host_instances),
        instances: host_instances.map_or(Vec::new(), HostInstances::prospects),
        host: name.clone(),
        is_storage_level: level.iter().any(|it| devices.is_storage_level(it)),
        level: level.clone(),
        incident: None,
    };
    if let (true, false, Some(level)) = (report.has_passed(), order.is_dry_run, level) {
        let drill = Drill {
            by: command.by.clone(),
            level,
            instances: report.instances.iter().map(|one| one.id.clone()).collect(),
            failure: None,
        };
        let message = format!("drill: ordered by {}", command.author());
        turn.log(EventKind::Opened, message);
        let mut opened = turn.new_incident(id, Verdict::Drill);
        (opened.failed_at, opened.drill) = (turn.timer.now, Some(drill));
        (*incident, report.incident) = (Some(opened), Some(id));
    }
    Response::Drill(Box::new(report))
}

/// Refreshes the device checks, the instance list and the Nova permissions. Returns whether all results have arrived.
fn gather(turn: &mut Turn<'_>) -> bool {
    if turn.memory.drill_since.is_none() {
        (turn.memory.survey, turn.memory.rights) = (None, None);
    }
    let since = *turn.memory.drill_since.get_or_insert(turn.timer.now);
    let has_devices = turn.case.devices.all_levels().next().is_none()
        || turn.case.record.checked_at > Some(since);
    if !has_devices {
        turn.read(Action::CheckDevices, Pace::URGENT);
    }
    turn.poll_services(Pace::URGENT);
    if turn.service().is_none() {
        return has_devices;
    }
    if turn.memory.survey.is_none() {
        turn.poll_survey(Pace::URGENT);
    } else if turn.memory.rights.is_none() {
        turn.check_rights(true);
    }
    has_devices && turn.memory.rights.is_some()
}

fn checks(
    turn: &Turn<'_>,
    order: &DrillOrder,
    level: Option<&String>,
    host_instances: Option<HostInstances<'_>>,
) -> Vec<DrillCheck> {
    let mode = match turn.case.mode() {
        Mode::Observe => Err("the cluster is in observe mode".to_owned()),
        mode => Ok(format!("the cluster is in {mode} mode")),
    };
    let mut checks = vec![("mode", mode), ("cluster", cluster(turn, 0))];
    checks.extend(relevant_gates(turn).map(|it| {
        if it.is_open {
            (it.gate.as_str(), Ok(it.detail))
        } else {
            (it.gate.as_str(), Err(it.detail))
        }
    }));
    checks.push(("fence_device", device(turn, order, level)));
    checks.push(("rights", rights(turn)));
    checks.push((
        "instances",
        instances(turn, &order.instances, host_instances),
    ));
    if level.is_some_and(|it| turn.case.devices.is_storage_level(it)) {
        checks.extend(host_instances.map(|it| ("disks", disks(turn, it))));
    }
    let check = |(name, result): (&str, Checked)| DrillCheck {
        name: name.to_owned(),
        is_ok: result.is_ok(),
        detail: result.unwrap_or_else(|why| why),
    };
    checks.into_iter().map(check).collect()
}

/// Returns the closed gates that block the drill, and the open gates that a drill report always shows.
fn relevant_gates(turn: &Turn<'_>) -> impl Iterator<Item = GateReport> {
    use Gate::{ConvergedRole, ForeignChange, SelfCheck, Startup};
    let shown = [Startup, SelfCheck, ConvergedRole, ForeignChange];
    let gates = gates::check_all(&turn.case, Verdict::Drill).into_iter();
    gates.filter(move |gate| match gate.cause {
        // The drill tests the instances itself.
        Some(_) if gate.gate == Gate::Benefit => false,
        Some(cause) => cause.stops_a_drill(),
        None => shown.contains(&gate.gate),
    })
}

/// Checks that no other host has failed. `own` is the number of failures that the drill itself contributes: 0 or 1.
fn cluster(turn: &Turn<'_>, own: usize) -> Checked {
    let failed = turn.case.peers.failed.saturating_sub(own);
    let why = format!("other hosts that failed or were fenced recently: {failed}");
    (failed == 0)
        .then(|| "no other host has failed".to_owned())
        .ok_or(why)
}

fn device(turn: &Turn<'_>, order: &DrillOrder, level: Option<&String>) -> Checked {
    let (record, count) = (&turn.case.record, turn.case.devices.all_levels().count());
    let level = level.ok_or_else(|| match count {
        0 => "no fence device is configured".to_owned(),
        _ => format!("there is no level {}; the host has {count}", order.level),
    })?;
    let is_verified = record.is_verified(level, &turn.case.host);
    match record.device_problems.get(level) {
        Some(problem) => Err(format!("{level}: {}", problem.message)),
        None if turn.case.devices.is_storage_level(level) => {
            if is_verified {
                Ok(format!("{level} passed its check, and is verified"))
            } else {
                Err(format!("{level} is not verified"))
            }
        }
        None if is_verified => Ok(format!("{level} reports power on, and is verified")),
        None => Ok(format!(
            "{level} reports power on, but is NOT verified: if it belongs to another machine, the drill powers that one off"
        )),
    }
}

/// Checks that the storage level would release every instance.
fn disks(turn: &Turn<'_>, host_instances: HostInstances<'_>) -> Checked {
    for server in host_instances.residents() {
        let guest = host_instances.own_guest(&server.id);
        if let Some(why) = unfenced_instance(Some(server), guest, turn.case.record.ceph()) {
            return Err(format!("{} would not be released: {why}", server.name));
        }
    }
    Ok("all are on the level's cluster".to_owned())
}

fn rights(turn: &Turn<'_>) -> Checked {
    let rights = turn
        .memory
        .rights
        .as_ref()
        .ok_or("Nova lists no service for this host")?;
    let tested = &rights.result.as_ref().map_err(ToString::to_string)?.rights;
    if let Some(problem) = tested.iter().find_map(|(right, it)| it.problem(*right)) {
        return Err(problem);
    }
    let verbs = |is_tested| {
        let is_listed = |it: &Right| !it.is_for_drains() && tested.contains_key(it) == is_tested;
        let rights = Right::ALL.into_iter().filter(is_listed);
        Vec::from_iter(rights.map(Right::verb)).join(", ")
    };
    let allowed = format!("allowed to {}", verbs(true));
    Ok(match verbs(false).as_str() {
        "" => allowed,
        others => format!("{allowed}; not tested, since no instance here needs it: {others}"),
    })
}

fn instances(
    turn: &Turn<'_>,
    named: &[String],
    host_instances: Option<HostInstances<'_>>,
) -> Checked {
    let host_instances = host_instances.ok_or("the host's instances could not be listed")?;
    let fits = |server: &Server, name: &String| {
        server.id.eq_ignore_ascii_case(name) || server.name == *name
    };
    let mut chosen = BTreeSet::new();
    for name in named {
        let found = Vec::from_iter(host_instances.residents().filter(|it| fits(it, name)));
        let count = found.len();
        match found[..] {
            [] => return Err(format!("{name} is not on this host")),
            [server] => chosen.insert(server.id.clone()),
            _ => {
                return Err(format!(
                    "{count} instances are named {name}; give their UUIDs"
                ));
            }
        };
    }
    only(host_instances, &chosen)?;
    for server in host_instances.residents() {
        if let Some(why) = host_instances.exclusion(server) {
            return Err(format!("{} would stay down: {why}", server.name));
        }
    }
    match (chosen.len(), turn.case.nova.targets) {
        (0, _) => Ok("the host is empty, so only fencing is rehearsed".to_owned()),
        (_, 0) => Err("no other host is up and enabled".to_owned()),
        (count, targets) => Ok(format!("{count} to evacuate; target hosts: {targets}")),
    }
}

/// Fails if the host has an instance or an active guest that is not in `chosen`.
fn only(host_instances: HostInstances<'_>, chosen: &BTreeSet<String>) -> Result<(), String> {
    let servers = host_instances
        .residents()
        .filter(|it| !chosen.contains(&it.id));
    let guests = host_instances.own_guests().filter(|it| it.is_active());
    let strays = guests.filter(|it| host_instances.resident(&it.instance).is_none());
    let others = servers
        .map(|it| &it.name)
        .chain(strays.map(|it| &it.instance));
    match Vec::from_iter(others.map(String::as_str)).as_slice() {
        [] => Ok(()),
        others => Err(format!("not named for the drill: {}", name_list(others))),
    }
}

/// Runs the `failed` phase of a drill. Waits until the host's Nova service is disabled, and checks that no new instance has
/// arrived on the host.
pub(crate) fn prepare(turn: &mut Turn<'_>, incident: &mut Incident, drill: &Drill) {
    turn.poll_services(Pace::URGENT);
    if turn.timer.held(incident.phase_since) >= PREPARE_TIMEOUT {
        let why = "the host or Nova was not ready in time";
        return turn.abort_drill(incident, why.to_owned());
    }
    if !turn
        .fresh_service()
        .is_some_and(|it| it.is_disabled_for(incident.id))
    {
        turn.memory.survey = None;
        return;
    }
    turn.poll_survey(Pace::URGENT);
    let Some(host_instances) = turn.fresh_host_instances() else {
        return;
    };
    let is_ready = turn.finding.verdict == Verdict::Healthy
        && turn.may_act()
        && relevant_gates(turn).all(|gate| gate.is_open);
    match only(host_instances, &drill.instances).and_then(|()| cluster(turn, 1)) {
        Err(why) => turn.abort_drill(incident, why),
        Ok(_) if is_ready => turn.enter(incident, Phase::Fencing, CLOSED),
        Ok(_) => {}
    }
}
