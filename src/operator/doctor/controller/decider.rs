//! Checks the deciders: the lease, the stop file and open incidents.
//!
//! An installation without a decider gets no findings.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::failover_check::FailoverCheck;
use super::{Controller, coverage, fence_checks};
use crate::app::files;
use crate::config::Account;
use crate::db::Database;
use crate::failover::core::coverage::{HOST_KIND, HostRow, LATEST_KIND, LATEST_NAME, Latest};
use crate::failover::core::{Guest, HostRecord, Incident, Order};
use crate::failover::journal::{Journal, JournalError, RunningDecider, Ticket};
use crate::operator::doctor::runner::OVERALL_TIMEOUT;
use crate::operator::doctor::{Finding, some_of};
use crate::support::clock;
use crate::support::log::Chain;
use crate::support::text::counted;

/// Maximum number of hosts or incidents named in one finding.
const NAMED: usize = 5;

/// Timeout and polling interval for a new coverage report. The timeout counts from the start of the check, and leaves
/// time to read the stored state.
const REFRESH_WAIT: Duration = OVERALL_TIMEOUT.saturating_sub(Duration::from_secs(4));
const REFRESH_POLL: Duration = Duration::from_millis(100);

/// The state that the deciders have stored in the database.
struct Stored {
    deciders: Vec<RunningDecider>,
    incidents: Vec<Incident>,
    hosts: BTreeMap<String, HostRecord>,
    guests: Vec<Guest>,
    report: Option<Latest>,
    coverage: Vec<HostRow>,
    /// Whether the coverage report was refreshed for this check.
    is_refreshed: bool,
}

pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let settings = &controller.settings.decider;
    let has_devices = settings
        .fence_devices_file
        .as_deref()
        .is_some_and(Path::exists);
    let is_configured = settings.may_act() || has_devices;
    let stored = match controller
        .runtime
        .block_on(read(controller, settings.may_act()))
    {
        Ok(stored) => stored,
        // Report nothing here, because the database and schema checks report the cause.
        Err(JournalError::NotMigrated | JournalError::Store(_)) if !is_configured => {
            return Vec::new();
        }
        Err(error) => {
            let advice = "resolve the database and schema findings first";
            return vec![
                FailoverCheck::Decider
                    .about()
                    .unseen(Chain(&error).to_string(), advice),
            ];
        }
    };
    let is_running = !stored.deciders.is_empty();
    if !is_running && !is_configured && stored.incidents.is_empty() {
        return Vec::new();
    }
    let mut findings = vec![
        lease(&stored.deciders, settings.may_act()),
        incidents(&stored.incidents, is_running),
    ];
    findings.extend(stop_file(
        &stored.deciders,
        &settings.stop_file,
        settings.may_act(),
    ));
    if !stored.is_refreshed {
        findings.extend(blockers(&stored.deciders));
        if settings.may_act() && stored.deciders.iter().any(|it| it.is_leader) {
            findings.push(FailoverCheck::Coverage.about().warn(
                "the leader made no new report, so the stored one is used",
                "run doctor as root; if OpenStack is slow, run `compute-ha coverage`, which waits longer",
            ));
        }
    }
    findings.extend(autostart(&stored.guests));
    if is_running {
        let (report, may_act) = (stored.report.as_ref(), settings.may_act());
        findings.extend(coverage::findings(
            report,
            &stored.coverage,
            may_act,
            clock::utc(),
        ));
        findings.extend(fence_checks::findings(
            &stored.hosts,
            has_devices,
            clock::utc(),
        ));
    }
    findings
}

async fn read(controller: &Controller, may_act: bool) -> Result<Stored, JournalError> {
    let deadline = clock::now() + REFRESH_WAIT;
    // Only the decider's account may ask for a new coverage report.
    let own = files::connection_of(&controller.args, Account::Decider);
    let journal = Journal::new(
        own.as_ref()
            .unwrap_or(&controller.settings.database.connection),
    )?;
    let database = Database::new(&controller.settings.database.connection, false)?;
    let stored = async {
        let refreshing =
            async { Ok::<_, JournalError>(may_act && refresh(&journal, deadline).await?) };
        let (is_refreshed, guests) = tokio::join!(refreshing, database.all_guests());
        let is_refreshed = is_refreshed?;
        let report = journal.published_one(LATEST_KIND, LATEST_NAME).await?;
        let rows = journal.published(HOST_KIND).await?;
        Ok(Stored {
            deciders: journal.deciders().await?,
            incidents: journal.open_incidents().await?,
            hosts: journal.host_records().await?,
            guests: guests?,
            is_refreshed,
            report: report.map(|(_, latest)| latest),
            coverage: rows.into_iter().map(|(_, _, row)| row).collect(),
        })
    };
    let stored = stored.await;
    journal.close().await;
    database.close().await;
    stored
}

/// Asks the leader to check the cloud and its own permissions now. Returns whether the leader produced a new report.
/// The request fails on a read-only database.
async fn refresh(journal: &Journal, deadline: Instant) -> Result<bool, JournalError> {
    let has_leader = journal.deciders().await?.iter().any(|it| it.is_leader);
    if !has_leader {
        return Ok(false);
    }
    let asked_at = journal.now().await?;
    let submitted = journal
        .submit(Ticket::random(), "doctor", "", Order::RefreshCoverage)
        .await;
    while submitted.is_ok() && clock::now() < deadline {
        tokio::time::sleep(REFRESH_POLL).await;
        let latest = journal
            .published_one::<Latest>(LATEST_KIND, LATEST_NAME)
            .await?;
        if latest.is_some_and(|(_, it)| it.attempted_at >= asked_at) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reports the cloud-wide conditions that block a failover according to the leader. A stale coverage report would not
/// show them.
fn blockers(deciders: &[RunningDecider]) -> impl Iterator<Item = Finding> {
    let leader = deciders.iter().filter(|it| it.is_leader);
    let blockers = leader.flat_map(|it| &it.status).flat_map(|it| &it.blockers);
    let blockers = blockers.filter(|it| it.is_of_cloud);
    blockers.map(|it| {
        FailoverCheck::Blockers
            .about()
            .fail(&it.message, &it.remedy)
    })
}

fn lease(deciders: &[RunningDecider], may_act: bool) -> Finding {
    let about = FailoverCheck::Decider.about();
    let advice = "start compute-ha-decider on a controller, and read its log";
    match deciders.iter().find(|decider| decider.is_leader) {
        Some(leader) => {
            let standbys = counted(deciders.len() - 1, "standby");
            let mode = leader
                .status
                .as_ref()
                .map(|status| format!(" in {} mode", status.mode));
            let (host, mode) = (&leader.host, mode.unwrap_or_default());
            about.pass(format!("{host} holds the lease{mode}, with {standbys}"))
        }
        None if !deciders.is_empty() => about.warn(
            format!(
                "{} running, but none holds the lease",
                counted(deciders.len(), "decider")
            ),
            "a takeover lasts some seconds; if this persists, read the deciders' logs",
        ),
        None if may_act => about.fail(
            "no decider is running, so failed hosts are not fenced",
            advice,
        ),
        None => about.warn("no decider is running", advice),
    }
}

/// Reports stop files. Each decider has its own stop file and publishes whether that file exists.
fn stop_file(deciders: &[RunningDecider], local: &Path, may_act: bool) -> Option<Finding> {
    let stopped = deciders.iter().filter(|decider| {
        decider
            .status
            .as_ref()
            .is_some_and(|status| status.is_stopped)
    });
    let hosts: Vec<_> = stopped
        .clone()
        .map(|decider| decider.host.clone())
        .collect();
    let found = match hosts.is_empty() {
        false => format!(
            "the decider on {} is stopped and changes nothing",
            some_of(&hosts, NAMED)
        ),
        true if local.symlink_metadata().is_ok() => format!("{} exists", local.display()),
        true => return None,
    };
    let advice = "to resume, remove `[decider] stop_file` there, and let the decider's user search its directory";
    let about = FailoverCheck::StopFile.about();
    Some(match may_act && stopped.clone().any(|it| it.is_leader) {
        true => about.fail(found, advice),
        false => about.warn(found, advice),
    })
}

fn autostart(guests: &[Guest]) -> Option<Finding> {
    let starting = guests.iter().filter(|guest| guest.starts_on_boot);
    let named = Vec::from_iter(starting.map(|it| format!("{} on {}", it.instance, it.host)));
    let found = format!("libvirt starts {} at boot", some_of(&named, NAMED));
    let advice = "run `virsh autostart --disable UUID` there; an evacuated guest would run twice when its host returns";
    (!named.is_empty()).then(|| FailoverCheck::Autostart.about().warn(found, advice))
}

fn incidents(open: &[Incident], is_running: bool) -> Finding {
    let about = FailoverCheck::Incidents.about();
    let (mut hosts, mut described) = (Vec::new(), Vec::new());
    for incident in open.iter().filter(|incident| !incident.needs.is_empty()) {
        let needs: Vec<_> = incident
            .needs
            .iter()
            .map(|need| need.code.as_str())
            .collect();
        described.push(format!(
            "{} on {} ({})",
            incident.id,
            incident.host,
            needs.join(", ")
        ));
        hosts.push(incident.host.clone());
    }
    if hosts.is_empty() {
        return about.pass(format!(
            "{}; none needs an operator",
            counted(open.len(), "open incident")
        ));
    }
    let found = format!(
        "an operator is needed for incident {}",
        some_of(&described, NAMED)
    );
    let advice = "run `compute-ha incidents`, which shows what to do";
    let finding = match is_running {
        true => about.fail(found, advice),
        // Only warn, because the incidents may be left over from a decider that has been removed.
        false => about.warn(found, advice),
    };
    finding.of_hosts(&hosts)
}
