//! Writes the addresses that hosts have reported to a file in `state_path`. The local agent reads its probe targets
//! from that file.
//!
//! The file remains when the collector or the database is down, so probing continues during an outage.
//!
//! An observer pings the hosts in the file. When an operator forgets a host, observers keep probing it until their
//! files are updated. Those late probe results are removed here, shortly afterwards.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_db::{Database, ForgetOptions, Forgetting, StoreError};
use ha_model::{ProbeTargets, Shared};
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::log::or_warn;

/// The pause between two reads of the addresses grows with the fleet.
const PAUSE_PER_HOST: Duration = Duration::from_millis(20);
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The longest pause between two reads of the addresses.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// Time allowed for all observers to read their updated target files after a host is forgotten. Until then they may
/// still report probe results for that host.
const LAST_PROBES_WITHIN: Duration = Duration::from_secs(8);

/// The addresses of each host, by host name.
type Hosts = BTreeMap<String, Vec<String>>;

/// The forgotten hosts, each with the time at which its late probe results are to be removed.
type Cleanups = BTreeMap<String, Instant>;

/// Keeps the probe targets file up to date while `is_enabled` is true, and removes the file otherwise.
pub(super) async fn maintain(
    database: Arc<Database>,
    state_path: PathBuf,
    is_enabled: Shared<bool>,
) {
    let path = state_path.join(ProbeTargets::FILE);
    // `None` until the database has answered for the first time.
    let mut known_hosts: Option<Hosts> = None;
    let mut cleanups = Cleanups::new();
    loop {
        let is_enabled = *is_enabled.get();
        let pause = pause_for(known_hosts.as_ref().map_or(0, Hosts::len));
        if is_enabled && let Some(hosts) = or_warn(database.reported_addresses().await) {
            if let Some(previous_hosts) = &known_hosts {
                schedule_cleanups(&mut cleanups, previous_hosts, &hosts, pause);
            }
            known_hosts = Some(hosts);
        }

        let path = path.clone();
        let hosts = known_hosts.clone();
        let _ = tokio::task::spawn_blocking(move || update_file(&path, is_enabled, hosts)).await;

        run_due_cleanups(&database, &mut cleanups).await;
        tokio::time::sleep(pause).await;
    }
}

/// The pause between two reads of the addresses, in a fleet of this size.
fn pause_for(hosts: usize) -> Duration {
    let hosts = u32::try_from(hosts).unwrap_or(u32::MAX);
    (PAUSE_PER_HOST * hosts).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Schedules a cleanup for each host that has disappeared. Other collectors may take one more `pause` to update their
/// files, and their observers then need time to read them.
fn schedule_cleanups(cleanups: &mut Cleanups, previous: &Hosts, current: &Hosts, pause: Duration) {
    for host in previous.keys() {
        if !current.contains_key(host) {
            cleanups.insert(host.clone(), clock::now() + pause + LAST_PROBES_WITHIN);
        }
    }
}

/// Runs the cleanups that are due. One that fails stays scheduled.
async fn run_due_cleanups(database: &Database, cleanups: &mut Cleanups) {
    let now = clock::now();
    let due: Vec<_> = cleanups.extract_if(.., |_, at| *at <= now).collect();
    for (host, due_at) in due {
        if remove_late_probes(database, &host).await.is_err() {
            cleanups.insert(host, due_at);
        }
    }
}

/// Removes the probe results that arrived after a host was forgotten, unless the host has returned.
async fn remove_late_probes(database: &Database, host: &str) -> Result<(), StoreError> {
    let dry_run = ForgetOptions {
        force: true,
        dry_run: true,
    };
    let real_run = ForgetOptions {
        force: true,
        dry_run: false,
    };
    // Forgetting the host a second time removes the late probe results. A dry run first shows what else would go.
    let Forgetting::Forgotten(would_remove) = database.forget(host, dry_run).await? else {
        return Ok(());
    };
    // These two kinds of rows come from the host's own agent.
    let has_host_returned = would_remove.reporters > 0 || would_remove.states > 0;
    if !has_host_returned {
        database.forget(host, real_run).await?;
    }
    Ok(())
}

/// Writes or removes the file of probe targets, and logs a failure. `hosts` is `None` until the database has answered.
fn update_file(path: &Path, is_enabled: bool, hosts: Option<Hosts>) {
    let updated = if !is_enabled {
        remove_if_exists(path)
    } else if hosts.is_none() && path.exists() {
        // The database has not answered yet, so keep the existing file.
        Ok(())
    } else {
        write_targets(path, hosts.unwrap_or_default())
    };
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Err(error) = updated
        && let Some(kept_back) = now_and_then("probe_targets_unwritable", "", clock::now())
    {
        let file = path.display();
        tracing::warn!(kept_back, %file, %error, "failed to update the probe targets; retrying");
    }
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Replaces the file atomically if its contents differ.
fn write_targets(path: &Path, hosts: Hosts) -> io::Result<()> {
    let version = ProbeTargets::VERSION;
    let bytes = serde_json::to_vec_pretty(&ProbeTargets { version, hosts })?;
    if fs::read(path).is_ok_and(|current| current == bytes) {
        return Ok(());
    }
    let draft = path.with_extension("json.new");
    let mut file = File::create(&draft)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)
}
