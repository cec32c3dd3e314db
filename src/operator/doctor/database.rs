//! Checks database latency, schema, retention and quarantine, and runs the fleet checks.
//!
//! Functions named `check_*` query the database, and those named `judge_*` only turn values into findings.

use std::borrow::Cow;
use std::time::Duration;

use ha_app::keys;
use ha_config::{HistorySettings, RETENTION_CALM};
use ha_db::{Database, StoreError};
use ha_decider::journal::Journal;
use ha_doctor::fleet::diagnose;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, FleetContext, skew};
use ha_status::FleetView;
use ha_status::open_incidents::unexplained;
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::text::{age, counted};

use super::Controller;

/// Warning threshold for the total duration of the five short status queries. A slower database delays every batch that
/// the collector writes.
const SLOW_QUERIES_THRESHOLD: Duration = Duration::from_millis(250);
/// The check warns if the fraction of free sample IDs falls below the first value, and fails below the second. The
/// warning threshold matches the alert in docs/alerts.yml.
const FREE_IDS_WARN: f64 = 0.2;
const FREE_IDS_FAIL: f64 = 0.01;

/// Runs the database and fleet checks.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    if let Err(error) = controller
        .runtime
        .block_on(run_checks(controller, findings))
    {
        findings.add(error_finding(&controller.settings.database.shown(), &error));
        let why = "the hosts' state, clocks and keys, and the quarantine, are in the database";
        findings.add(Code::hosts_unchecked.found(why));
    }
}

async fn run_checks(controller: &Controller, findings: &Findings) -> Result<(), StoreError> {
    let database = Database::open_read_only(&controller.settings.database.connection).await?;
    let result = check_open_database(controller, &database, findings).await;
    database.close().await;
    result
}

async fn check_open_database(
    controller: &Controller,
    database: &Database,
    findings: &Findings,
) -> Result<(), StoreError> {
    let settings = &controller.settings;
    let started = clock::now();
    let info = database.info().await?;
    let took = clock::now() - started;
    findings.add(judge_latency(&info.engine, took).about(&settings.database.shown()));

    let found = format!("the schema is up to date (version {})", info.schema);
    findings.add(Code::schema_ok.found(found));
    findings.add(judge_sample_ids(
        info.sample_ids_free,
        info.has_wide_sample_ids,
    ));

    let history = settings.database.history();
    // A database that was taken over from Ceilometer has other defaults for its history.
    findings.add(judge_retention(history, info.is_taken_over));

    let database_ahead_seconds = info.now.seconds_since(clock::utc());
    findings.add(skew::offset(
        database_ahead_seconds,
        "the database's clock",
        "an SQL query",
        settings.collector.trust.clock_tolerance,
    ));
    findings.extend(check_fleet(controller, database).await);
    findings.add(check_quarantine(database).await);
    Ok(())
}

/// Reports how long the status queries took. `engine` names the database software.
fn judge_latency(engine: &str, took: Duration) -> Finding {
    let took_ms = took.as_secs_f64() * 1000.0;
    let found = format!("{engine} answered the status queries in {took_ms:.0} ms");
    if took >= SLOW_QUERIES_THRESHOLD {
        Code::database_slow.found(found)
    } else {
        Code::database_ok.found(found)
    }
}

/// Converts a database error into a finding. A schema version mismatch is reported under the schema check.
fn error_finding(name: &str, error: &StoreError) -> Finding {
    let found = Chain(error).to_string();
    match error {
        StoreError::NoSchema(_) | StoreError::OlderSchema { .. } | StoreError::NoDatabase(_) => {
            Code::schema_outdated.found(found)
        }
        StoreError::NewerSchema { .. } => Code::schema_newer.found(found),
        _ => Code::database_unavailable.found(found).about(name),
    }
}

/// Reports whether the sample IDs are running out. `free` is the unused fraction, and `are_wide` means 64-bit IDs.
fn judge_sample_ids(free: f64, are_wide: bool) -> Finding {
    if are_wide {
        return Code::ids_ok.found("sample.id has 64 bits");
    }
    let found = format!(
        "sample.id is a 32-bit INT inherited from Ceilometer, with {:.1} % of its IDs left",
        free * 100.0
    );
    if free < FREE_IDS_FAIL {
        Code::ids_exhausted.found(found)
    } else if free < FREE_IDS_WARN {
        Code::ids_low.found(found)
    } else {
        Code::ids_ok.found(found)
    }
}

/// Reports how much history is kept. `is_taken_over` means that the database was inherited from Ceilometer.
fn judge_retention(history: HistorySettings, is_taken_over: bool) -> Finding {
    // The fields are the options as configured. The methods of the same names, used below, apply the defaults.
    let are_both_options_set = history.interval.is_some() && history.keep.is_some();
    if is_taken_over && !are_both_options_set {
        // By default, such a database keeps every reading forever, which this notice explains.
        return Code::retention_unset.found(HistorySettings::OF_TAKEN_OVER);
    }
    let sampling = match history.interval(is_taken_over).as_secs() {
        0 => "every reading is kept".to_owned(),
        seconds => format!("one reading per {seconds} s is kept"),
    };
    let Some(kept) = history.keep(is_taken_over) else {
        return Code::retention_ok.found(format!("{sampling} forever"));
    };
    let found = format!("{sampling} for {} s", kept.as_secs());
    // `RETENTION_CALM` is the shortest retention that causes no warning.
    if kept < RETENTION_CALM {
        Code::retention_short
            .found(format!(
                "{found}, less than twice the 240 s window that fencing tools query"
            ))
            .filling("SECONDS", RETENTION_CALM.as_secs())
    } else {
        Code::retention_ok.found(found)
    }
}

/// Returns the status without the problems of the hosts that the decider has fenced. The check of the incidents reports
/// those hosts, and any failure to read them.
async fn without_symptoms_of_fences<'a>(
    controller: &Controller,
    status: &'a FleetView,
) -> Cow<'a, FleetView> {
    let mut incidents = Vec::new();
    if !status.problems.is_empty()
        && let Ok(journal) = Journal::new(&controller.settings.database.connection)
    {
        incidents = journal.open_incidents().await.unwrap_or_default();
        journal.close().await;
    }
    incidents.retain(|incident| incident.fenced_at.is_some());
    let mut status = Cow::Borrowed(status);
    if !incidents.is_empty() {
        let fenced = incidents.iter().map(|incident| incident.host.as_str());
        status.to_mut().problems = unexplained(&status.problems, fenced);
    }
    status
}

/// Runs the fleet checks on the status in the database.
async fn check_fleet(controller: &Controller, database: &Database) -> Vec<Finding> {
    let trust = &controller.settings.collector.trust;
    let (status, clocks) = tokio::join!(controller.fleet(), database.clocks_in_history());
    let unchecked =
        |error: &StoreError| vec![Code::hosts_unchecked.found(Chain(error).to_string())];
    let (status, clocks) = match (status, clocks) {
        (Ok(status), Ok(clocks)) => (status, clocks),
        (Err(error), _) => return unchecked(error),
        (_, Err(error)) => return unchecked(&error),
    };
    let status = without_symptoms_of_fences(controller, status).await;
    let keys_file = trust.host_keys_file.as_deref();
    // The key checks report a file that cannot be read.
    let key_ring = keys_file.and_then(|path| keys::ring(path).ok());
    let mut findings = diagnose(
        &status,
        &FleetContext {
            clocks,
            tolerance: trust.clock_tolerance,
            has_keys: key_ring.is_some_and(|ring| !ring.is_empty()),
            require_proof: trust.require_proof,
            has_auto: controller.settings.decider.has_auto(),
        },
    );
    findings.extend(judge_maintenance(&status));
    findings
}

/// Warns about hosts in maintenance, whose alerts are muted.
fn judge_maintenance(status: &FleetView) -> Option<Finding> {
    let hosts: Vec<String> = status
        .host_details
        .iter()
        .filter(|(_, details)| details.maintenance.is_some())
        .map(|(host, _)| host.clone())
        .collect();
    if hosts.is_empty() {
        return None;
    }
    let found = format!("{} in maintenance", counted(hosts.len(), "host"));
    Some(Code::hosts_in_maintenance.found(found).of_hosts(&hosts))
}

async fn check_quarantine(database: &Database) -> Finding {
    let quarantined = match database.quarantined().await {
        Ok(quarantined) => quarantined,
        Err(error) => return Code::quarantine_unchecked.found(Chain(&error).to_string()),
    };
    let Some(newest) = quarantined.first() else {
        return Code::quarantine_empty.found("no quarantined messages");
    };
    let messages = counted(quarantined.len(), "message");
    let ago = age(newest.age_seconds);
    let reason = &newest.reason;
    Code::quarantine_used.found(format!(
        "{messages} could not be stored, the newest {ago} ago: {reason}"
    ))
}
