//! Tests the decider's lease, journal and command queue on each database engine, and the `compute-ha` commands that use
//! them.

pub(crate) mod cloud;
mod commands;
mod galera;
mod lease;
mod queue;
mod records;

use std::time::Duration;

use ha_db::Database;
use ha_decider::journal::{Journal, JournalError, Tenure, Ticket};
use ha_decider_core::{Answer, Command, Event, EventKind, Incident, Order, Report, Response};
use ha_model::{Secret, UtcTime};
use ha_support::clock;

use crate::support::store::Scratch;

/// The maximum duration of a decider's action in these tests.
const EFFECT: Duration = Duration::from_secs(60);

fn journal(url: &Secret) -> Journal {
    Journal::new(url).unwrap()
}

/// Creates the tables, and returns a handle that holds the lease with token 1.
async fn leader(url: &Secret) -> Journal {
    Database::dbsync(url).await.unwrap();
    let leader = journal(url);
    assert_eq!(acquire(&leader).await.unwrap().lease.token, 1);
    leader
}

async fn acquire(journal: &Journal) -> Option<Tenure> {
    journal.acquire("ctl-1", EFFECT).await.unwrap()
}

/// Moves the lease's times back, as if this much time had passed without a renewal.
async fn age_lease(scratch: &Scratch, seconds: i64) {
    let shifts = ["renewed_at", "expires_at", "settled_at"]
        .map(|column| format!("{column} = {column} - ({seconds}000000)"));
    let text = format!("UPDATE ha_lease SET {}", shifts.join(", "));
    scratch.run(&text).await;
}

/// Polls an asynchronous check until it returns a value.
#[track_caller]
fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let runtime = tokio::runtime::Handle::current();
    crate::support::wait_for(what, || {
        tokio::task::block_in_place(|| runtime.block_on(check()))
    })
}

fn ago(seconds: u32) -> UtcTime {
    clock::utc().before(seconds.into())
}

/// Builds an open incident by parsing the oldest record format.
fn incident(id: u64, host: &str) -> Incident {
    let now = clock::utc();
    let record = serde_json::json!({
        "id": id, "host": host, "cluster": "west", "verdict": "failed_dead",
        "failed_at": now, "opened_at": now, "phase": "failed", "phase_since": now,
        "has_disabled": false, "has_forced_down": false,
        "needs": [], "running": [], "levels_off": [], "instances": {},
    });
    serde_json::from_value(record).unwrap()
}

fn event(incident: Option<u64>, message: &str) -> Event {
    Event {
        at: clock::utc(),
        host: "node-1".to_owned(),
        incident,
        kind: EventKind::Action,
        message: message.to_owned(),
        basis: None,
    }
}

/// A report with one journal entry.
fn entry(message: &str) -> Report {
    Report {
        events: vec![event(Some(1), message)],
        ..Report::default()
    }
}

/// Builds a report that answers a command as done and adds one journal entry.
fn carried_out(command: &Command) -> Report {
    let answer = Answer {
        id: command.id,
        response: Response::Done("done".to_owned()),
    };
    Report {
        answers: vec![answer],
        ..entry(&command.reason)
    }
}

/// Queues a command, and returns it as the leader reads it.
async fn submit(operator: &Journal, leader: &Journal, reason: &str) -> (Ticket, Command) {
    let (ticket, order) = (Ticket::random(), Order::Abandon { incident: 1 });
    let submitted = operator.submit(ticket, "ann@ctl-1", reason, order);
    submitted.await.unwrap();
    let pending = leader.pending_commands().await.unwrap();
    let command = pending.into_iter().find(|it| it.reason == reason);
    (ticket, command.unwrap())
}

/// Runs rounds in which all candidates try to acquire the free lease concurrently. In each round, the winner commits an
/// entry and releases the lease.
async fn contend(candidates: &[Journal], rounds: u64) {
    let mut previous: Option<&Journal> = None;
    for token in 1..=rounds {
        let winners = wait_for("a winner", async || {
            let attempts = candidates.iter().map(acquire);
            let results = futures_util::future::join_all(attempts).await;
            let winners = candidates.iter().zip(results);
            let winners = Vec::from_iter(winners.filter_map(|(it, won)| Some((it, won?))));
            (!winners.is_empty()).then_some(winners)
        });
        let [(winner, tenure)] = winners[..] else {
            panic!("several leaders: {winners:?}");
        };
        assert_eq!(tenure.lease.token, token);
        if let Some(previous) = previous {
            assert_deposed(previous.commit(token - 1, &entry("late")).await);
        }
        winner.commit(token, &entry("led")).await.unwrap();
        winner.release(token, true).await.unwrap();
        previous = Some(winner);
    }
    let timeline = candidates[0].timeline(1).await.unwrap();
    assert_eq!(timeline.len() as u64, rounds);
}

/// Races the leader's answers against the operator's withdrawals. A command must take effect if and only if the
/// operator sees it as answered.
async fn race_withdrawals(leader: &Journal, operator: &Journal) {
    let mut answered = Vec::new();
    for round in 0..40 {
        let (ticket, command) = submit(operator, leader, &format!("round {round}")).await;
        let report = carried_out(&command);
        let withdraw = async {
            // Vary which side wins the race.
            for _ in 0..round % 8 {
                operator.now().await.unwrap();
            }
            operator.withdraw(ticket).await.unwrap()
        };
        match tokio::join!(leader.commit(1, &report), withdraw) {
            (Ok(()), Some(Response::Done(_))) => answered.push(command.reason),
            (Err(JournalError::CommandWithdrawn(_)), None) => {}
            other => panic!("round {round}: {other:?}"),
        }
    }
    let timeline = leader.timeline(1).await.unwrap();
    let messages = Vec::from_iter(timeline.into_iter().map(|entry| entry.message));
    assert_eq!(messages, answered);
}

#[track_caller]
fn assert_deposed<T: std::fmt::Debug>(result: Result<T, JournalError>) {
    let error = result.unwrap_err();
    assert!(matches!(error, JournalError::Deposed), "{error:?}");
}
