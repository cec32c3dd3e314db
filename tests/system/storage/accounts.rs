//! Tests `compute-ha setup-database`, and what each of its accounts may do.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::loopback::Loopback;
use crate::support::mariadb::Server;
use crate::support::{program, run_unchecked, wait_until, write_private};

/// A password that needs quoting in SQL, and its form in a URL.
const PASSWORD: (&str, &str) = ("s3cret'\\$;", "s3cret%27%5C%24%3B");
const ACCOUNTS: (&str, &str) = ("host", "database accounts");

struct Installation {
    server: Server,
    site: Loopback,
}

impl Installation {
    fn new() -> Self {
        let installation = Installation {
            server: Server::start(),
            site: Loopback::new(),
        };
        let admin = "CREATE USER boss IDENTIFIED BY 'admin-s3cret'; GRANT ALL ON *.* TO boss WITH GRANT OPTION";
        installation.server.sql(admin);
        write_private(&installation.site.path("admin"), "admin-s3cret\r\n");
        for user in ["collector", "decider"] {
            write_private(&installation.site.path(user), installation.url(user));
        }
        installation
    }

    fn url(&self, user: &str) -> String {
        let socket = self.server.socket();
        format!(
            "mysql://{user}:{}@localhost/fresh?unix_socket={}",
            PASSWORD.1,
            socket.display()
        )
    }

    fn options(&self) -> String {
        format!(
            "[database]\nconnection = {}\n[collector]\ndatabase_connection_file = collector\n\
             [decider]\ndatabase_connection_file = decider\n",
            self.url("reader")
        )
    }

    fn config(&self) -> PathBuf {
        self.site.collector_config(&self.options())
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(program("compute-ha"));
        command
            .args(line.split_whitespace())
            .arg("--config-file")
            .arg(self.config());
        command.current_dir(self.site.path(""));
        command
    }

    #[track_caller]
    fn expect(&self, line: &str, expected: Result<&str, &str>) {
        let output = run_unchecked(&mut self.command(line));
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let (Ok(text) | Err(text)) = expected;
        assert!(
            output.status.success() == expected.is_ok() && printed.contains(text),
            "{line}: {printed}"
        );
        assert!(!printed.contains("s3cret"), "{printed}");
    }

    #[track_caller]
    fn set_up(&self, more: &str, expected: Result<&str, &str>) {
        self.expect(
            &format!("setup-database --admin-user boss --admin-password-file admin {more}"),
            expected,
        );
    }

    fn may(&self, user: &str, statement: &str) -> bool {
        let mut client = self.server.client();
        client
            .args(["--user", user, "fresh", "-e", statement])
            .env("MYSQL_PWD", PASSWORD.0);
        let output = run_unchecked(&mut client);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() || error.contains("ERROR 1142"),
            "{user}: {error}"
        );
        output.status.success()
    }

    fn doctor(&self) -> DiagnosticReport {
        DiagnosticReport::by(self.command("doctor").env("OS_DECIDER__MODE", "approve"))
    }
}

#[test]
fn only_the_decider_account_writes_the_journal_on_mariadb() {
    let it = Installation::new();
    it.set_up("", Ok("create the database fresh"));
    it.set_up("--format json", Ok("\"changes\": []"));

    for table in [
        "ha_command",
        "ha_incident",
        "ha_journal",
        "ha_lease",
        "ha_state_stored",
    ] {
        let column = if table == "ha_state_stored" {
            "observer"
        } else {
            "id"
        };
        for statement in [
            format!("INSERT INTO {table} SELECT * FROM {table} WHERE FALSE"),
            format!("UPDATE {table} SET {column} = {column} WHERE FALSE"),
            format!("DELETE FROM {table} WHERE FALSE"),
        ] {
            let allowed = ["reader", "collector", "decider"].map(|user| it.may(user, &statement));
            assert_eq!(
                allowed,
                [false, table == "ha_state_stored", true],
                "{statement}"
            );
        }
    }
    assert!(!it.may("collector", "DROP TABLE ha_command"));

    // Each program finds its own account, which is enough for its work.
    let _daemons = (it.site.collector_with(&it.options()), it.site.agent());
    wait_until("the host to be stored", || {
        let hosts = it
            .server
            .sql("SELECT DISTINCT observer FROM fresh.ha_state");
        hosts
            .contains(&"node-1".to_owned())
            .then_some(())
            .ok_or(hosts.join(" "))
    });
    it.expect("maintenance node-1 --until 1h --reason test", Ok("node-1"));
    it.doctor()
        .expect(ACCOUNTS, "pass", "neither the dashboard", "");

    it.server.sql(
        "GRANT INSERT ON fresh.ha_command TO collector; ALTER USER decider IDENTIFIED BY 'other'",
    );
    it.doctor().expect(
        ACCOUNTS,
        "warn",
        "the collector can write",
        "setup-database",
    );
    it.set_up("", Ok("set the privileges of collector"));
    it.doctor().expect(ACCOUNTS, "pass", "", "");
    assert!(it.may("decider", "DELETE FROM ha_command"));

    // A user who cannot read the decider's file only reads.
    fs::remove_file(it.site.path("decider")).unwrap();
    it.expect("status", Ok("node-1"));
    it.expect("maintenance node-1 --end", Err("denied"));
    it.expect("decide --check-config", Err("failed to read"));
}

#[test]
fn a_collector_waits_until_setup_database_has_migrated_the_tables_on_mariadb() {
    let installation = Installation::new();
    installation.set_up("", Ok("create the database fresh"));
    for table in ["ha_state", "ha_observer", "ha_path"] {
        installation.server.sql(&format!(
            "DROP VIEW fresh.{table}; RENAME TABLE fresh.{table}_stored TO fresh.{table}; \
             REVOKE ALL ON fresh.{table}_stored FROM collector"
        ));
    }
    installation.server.sql(
        "DELETE FROM fresh.ha_schema WHERE version > 1; DELETE FROM fresh.ha_migration WHERE version > 5",
    );
    let collector = installation.site.collector_with(&installation.options());
    let _agent = installation.site.agent();
    collector.wait_for_log("run compute-ha setup-database");

    installation.set_up("", Ok("create or migrate the tables"));
    installation.set_up("--format json", Ok("\"changes\": []"));
    wait_until("the host to be stored", || {
        let hosts = installation
            .server
            .sql("SELECT observer FROM fresh.ha_observer");
        (hosts == ["node-1"])
            .then_some(())
            .ok_or_else(|| collector.log())
    });
}

#[test]
fn wrong_input_creates_no_database_or_account_on_mariadb() {
    let it = Installation::new();
    it.server
        .sql("CREATE USER nova IDENTIFIED BY 'x'; GRANT SELECT ON nova.* TO nova");
    it.expect("setup-database --admin-user boss", Err("Access denied"));
    it.set_up("--dry-run", Ok("would create the user collector"));
    for (url, cause) in [
        (it.url("collector"), "appears twice"),
        (it.url("boss"), "appears twice"),
        (it.url("nova"), "already has SELECT on nova"),
        (it.url("a%27b"), "is not a name"),
        (
            it.url("decider").replace("/fresh", "/other"),
            "another server or database",
        ),
        (it.url("decider").replace(PASSWORD.1, ""), "has no password"),
        ("sqlite:////tmp/x".to_owned(), "only MariaDB and MySQL"),
    ] {
        write_private(&it.site.path("decider"), url);
        it.set_up("", Err(cause));
    }
    let created = "SHOW DATABASES LIKE 'fresh'; SELECT user FROM mysql.user WHERE user IN ('reader', 'collector')";
    assert_eq!(it.server.sql(created), [""; 0]);
}
