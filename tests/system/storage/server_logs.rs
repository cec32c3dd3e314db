//! Tests what `compute-ha doctor` reports about a server's logs, with an account that may only read our tables.

use std::process::Command;
use std::thread;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::loopback::Loopback;
use crate::support::mariadb::{DATABASE, Server, USER, sequence};
use crate::support::program;

const BINARY_LOG: (&str, &str) = ("database", "binary log");

#[test]
fn doctor_projects_the_binary_log_and_checks_durability_on_mariadb() {
    let (server, site) = (
        Server::start_with(&["--log-bin=binlog", "--binlog-format=ROW"]),
        Loopback::new(),
    );
    server.sql(&format!(
        "REVOKE ALL ON {DATABASE}.* FROM {USER}@localhost; GRANT SELECT ON {DATABASE}.* TO {USER}@localhost; \
         CREATE TABLE busy AS SELECT 0 AS n, repeat('x', 180) AS filler FROM {}",
        sequence(1000)
    ));
    let config = site.collector_config(&format!("[database]\nconnection = {}", server.url()));
    let doctor_while_writing = |retention: u32, flush: u8| {
        server.sql(&format!(
            "SET GLOBAL binlog_expire_logs_seconds = {retention}, GLOBAL innodb_flush_log_at_trx_commit = {flush}"
        ));
        let mut command = Command::new(program("compute-ha"));
        command
            .args(["doctor", "--config-file"])
            .arg(&config)
            .env("OS_DECIDER__MODE", "approve");
        let doctor = thread::spawn(move || DiagnosticReport::by(&mut command));
        while !doctor.is_finished() {
            server.sql("UPDATE busy SET n = n + 1");
        }
        doctor.join().unwrap()
    };

    // These are kolla-ansible's settings.
    let report = doctor_while_writing(14 * 86_400, 0);
    report.expect(BINARY_LOG, "warn", "for 14 d", "galera.cnf");
    report.expect(
        ("database", "durability"),
        "warn",
        "not synced",
        "innodb_flush_log_at_trx_commit = 1",
    );

    let report = doctor_while_writing(60, 1);
    report.expect(BINARY_LOG, "pass", "for 60 s", "");
    assert!(!report.json.to_string().contains("durability"));

    doctor_while_writing(0, 1).expect(BINARY_LOG, "warn", "unlimited growth", "");
}
