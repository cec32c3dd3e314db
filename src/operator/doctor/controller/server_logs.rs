//! Checks each database server for a binary log that may fill its disk, and for commits that a crash can undo.

use futures_util::future::join_all;

use super::Controller;
use crate::config::{Connection, MysqlConnection};
use crate::db::server_logs::{BinaryLog, examine};
use crate::operator::doctor::{About, Check, Finding};
use crate::support::log::Chain;
use crate::support::text::age;

/// Warning threshold for the projected size. SQL does not show the free space, so this is a size that a controller's
/// disk may not have to spare.
const LARGE_BYTES: f64 = 50e9;

/// Every server is examined, because by default a Galera node logs only the writes of its own clients.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let url = &controller.settings.database.connection;
    let Ok(Connection::Mysql(login)) = Connection::parse(url.expose()) else {
        return Vec::new();
    };
    let servers = login.endpoints.iter().map(|it| {
        examine(MysqlConnection {
            endpoints: vec![it.clone()],
            ..login.clone()
        })
    });
    let results = controller.runtime.block_on(join_all(servers));
    let about = Check::Database.about("binary log");
    let (mut findings, mut unsynced) = (Vec::new(), Vec::new());
    for (server, result) in login.endpoints.iter().map(ToString::to_string).zip(results) {
        match result {
            Ok(logs) => {
                findings.push(binary_log(about, &server, logs.binary.as_ref()));
                unsynced.extend((!logs.syncs_commits).then_some(server));
            }
            Err(error) => findings.push(about.unseen(
                Chain(&error).to_string(),
                format!("check the server {server}"),
            )),
        }
    }
    if controller.has_decider() && !unsynced.is_empty() {
        let found = format!(
            "commits are not synced to disk on {}; if all servers crash, the decider may forget a request that it sent",
            unsynced.join(", ")
        );
        let advice = "set `[mysqld] innodb_flush_log_at_trx_commit = 1` (kolla-ansible: in /etc/kolla/config/galera.cnf)";
        findings.push(Check::Database.about("durability").warn(found, advice));
    }
    findings
}

fn binary_log(about: About<'_>, server: &str, log: Option<&BinaryLog>) -> Finding {
    let Some(log) = log else {
        return about.pass(format!("{server} keeps none"));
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
    let advice = "unless its disk has room for that, shorten `[mysqld] binlog_expire_logs_seconds` (kolla-ansible: in \
        /etc/kolla/config/galera.cnf), or use a dedicated server; see docs/reference/database.md";
    about.warn_if(bytes.is_none_or(|it| it >= LARGE_BYTES), found, advice)
}
