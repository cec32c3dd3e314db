//! `simulate-fleet --verify`: compares the database's current state and history with a manifest.

use std::path::Path;
use std::time::Duration;

use ha_app::{DaemonError, output};
use ha_config::Settings;
use ha_db::{Database, StoreError};

use super::history;
use super::manifest::{self, Manifest, difference, state_from_rows};
use crate::cli::with_database;

/// Number of retries, one second apart, while the database differs from the manifest.
const RETRIES: usize = 2;
/// Maximum number of differences that are printed.
const PRINTED_MAX: usize = 20;

/// Compares the database with the manifest and prints the differences.
pub(super) async fn verify(settings: &Settings, file: &Path) -> Result<(), DaemonError> {
    let manifest = manifest::read(file)?;
    let mut mismatches = find_differences(settings, &manifest).await?;
    // The last readings may still be in transit.
    for _ in 0..RETRIES {
        if mismatches.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        mismatches = find_differences(settings, &manifest).await?;
    }
    for line in mismatches.iter().take(PRINTED_MAX) {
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
    // A database that was taken over from Ceilometer or from release 0.1 has another default history interval.
    let is_taken_over = database.is_taken_over().await?;
    let interval = settings.database.history().interval(is_taken_over);
    let mut mismatches = Vec::new();
    for (host, expected) in manifest {
        let stored = state_from_rows(&database.states_of(host).await?);
        if let Some(mismatch) = difference(*expected, stored.as_ref()) {
            mismatches.push(format!("{host}: {mismatch}"));
            continue;
        }
        let mut samples = samples_by_host.remove(host).unwrap_or_default();
        if let Some(mismatch) =
            history::difference(expected, &mut samples, interval, manifest.len())
        {
            mismatches.push(format!("{host}: {mismatch}"));
        }
    }
    Ok(mismatches)
}
