//! `simulate-fleet --verify`: compares the database's current state and history with a manifest.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::history;
use super::manifest::{Manifest, difference, shown};
use crate::commands::ask;
use crate::config::Settings;
use crate::program::{DaemonError, output};
use crate::storage::Database;

/// How often, a second apart, the database is looked at again that doesn't show everything.
const LOOKS_AGAIN: usize = 2;

/// Says of how many hosts the database shows what they said.
pub(super) async fn verify(settings: &Settings, file: &Path) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("reading {}", file.display()), error);
    let text = fs::read_to_string(file).map_err(failed)?;
    let manifest: Manifest = serde_json::from_str(&text).map_err(|error| failed(error.into()))?;
    let mut wrong = differences(settings, &manifest).await?;
    // What was sent just now may be on its way.
    for _ in 0..LOOKS_AGAIN {
        if wrong.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        wrong = differences(settings, &manifest).await?;
    }
    for line in wrong.iter().take(20) {
        output::say!("{line}")?;
    }
    match wrong.len() {
        0 => output::say!(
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

/// What the database shows otherwise than hosts said it, by name. It is asked host by host: all of a large fleet at once takes
/// gigabytes.
async fn differences(settings: &Settings, manifest: &Manifest) -> Result<Vec<String>, DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    ask("reading the database", database, async |database| {
        let mut wrong = Vec::new();
        let mut samples = history::read(database, manifest).await?;
        let interval = settings
            .database
            .history()
            .interval(database.is_taken_over().await?);
        for (host, told) in manifest {
            let shown = shown(&database.states_of(host).await?);
            let difference = difference(*told, shown.as_ref()).or_else(|| {
                let mut samples = samples.remove(host).unwrap_or_default();
                history::difference(told, &mut samples, interval, manifest.len())
            });
            wrong.extend(difference.map(|difference| format!("{host}: {difference}")));
        }
        Ok(wrong)
    })
    .await
}
