//! `simulate-fleet --verify`: compares the database's current state and history with a manifest.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ha_app::{DaemonError, output};
use ha_config::Settings;
use ha_db::Database;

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
        let mut mismatches = Vec::new();
        let mut samples = history::read(database, manifest).await?;
        let is_taken_over = database.is_taken_over().await?;
        let interval = settings.database.history().interval(is_taken_over);
        for (host, reported) in manifest {
            let stored = state_from_rows(&database.states_of(host).await?);
            let difference = difference(*reported, stored.as_ref()).or_else(|| {
                let mut samples = samples.remove(host).unwrap_or_default();
                history::difference(reported, &mut samples, interval, manifest.len())
            });
            if let Some(difference) = difference {
                mismatches.push(format!("{host}: {difference}"));
            }
        }
        Ok(mismatches)
    })
    .await
}
