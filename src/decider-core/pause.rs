//! Starts and ends the pause, which holds every power-off and power-on that protects no disk.

use ha_model::UtcTime;

use crate::{Command, Event, EventKind, FleetRecord, Order, Pause, Report, Response};

impl Pause {
    /// Says until when fencing is paused, by whom and why.
    pub fn describe(&self) -> String {
        let until = self.until.to_second_text();
        let Pause { by, reason, .. } = self;
        format!("fencing is paused until {until} UTC by {by}: {reason}")
    }
}

/// Ends a pause whose time is over.
pub(crate) fn expire(fleet: &mut FleetRecord, now: UtcTime, report: &mut Report) {
    if fleet.pause.take_if(|pause| pause.until <= now).is_some() {
        journal(
            "the pause has expired; fencing resumes".to_owned(),
            now,
            report,
        );
    }
}

/// Answers a command that starts or ends the pause; None for any other command.
pub(crate) fn answer(
    fleet: &mut FleetRecord,
    command: &Command,
    now: UtcTime,
    report: &mut Report,
) -> Option<Response> {
    let message = match command.order {
        Order::Pause { until } if until <= now => {
            return Some(Response::Refused(
                "the pause has already expired".to_owned(),
            ));
        }
        Order::Pause { until } => {
            let pause = Pause {
                by: command.by.clone(),
                reason: command.reason.clone(),
                at: now,
                until,
            };
            fleet.pause.insert(pause).describe()
        }
        Order::EndPause if fleet.pause.is_none() => {
            return Some(Response::Done("fencing is not paused".to_owned()));
        }
        Order::EndPause => {
            fleet.pause = None;
            format!("{} has ended the pause; fencing resumes", command.author())
        }
        _ => return None,
    };
    journal(message.clone(), now, report);
    Some(Response::Done(message))
}

fn journal(message: String, at: UtcTime, report: &mut Report) {
    report.events.push(Event {
        at,
        host: String::new(),
        incident: None,
        kind: EventKind::Command,
        message,
        basis: None,
    });
}
