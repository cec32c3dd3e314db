//! Checks database latency, schema, retention and quarantine, and runs the fleet checks.

use std::time::Duration;

use super::Controller;
use crate::app::keys;
use crate::config::{HistorySettings, RETENTION_CALM, TrustSettings};
use crate::db::{Database, StoreError};
use crate::operator::doctor::fleet::KEY_USAGE;
use crate::operator::doctor::{Check, CheckResult, Finding, FleetContext, check_fleet};
use crate::status::FleetStatus;
use crate::support::clock;
use crate::support::log::Chain;
use crate::support::text::{age, counted};

/// Warning threshold for the total duration of the five short status queries. A slower database delays every batch that
/// the collector writes.
const SLOW: Duration = Duration::from_millis(250);
/// The check warns if the fraction of free sample IDs falls below the first value, and fails below the second. The
/// warning threshold matches the alert in docs/alerts.yml.
const FREE_IDS_WARN: f64 = 0.2;
const FREE_IDS_FAIL: f64 = 0.01;

/// Runs the database and fleet checks.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let mut findings = Vec::new();
    let checks = run_checks(controller, &mut findings);
    if let Err(error) = controller.runtime.block_on(checks) {
        findings.push(error_finding(&controller.settings.database.shown(), &error));
    }
    findings
}

async fn run_checks(
    controller: &Controller,
    findings: &mut Vec<Finding>,
) -> Result<(), StoreError> {
    let settings = &controller.settings;
    let database = Database::open_read_only(&settings.database.connection).await?;
    let started = clock::now();
    let info = database.info().await;
    let took = clock::now() - started;
    if let Ok(info) = &info {
        let (engine, took_ms) = (&info.engine, took.as_secs_f64() * 1000.0);
        let found = format!("{engine} answered the status queries in {took_ms:.0} ms");
        let name = settings.database.shown();
        let about = Check::Database.about(&name);
        let advice = "check the database's load and disk latency; each collector batch needs more queries \
             than this check";
        findings.push(about.warn_if(took >= SLOW, found, advice));
        let version = info.schema;
        let found = format!("the schema is up to date (version {version})");
        findings.push(Check::Schema.itself().pass(found));
        findings.push(ids(info.sample_ids_free, info.has_wide_sample_ids));
        findings.push(retention(settings.database.history(), info.is_taken_over));
        let behind = info.now.seconds_since(clock::utc());
        let tolerance = settings.collector.trust.clock_tolerance;
        let about = Check::Clock.about("this machine");
        findings.push(about.clock(behind, "the database's clock", "an SQL query", tolerance));
        let mut of_fleet = fleet(&settings.collector.trust, &database).await;
        if settings.decider.has_auto() {
            // A host without a key can be impersonated, and so be fenced while it is healthy.
            for finding in of_fleet
                .iter_mut()
                .filter(|it| it.subject == KEY_USAGE && it.verdict == CheckResult::Warn)
            {
                finding.verdict = CheckResult::Fail;
            }
        }
        findings.extend(of_fleet);
        findings.push(quarantine(&database).await);
    }
    database.close().await;
    info.map(drop)
}

/// Converts a database error into a finding. A schema version mismatch is reported under the schema check.
fn error_finding(name: &str, error: &StoreError) -> Finding {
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
    match free < FREE_IDS_FAIL {
        true => about.fail(found, advice),
        false => about.warn_if(free < FREE_IDS_WARN, found, advice),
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

/// Runs the fleet checks on the status in the database.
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

/// Warns about hosts in maintenance, whose alerts are muted.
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
    let quarantined = match database.quarantined().await {
        Ok(quarantined) => quarantined,
        Err(error) => {
            return about.unseen(
                Chain(&error).to_string(),
                "check the database server's log and the user's privileges",
            );
        }
    };
    let Some(newest) = quarantined.first() else {
        return about.pass("no quarantined messages");
    };
    let messages = counted(quarantined.len(), "message");
    let (ago, reason) = (age(newest.age_seconds), &newest.reason);
    about.warn(
        format!("{messages} could not be stored, the newest {ago} ago: {reason}"),
        "inspect them with `compute-ha quarantine list`, fix the senders, then run `compute-ha \
         quarantine purge`",
    )
}
