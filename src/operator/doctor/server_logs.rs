//! Checks each database server for a binary log that may fill its disk, and for commits that a crash can undo.

use futures_util::future::join_all;
use ha_config::{Connection, MysqlConnection};
use ha_db::server_logs::{BinaryLog, examine};
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Diagnosis};
use ha_support::log::Chain;
use ha_support::text::age;

use super::Controller;

/// Warning threshold for the projected size. SQL does not show the free space, so this is a size that a controller's
/// disk may not have to spare.
const LARGE_BYTES: f64 = 50e9;

/// Every server is examined, because by default a Galera node logs only the writes of its own clients.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let url = &controller.settings.database.connection;
    let Ok(Connection::Mysql(login)) = Connection::parse(url.expose()) else {
        return;
    };
    let servers = login.endpoints.iter().map(|it| {
        examine(MysqlConnection {
            endpoints: vec![it.clone()],
            ..login.clone()
        })
    });
    let results = controller.runtime.block_on(join_all(servers));
    let mut unsynced = Vec::new();
    for (server, result) in login.endpoints.iter().map(ToString::to_string).zip(results) {
        match result {
            Ok(logs) => {
                findings.add(binary_log(&server, logs.binary.as_ref()));
                unsynced.extend((!logs.syncs_commits).then_some(server));
            }
            Err(error) => {
                let diagnosis = Code::binary_log_unchecked.found(Chain(&error).to_string());
                findings.add(diagnosis.advising(format!("check the server {server}")));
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

fn binary_log(server: &str, log: Option<&BinaryLog>) -> Diagnosis {
    let Some(log) = log else {
        return Code::binary_log_ok.found(format!("{server} keeps none"));
    };
    let expiring = log.retention_seconds.map(|it| it * log.bytes_per_second);
    let bytes = expiring.into_iter().chain(log.bytes_max).reduce(f64::min);
    let found = format!(
        "{server} logs {}{:.1} kB/s and keeps it {}: {}",
        if log.is_estimate { "an estimated " } else { "" },
        log.bytes_per_second / 1e3,
        log.retention_seconds
            .map_or("without expiry".to_owned(), |it| format!("for {}", age(it))),
        bytes.map_or("unlimited growth".to_owned(), |it| format!(
            "{:.1} GB",
            it / 1e9
        )),
    );
    if bytes.is_none_or(|it| it >= LARGE_BYTES) {
        Code::binary_log_large.found(found)
    } else {
        Code::binary_log_ok.found(found)
    }
}
