//! Reads how a MariaDB or MySQL server keeps its redo log and its binary log, and measures the latter's growth.
//!
//! Only global variables and status counters are read, which needs no privilege.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_config::MysqlConnection;
use ha_support::clock;

use super::error::StoreError;
use super::session::{Access, DbSession, DbTarget};

/// How long the growth is measured. Collectors write every second.
const SAMPLE_TIME: Duration = Duration::from_secs(3);

/// The binary log that our tables cause per changed row, as measured on MariaDB. MySQL has no counter of logged bytes,
/// and shows the log's size only to accounts with a global privilege.
const BYTES_PER_ROW: f64 = 370.0;

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('innodb_flush_log_at_trx_commit', 'log_bin', \
    'binlog_expire_logs_seconds', 'expire_logs_days', 'binlog_expire_logs_auto_purge', 'binlog_space_limit')";

const COUNTERS: &str = "SHOW GLOBAL STATUS WHERE variable_name IN ('Binlog_bytes_written', 'Innodb_rows_inserted', \
    'Innodb_rows_updated', 'Innodb_rows_deleted')";

/// The logs of one server.
pub struct ServerLogs {
    /// Whether a commit is on disk when it returns.
    pub syncs_commits: bool,
    /// None if the binary log is off.
    pub binary: Option<BinaryLog>,
}

/// A binary log, which all databases of the server share.
pub struct BinaryLog {
    pub bytes_per_second: f64,
    /// Whether the growth is derived from the number of changed rows.
    pub is_estimate: bool,
    /// None if the log never expires.
    pub retention_seconds: Option<f64>,
    /// The total size at which the server deletes the oldest files.
    pub bytes_max: Option<f64>,
}

/// Examines the first server that answers.
pub async fn examine(login: MysqlConnection) -> Result<ServerLogs, StoreError> {
    let mut session = DbTarget::mysql(login).connect(Access::Read).await?;
    let variables = ServerValues::read(&mut session, VARIABLES).await?;
    let mut binary = None;
    if variables.text("log_bin") == Some("ON") {
        binary = Some(measure_binary_log(&mut session, &variables).await?);
    }
    session.close().await;
    // With 0 or 2, InnoDB syncs its redo log about once a second instead of at each commit.
    let flush_mode = variables.text("innodb_flush_log_at_trx_commit");
    Ok(ServerLogs {
        syncs_commits: !matches!(flush_mode, Some("0" | "2")),
        binary,
    })
}

/// Watches the binary log grow for [`SAMPLE_TIME`].
async fn measure_binary_log(
    session: &mut DbSession,
    variables: &ServerValues,
) -> Result<BinaryLog, StoreError> {
    let before = ServerValues::read(session, COUNTERS).await?.bytes_logged();
    let started = clock::now();
    tokio::time::sleep(SAMPLE_TIME).await;
    let after = ServerValues::read(session, COUNTERS).await?.bytes_logged();
    let growth = (after.bytes - before.bytes).max(0.0);
    Ok(BinaryLog {
        bytes_per_second: growth / (clock::now() - started).as_secs_f64(),
        is_estimate: after.is_estimate,
        retention_seconds: variables.retention_seconds(),
        bytes_max: variables.positive_number("binlog_space_limit"),
    })
}

/// How much a server has written to its binary log since it started.
struct BytesLogged {
    bytes: f64,
    is_estimate: bool,
}

/// Variables or counters by name. Each server version has only some of them.
struct ServerValues(BTreeMap<String, String>);

impl ServerValues {
    async fn read(session: &mut DbSession, query: &'static str) -> Result<Self, StoreError> {
        let operation = "failed to read the server's variables";
        let rows: Vec<(String, String)> = session.fetch_all(operation, query, vec![]).await?;
        Ok(ServerValues(rows.into_iter().collect()))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn number(&self, name: &str) -> Option<f64> {
        self.text(name)?.parse().ok()
    }

    fn positive_number(&self, name: &str) -> Option<f64> {
        self.number(name).filter(|number| *number > 0.0)
    }

    /// How long the binary log is kept; None if forever. The setting in seconds overrides the older one in days, and 0
    /// means that a setting is off.
    fn retention_seconds(&self) -> Option<f64> {
        if self.text("binlog_expire_logs_auto_purge") == Some("OFF") {
            return None;
        }
        let from_days = self
            .positive_number("expire_logs_days")
            .map(|days| days * 86_400.0);
        self.positive_number("binlog_expire_logs_seconds")
            .or(from_days)
    }

    /// Uses MariaDB's counter of logged bytes. MySQL has none, so there it estimates them from the changed rows.
    fn bytes_logged(&self) -> BytesLogged {
        if let Some(bytes) = self.number("Binlog_bytes_written") {
            return BytesLogged {
                bytes,
                is_estimate: false,
            };
        }
        let changed_rows: f64 = ["inserted", "updated", "deleted"]
            .iter()
            .filter_map(|change| self.number(&format!("Innodb_rows_{change}")))
            .sum();
        BytesLogged {
            bytes: changed_rows * BYTES_PER_ROW,
            is_estimate: true,
        }
    }
}
