//! `simulate-fleet --verify`: compares the database's current state and history with a manifest.
//!
//! The *manifest* is a JSON file from an earlier simulation run. It says what each simulated host last reported.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ha_app::{DaemonError, output};
use ha_config::Settings;
use ha_db::{Database, StoreError};

use super::history;
use super::manifest::{Manifest, difference, state_from_rows};
use crate::cli::with_database;

/// Number of retries, one second apart, while the database differs from the manifest.
const RETRIES: usize = 2;

/// Compares the database with the manifest and prints up to 20 differences.
pub(super) async fn verify(settings: &Settings, file: &Path) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("reading {}", file.display()), error);
    let text = fs::read_to_string(file).map_err(failed)?;
    let manifest: Manifest = serde_json::from_str(&text).map_err(|error| failed(error.into()))?;
    let mut mismatches = find_differences(settings, &manifest).await?;
    // The last readings may still be in transit.
    for _ in 0..RETRIES {
        if mismatches.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        mismatches = find_differences(settings, &manifest).await?;
    }
    for line in mismatches.iter().take(20) {
        output::print_line!("{line}")?;
    }
    match mismatches.len() {
        0 => output::print_line!(
            "the database matches the manifest for all {} hosts",
            manifest.len()
        ),
        count => {
            let what = format!("verifying {} hosts", manifest.len());
            let why = format!("{count} differ from the manifest");
            Err(DaemonError::failed(what, why))
        }
    }
}

/// Lists the hosts whose stored state differs from the manifest, sorted by name. Hosts are queried one at a time,
/// because a large fleet's state takes gigabytes.
async fn find_differences(
    settings: &Settings,
    manifest: &Manifest,
) -> Result<Vec<String>, DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    with_database("reading the database", database, async |database| {
        compare_hosts(database, settings, manifest).await
    })
    .await
}

/// Describes the first difference of each host: in its current state or, if that matches, in its history.
async fn compare_hosts(
    database: &Database,
    settings: &Settings,
    manifest: &Manifest,
) -> Result<Vec<String>, StoreError> {
    let mut samples_by_host = history::read(database, manifest).await?;
    let is_taken_over = database.is_taken_over().await?;
    let interval = settings.database.history().interval(is_taken_over);
    let mut mismatches = Vec::new();
    for (host, reported) in manifest {
        let stored = state_from_rows(&database.states_of(host).await?);
        if let Some(mismatch) = difference(*reported, stored.as_ref()) {
            mismatches.push(format!("{host}: {mismatch}"));
            continue;
        }
        let mut samples = samples_by_host.remove(host).unwrap_or_default();
        if let Some(mismatch) =
            history::difference(reported, &mut samples, interval, manifest.len())
        {
            mismatches.push(format!("{host}: {mismatch}"));
        }
    }
    Ok(mismatches)
}
