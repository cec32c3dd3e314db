//! Checks each database server for a binary log that may fill its disk, and for commits that a crash can undo.

use futures_util::future::join_all;
use ha_config::{Connection, MysqlConnection};
use ha_db::server_logs::{BinaryLog, examine};
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
use ha_support::log::Chain;
use ha_support::text::age;

use super::Controller;

/// Warning threshold for the projected size. SQL does not show the free space, so this is a size that a controller's
/// disk may not have to spare.
const LARGE_BYTES: f64 = 50e9;

/// Every server is examined, because by default a Galera node logs only the writes of its own clients.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let url = &controller.settings.database.connection;
    // SQLite has no server to examine.
    let Ok(Connection::Mysql(login)) = Connection::parse(url.expose()) else {
        return;
    };
    let examinations = login.endpoints.iter().map(|endpoint| {
        examine(MysqlConnection {
            endpoints: vec![endpoint.clone()],
            ..login.clone()
        })
    });
    let results = controller.runtime.block_on(join_all(examinations));
    let mut unsynced = Vec::new();
    for (endpoint, result) in login.endpoints.iter().zip(results) {
        let server = endpoint.to_string();
        match result {
            Ok(logs) => {
                findings.add(judge_binary_log(&server, logs.binary.as_ref()));
                if !logs.syncs_commits {
                    unsynced.push(server);
                }
            }
            Err(error) => {
                let finding = Code::binary_log_unchecked.found(Chain(&error).to_string());
                findings.add(finding.advising(format!("check the server {server}")));
            }
        }
    }
    if controller.has_decider() && !unsynced.is_empty() {
        let found = format!(
            "commits are not synced to disk on {}; if all servers crash, the decider may forget a request that it sent",
            unsynced.join(", ")
        );
        findings.add(Code::commits_unsynced.found(found));
    }
}

/// Projects the size that a server's binary log will reach, and warns if that is large. `log` is `None` if the server
/// keeps no binary log.
fn judge_binary_log(server: &str, log: Option<&BinaryLog>) -> Finding {
    let Some(log) = log else {
        return Code::binary_log_ok.found(format!("{server} keeps none"));
    };
    let projected_bytes = projected_bytes(log);
    let estimated = if log.is_estimate { "an estimated " } else { "" };
    let kb_per_second = log.bytes_per_second / 1e3;
    let retention = match log.retention_seconds {
        Some(seconds) => format!("for {}", age(seconds)),
        None => "without expiry".to_owned(),
    };
    let size = match projected_bytes {
        Some(bytes) => format!("{:.1} GB", bytes / 1e9),
        None => "unlimited growth".to_owned(),
    };
    let found = format!(
        "{server} logs {estimated}{kb_per_second:.1} kB/s and keeps it {retention}: {size}"
    );
    if projected_bytes.is_none_or(|bytes| bytes >= LARGE_BYTES) {
        Code::binary_log_large.found(found)
    } else {
        Code::binary_log_ok.found(found)
    }
}

/// Returns the size at which the log stops growing, because its entries expire or it reaches its size limit. Returns
/// `None` if it grows without bound.
fn projected_bytes(log: &BinaryLog) -> Option<f64> {
    let bytes_until_expiry = log
        .retention_seconds
        .map(|seconds| seconds * log.bytes_per_second);
    match (bytes_until_expiry, log.bytes_max) {
        (Some(until_expiry), Some(limit)) => Some(until_expiry.min(limit)),
        (Some(bytes), None) | (None, Some(bytes)) => Some(bytes),
        (None, None) => None,
    }
}
