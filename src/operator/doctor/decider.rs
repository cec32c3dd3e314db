//! Checks the deciders: the lease, the stop file and open incidents.
//!
//! An installation without a decider gets no findings.

use std::path::Path;
use std::sync::atomic::Ordering;

use ha_db::Database;
use ha_decider::evidence;
use ha_decider::journal::{Journal, JournalError, RunningDecider};
use ha_decider_core::{Guest, Incident, Mode};
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, some_of};
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::text::counted;

use super::{Controller, fence_checks, refresh};

/// Maximum number of hosts or incidents named in one finding.
const NAMES_SHOWN: usize = 5;

pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.decider;
    let has_devices_file = settings
        .fence_devices_file
        .as_deref()
        .is_some_and(Path::exists);
    let result = controller.runtime.block_on(async {
        let journal = controller.decider_journal()?;
        let result = check_stored_state(controller, &journal, has_devices_file, findings).await;
        journal.close().await;
        result
    });
    let Err(error) = result else {
        return;
    };
    // Other checks already report a database that is unavailable or lacks the decider's tables. A second finding is
    // useful only if the configuration suggests that a decider is installed.
    let is_reported_elsewhere = matches!(error, JournalError::NotMigrated | JournalError::Store(_));
    let is_decider_expected = settings.may_act() || has_devices_file;
    if is_decider_expected || !is_reported_elsewhere {
        findings.add(unchecked(Code::decider_unchecked, &error));
    }
}

/// Reads and reports each part of the stored state separately. It fails only if the deciders cannot be listed.
async fn check_stored_state(
    controller: &Controller,
    journal: &Journal,
    has_devices_file: bool,
    findings: &Findings,
) -> Result<(), JournalError> {
    let settings = &controller.settings.decider;
    let deciders = journal.deciders().await?;
    // A running decider may have another mode than this host's configuration.
    let is_failover_enabled = settings.may_act() || deciders.iter().any(is_allowed_to_act);
    // Once all checks have finished, `conclusion::weigh` uses this flag to decide which warnings become failures.
    controller
        .is_failover_enabled
        .store(is_failover_enabled, Ordering::Relaxed);

    let is_running = !deciders.is_empty();
    let open_incidents = journal.open_incidents().await;
    let may_have_incidents = match &open_incidents {
        Ok(incidents) => !incidents.is_empty(),
        Err(_) => true,
    };
    let is_decider_in_use =
        is_running || is_failover_enabled || has_devices_file || may_have_incidents;
    if !is_decider_in_use {
        return Ok(());
    }

    findings.add(judge_lease(&deciders));
    findings.extend(judge_stop_files(&deciders, &settings.stop_file));
    findings.add(match open_incidents {
        Ok(incidents) => judge_incidents(&incidents, is_running),
        Err(error) => unchecked(Code::incidents_unchecked, &error),
    });
    let has_leader = deciders.iter().any(|decider| decider.is_leader);
    // Only a leader can make a coverage report, and the stored one is good enough while nothing is failed over.
    let needs_new_report = is_failover_enabled && has_leader;
    let leader_checks = async {
        if is_running {
            check_device_records(journal, has_devices_file, findings).await;
            check_coverage(controller, journal, needs_new_report, findings).await;
        }
    };
    tokio::join!(leader_checks, check_autostart(controller, findings));
    Ok(())
}

/// Reports the stored results of the leader's checks of the fence devices.
async fn check_device_records(journal: &Journal, has_devices_file: bool, findings: &Findings) {
    match journal.host_records().await {
        Ok(records) => findings.extend(fence_checks::findings(
            &records,
            has_devices_file,
            clock::utc(),
        )),
        Err(error) => findings.add(unchecked(Code::device_checks_unchecked, &error)),
    }
}

/// Reports which instances the leader could recover.
async fn check_coverage(
    controller: &Controller,
    journal: &Journal,
    needs_new_report: bool,
    findings: &Findings,
) {
    let result = refresh::check(journal, needs_new_report, controller.started, findings).await;
    if let Err(error) = result {
        findings.add(unchecked(Code::coverage_unchecked, &error));
    }
}

async fn check_autostart(controller: &Controller, findings: &Findings) {
    match read_guests(controller).await {
        Ok(guests) => findings.extend(judge_autostart(&guests)),
        Err(error) => findings.add(unchecked(Code::autostart_unchecked, &error)),
    }
}

/// Returns the finding for a check that `error` prevented.
fn unchecked(code: Code, error: &JournalError) -> Finding {
    code.found(Chain(error).to_string())
}

/// Whether a running decider has a mode other than `observe`, in general or for any cluster.
fn is_allowed_to_act(decider: &RunningDecider) -> bool {
    let Some(status) = &decider.status else {
        return false;
    };
    status.mode != Mode::Observe
        || status
            .cluster_modes
            .values()
            .any(|mode| *mode != Mode::Observe)
}

async fn read_guests(controller: &Controller) -> Result<Vec<Guest>, JournalError> {
    let is_writable = false;
    let database = Database::new(&controller.settings.database.connection, is_writable)?;
    let guests = evidence::all_guests(&database).await;
    database.close().await;
    Ok(guests?)
}

fn judge_lease(deciders: &[RunningDecider]) -> Finding {
    match deciders.iter().find(|decider| decider.is_leader) {
        Some(leader) => {
            let standbys = counted(deciders.len() - 1, "standby");
            let host = &leader.host;
            let mode = match &leader.status {
                Some(status) => format!(" in {} mode", status.mode),
                None => String::new(),
            };
            Code::decider_ok.found(format!("{host} holds the lease{mode}, with {standbys}"))
        }
        None if deciders.is_empty() => {
            let found =
                "no decider is running, or none can write to the database, so no host is fenced";
            Code::decider_absent.found(found)
        }
        None => Code::decider_leaderless.found(format!(
            "{} running, but none holds the lease",
            counted(deciders.len(), "decider")
        )),
    }
}

/// Reports stop files. Each decider publishes whether its own stop file exists. If none reports one, the file at
/// `local` on this host is checked too, since this host's decider may not be running.
fn judge_stop_files(deciders: &[RunningDecider], local: &Path) -> Option<Finding> {
    let stopped: Vec<_> = deciders
        .iter()
        .filter(|decider| has_stop_file(decider))
        .collect();
    let hosts: Vec<_> = stopped.iter().map(|decider| decider.host.clone()).collect();
    let found = if !hosts.is_empty() {
        format!(
            "the decider on {} is stopped and changes nothing",
            some_of(&hosts, NAMES_SHOWN)
        )
    } else if local.symlink_metadata().is_ok() {
        format!("{} exists", local.display())
    } else {
        return None;
    };
    let code = if stopped.iter().any(|decider| decider.is_leader) {
        Code::leader_stopped
    } else {
        Code::stop_file_present
    };
    Some(code.found(found))
}

fn has_stop_file(decider: &RunningDecider) -> bool {
    let status = decider.status.as_ref();
    status.is_some_and(|status| status.is_stopped)
}

/// Warns about guests that libvirt starts when their host boots. After an evacuation, such a guest would start a second
/// time when its old host is powered on.
fn judge_autostart(guests: &[Guest]) -> Option<Finding> {
    let named: Vec<_> = guests
        .iter()
        .filter(|guest| guest.starts_on_boot)
        .map(|guest| format!("{} on {}", guest.instance, guest.host))
        .collect();
    if named.is_empty() {
        return None;
    }
    let found = format!("libvirt starts {} at boot", some_of(&named, NAMES_SHOWN));
    Some(Code::autostart_on.found(found))
}

/// Reports the open incidents that need an operator. `is_running` is whether any decider is running.
fn judge_incidents(open: &[Incident], is_running: bool) -> Finding {
    let mut hosts = Vec::new();
    let mut descriptions = Vec::new();
    for incident in open.iter().filter(|incident| !incident.needs.is_empty()) {
        descriptions.push(describe_needs(incident));
        hosts.push(incident.host.clone());
    }
    if hosts.is_empty() {
        return Code::incidents_ok.found(format!(
            "{}; none needs an operator",
            counted(open.len(), "open incident")
        ));
    }
    let found = format!(
        "an operator is needed for incident {}",
        some_of(&descriptions, NAMES_SHOWN)
    );
    // Without a decider, the incidents may be left over from one that has been removed.
    let finding = Code::incident_waiting.found(found).of_hosts(&hosts);
    finding.tolerated_if(!is_running)
}

/// Names an incident, its host, and the codes of the matters that wait for an operator.
fn describe_needs(incident: &Incident) -> String {
    let codes: Vec<_> = incident
        .needs
        .iter()
        .map(|need| need.code.as_str())
        .collect();
    format!(
        "{} on {} ({})",
        incident.id,
        incident.host,
        codes.join(", ")
    )
}
