//! Checks database latency, schema, retention and quarantine, and runs the fleet checks.

use std::time::Duration;

use super::Controller;
use crate::clock;
use crate::config::{HistorySettings, RETENTION_CALM, TrustSettings};
use crate::doctor::{Check, Finding, FleetContext, check_fleet};
use crate::log::Chain;
use crate::program::keys;
use crate::status::FleetStatus;
use crate::status::text::{age, counted};
use crate::storage::{Database, StoreError};

/// A database that takes longer for five short questions makes every batch late.
const SLOW: Duration = Duration::from_millis(250);
/// The shares of free numbers for samples below which somebody should widen them, and has to. The first is that
/// of the alert in docs/alerts.yml.
const IDS_CALM: f64 = 0.2;
const IDS_LEAST: f64 = 0.01;

/// Looks at it.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let mut findings = Vec::new();
    let asking = ask(controller, &mut findings);
    if let Err(error) = controller.runtime.block_on(asking) {
        findings.push(refused(&controller.settings.database.shown(), &error));
    }
    findings
}

async fn ask(controller: &Controller, findings: &mut Vec<Finding>) -> Result<(), StoreError> {
    let settings = &controller.settings;
    let database = Database::open_read_only(&settings.database.connection).await?;
    let begun = clock::now();
    let answers = database.info().await;
    let took = clock::now() - begun;
    if let Ok(answers) = &answers {
        let (engine, took_ms) = (&answers.engine, took.as_secs_f64() * 1000.0);
        let found = format!("{engine} answered the status queries in {took_ms:.0} ms");
        let name = settings.database.shown();
        let about = Check::Database.about(&name);
        let advice = "check the database's load and disk latency; each collector batch needs more queries \
             than this check";
        findings.push(about.warn_if(took >= SLOW, found, advice));
        let version = answers.schema;
        let found = format!("the schema is up to date (version {version})");
        findings.push(Check::Schema.itself().pass(found));
        findings.push(ids(answers.sample_ids_free, answers.has_wide_sample_ids));
        findings.push(retention(
            settings.database.history(),
            answers.is_taken_over,
        ));
        let behind = answers.now.seconds_since(clock::utc());
        let tolerance = settings.collector.trust.clock_tolerance;
        let about = Check::Clock.about("this machine");
        findings.push(about.clock(behind, "the database's clock", "an SQL query", tolerance));
        findings.extend(fleet(&settings.collector.trust, &database).await);
        findings.push(quarantine(&database).await);
    }
    database.close().await;
    answers.map(drop)
}

/// Why it can't be read. That its tables are of another version is no fault of its own.
fn refused(name: &str, error: &StoreError) -> Finding {
    let (about, advice) = match error {
        StoreError::NoSchema(_) | StoreError::OlderSchema { .. } | StoreError::NoDatabase(_) => (
            Check::Schema.itself(),
            "stop the collectors, run `ceilometer-collector-ha dbsync`, and start them again",
        ),
        StoreError::NewerSchema { .. } => (
            Check::Schema.itself(),
            "upgrade the package on this host; it does not support the newer schema",
        ),
        _ => (
            Check::Database.about(name),
            "check the database server, its log and disk, and the credentials in `[database] \
             connection`",
        ),
    };
    about.fail(Chain(error).to_string(), advice)
}

fn ids(free: f64, are_wide: bool) -> Finding {
    let about = Check::Ids.itself();
    if are_wide {
        return about.pass("sample.id has 64 bits");
    }
    let found = format!(
        "sample.id is a 32-bit INT inherited from Ceilometer, with {:.1} % of its IDs left",
        free * 100.0
    );
    let advice = "run `ceilometer-collector-ha dbsync --widen` before IDs run out and inserts \
        fail; it copies the table and may take hours";
    match free < IDS_LEAST {
        true => about.fail(found, advice),
        false => about.warn_if(free < IDS_CALM, found, advice),
    }
}

fn retention(history: HistorySettings, is_taken_over: bool) -> Finding {
    let about = Check::Retention.itself();
    if is_taken_over && (history.interval.is_none() || history.keep.is_none()) {
        return about.warn(
            HistorySettings::OF_TAKEN_OVER,
            "set both options; 0 keeps everything",
        );
    }
    let every = match history.interval(is_taken_over).as_secs() {
        0 => "every reading is kept".to_owned(),
        seconds => format!("one reading per {seconds} s is kept"),
    };
    let Some(kept) = history.keep(is_taken_over) else {
        return about.pass(format!("{every} forever"));
    };
    let found = format!("{every} for {} s", kept.as_secs());
    match kept < RETENTION_CALM {
        true => about.warn(
            format!("{found}, less than twice the 240 s window that fencing tools query"),
            format!(
                "set `[database] metering_time_to_live` to {} or more, or expired samples may \
                 make a host look silent",
                RETENTION_CALM.as_secs()
            ),
        ),
        false => about.pass(found),
    }
}

/// What it knows of the fleet.
async fn fleet(trust: &TrustSettings, database: &Database) -> Vec<Finding> {
    let read = async {
        Ok((
            database.status().await?,
            database.clocks_in_history().await?,
        ))
    };
    let read: Result<_, StoreError> = read.await;
    let (status, clocks) = match read {
        Ok(read) => read,
        Err(error) => {
            let why = Chain(&error).to_string();
            let advice = "check the database; the collector needs these tables too";
            return vec![Check::Host.itself().unseen(why, advice)];
        }
    };
    let ring = trust.host_keys_file.as_deref();
    let ring = ring.and_then(|path| keys::ring(path).ok());
    let mut findings = check_fleet(
        &status,
        &FleetContext {
            clocks,
            tolerance: trust.clock_tolerance,
            has_keys: ring.is_some_and(|ring| !ring.is_empty()),
            require_proof: trust.require_proof,
        },
    );
    findings.extend(maintenance(&status));
    findings
}

/// The hosts in maintenance, whose alerts are muted.
fn maintenance(status: &FleetStatus) -> Option<Finding> {
    let hosts = status.host_details.iter();
    let hosts = hosts.filter(|(_, details)| details.maintenance.is_some());
    let hosts: Vec<String> = hosts.map(|(host, _)| host.clone()).collect();
    let found = format!("{} in maintenance", counted(hosts.len(), "host"));
    let advice =
        "list them with `compute-ha maintenance`, and pass `HOST --end` once the work is done";
    (!hosts.is_empty()).then(|| Check::Host.itself().warn(found, advice).of_hosts(&hosts))
}

async fn quarantine(database: &Database) -> Finding {
    let about = Check::Quarantine.itself();
    let put_aside = match database.quarantined().await {
        Ok(put_aside) => put_aside,
        Err(error) => {
            return about.unseen(
                Chain(&error).to_string(),
                "check the database server's log and the user's privileges",
            );
        }
    };
    let Some(newest) = put_aside.first() else {
        return about.pass("no quarantined messages");
    };
    let messages = counted(put_aside.len(), "message");
    let (ago, reason) = (age(newest.age_seconds), &newest.reason);
    about.warn(
        format!("{messages} could not be stored, the newest {ago} ago: {reason}"),
        "inspect them with `compute-ha quarantine list`, fix the senders, then run `compute-ha \
         quarantine purge`",
    )
}
