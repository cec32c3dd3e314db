//! Restarts crashed guests in place, a limited number of times.
//!
//! Nova marks a crashed instance as stopped after 15 s at the earliest. Only an instance that Nova still lists as
//! active is rebooted, so an instance that its owner has stopped stays off.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::{Crash, GuestState, Server};
use super::eligibility::Tenancy;
use super::instances::blocker;
use super::policy::Mode;
use super::preflight::Right;
use super::records::{HostRecord, PastCrash};
use super::report::EventKind;
use super::timer::seconds;
use super::turn::{Pace, Turn};

/// The period of the rate limit.
const RATE_PERIOD: Duration = seconds(3600);

impl HostRecord {
    pub(super) fn has_handled(&self, crash: &Crash) -> bool {
        let mut past = self.crashes.iter();
        past.any(|past| past.instance == crash.instance && past.at == crash.at)
    }
}

/// Decides whether to restart each newly crashed guest on a healthy host. Each crash is handled once.
pub(super) fn handle(turn: &mut Turn<'_>, crashes: &[Crash]) {
    turn.poll_survey(Pace::URGENT, Vec::new(), Vec::new());
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    let Some(tenancy) = survey.as_ref().and_then(|one| turn.tenancy(&name, one)) else {
        return;
    };
    let is_observing = turn.case.mode() == Mode::Observe;
    if !is_observing && !turn.may_act() {
        return;
    }
    let (timer, asked_at) = (
        turn.timer,
        turn.watch.survey.as_ref().map(|survey| survey.sent_at),
    );
    turn.case
        .record
        .crashes
        .retain(|past| timer.is_within(past.at, RATE_PERIOD));
    for crash in crashes.iter().filter(|crash| Some(crash.at) <= asked_at) {
        let id = &crash.instance;
        let server = tenancy.server(id);
        if server.is_some_and(|it| !it.volumes.is_empty()) && !are_rights_tested(turn, crash) {
            turn.check_rights(false);
            continue;
        }
        let label = tenancy
            .server(id)
            .map_or(id.clone(), |server| format!("{} ({id})", server.name));
        let obstacle = obstacle(turn, id, tenancy);
        match &obstacle {
            Some(why) => turn.log(
                EventKind::Crash,
                format!("{label} crashed and is not restarted: {why}"),
            ),
            None if is_observing => turn.log(
                EventKind::Crash,
                format!("{label} crashed; auto mode would restart it"),
            ),
            None => {
                let action = Action::Reboot {
                    instance: id.clone(),
                };
                if !turn.act_for(
                    None,
                    action,
                    format!("restarting the crashed guest {label}"),
                ) {
                    continue;
                }
            }
        }
        turn.case.record.crashes.push(PastCrash {
            instance: id.clone(),
            at: crash.at,
            is_restarted: obstacle.is_none(),
        });
    }
}

fn are_rights_tested(turn: &Turn<'_>, crash: &Crash) -> bool {
    let checked = turn.watch.rights.as_ref();
    checked.is_some_and(|it| it.sent_at >= crash.at && it.result.is_ok())
}

/// Describes a missing permission that makes a reboot unsafe, if there is one. During a reboot, Nova deletes the block
/// device mapping of every volume that the requester cannot see in Cinder.
pub(super) fn missing_right(
    turn: &Turn<'_>,
    server: &Server,
    tenancy: Tenancy<'_>,
) -> Option<String> {
    let rights = tenancy.rights(server, &turn.case.policy);
    let mut rights = rights.filter(|right| matches!(right, Right::Volumes | Right::Keys));
    rights.find_map(
        |right| match tenancy.preflight.and_then(|it| it.rights.get(&right)) {
            Some(access) => access.problem(right),
            None => Some(format!("the right to {} was not tested", right.verb())),
        },
    )
}

fn obstacle(turn: &Turn<'_>, id: &str, tenancy: Tenancy<'_>) -> Option<String> {
    let Some(server) = tenancy.server(id) else {
        return Some("Nova does not have it on this host".to_owned());
    };
    let past = turn.case.record.crashes.iter();
    let restarts = past
        .filter(|past| past.instance == id && past.is_restarted)
        .count();
    let limit = usize::try_from(turn.case.policy.crash_restarts_per_hour).unwrap_or(usize::MAX);
    let is_down = tenancy
        .own_guest(id)
        .is_some_and(|guest| guest.is_current && guest.state == GuestState::Stopped);
    if let Some(why) = server.opt_out(&turn.case.policy) {
        Some(why.to_string())
    } else if server.vm_state != "active" || server.task_state.is_some() {
        let state = server.task_state.as_ref().unwrap_or(&server.vm_state);
        Some(format!("it is {state} in Nova"))
    } else if !is_down {
        Some("it is no longer down".to_owned())
    } else if restarts >= limit {
        Some(format!(
            "it was already restarted {restarts} times within an hour"
        ))
    } else {
        blocker(server, tenancy, 0, None).or_else(|| missing_right(turn, server, tenancy))
    }
}
