//! Lists and applies the migrations of the `ha_*` tables and views.

use super::versions::{Installed, MIGRATION_LOG, run_ddl};
use super::{narrow_rows, quiet_layout, view};
use crate::error::StoreError;
use crate::session::{DbSession, Engine};

/// A schema change, which is never edited once released.
pub(super) struct Migration {
    pub(super) description: &'static str,
    sqlite: &'static str,
    mysql: &'static str,
}

/// The tables of release 0.2.
pub(super) const BASELINE: Migration = Migration {
    description: "the present, what was seen, and the quarantine",
    sqlite: include_str!("../sql/ha_sqlite.sql"),
    mysql: include_str!("../sql/ha_mysql.sql"),
};

/// The migrations since the baseline, numbered from 1. Each must be repeatable. One that the previous release's programs
/// cannot work with also needs a new `SCHEMA_VERSION`. The views are replaced after the last migration, so an entry with empty SQL is enough to install a
/// changed view.
const MIGRATIONS: &[Migration] = &[
    Migration {
        description: "add ha_legacy_host and ha_present.fit_for_fencing",
        sqlite: include_str!("../sql/001_legacy_hosts.sql"),
        mysql: include_str!("../sql/001_legacy_hosts.sql"),
    },
    Migration {
        description: "add listening periods, liveness, aliases, maintenance and the ha_host view",
        sqlite: include_str!("../sql/002_liveness.sql"),
        mysql: include_str!("../sql/002_liveness.sql"),
    },
    Migration {
        description: "add the decider's lease, journal, incidents and command queue",
        sqlite: include_str!("../sql/003_decider.sql"),
        mysql: include_str!("../sql/003_decider.sql"),
    },
    Migration {
        description: "show repeated instance polls in ha_present",
        sqlite: "",
        mysql: "",
    },
    Migration {
        description: "add ha_watermark and ha_steady",
        sqlite: include_str!("../sql/005_watermarks.sql"),
        mysql: include_str!("../sql/005_watermarks.sql"),
    },
    Migration {
        description: "turn ha_state, ha_observer and ha_path into views that include unchanged readings",
        sqlite: include_str!("../sql/006_quiet_layout_sqlite.sql"),
        mysql: include_str!("../sql/006_quiet_layout_mysql.sql"),
    },
    Migration {
        description: "store the exact event of each Nova notification",
        sqlite: include_str!("../sql/007_notification_events.sql"),
        mysql: include_str!("../sql/007_notification_events.sql"),
    },
    Migration {
        description: "drop ha_legacy_host",
        sqlite: include_str!("../sql/008_drop_legacy_hosts.sql"),
        mysql: include_str!("../sql/008_drop_legacy_hosts.sql"),
    },
    Migration {
        description: "add ha_outage",
        sqlite: include_str!("../sql/009_outages.sql"),
        mysql: include_str!("../sql/009_outages.sql"),
    },
    Migration {
        description: "drop ha_round, and add ha_watermark_path",
        sqlite: include_str!("../sql/010_narrow_rows_sqlite.sql"),
        mysql: include_str!("../sql/010_narrow_rows_mysql.sql"),
    },
];

/// The migrations that a database lacks, with their numbers. The list is empty if a newer build has migrated the
/// database, so views are never downgraded.
pub(super) async fn pending(
    session: &mut DbSession,
    installed: &Installed,
) -> Result<Vec<(i64, &'static Migration)>, StoreError> {
    let mut applied: i64 = 0;
    if installed.has_table("ha_migration") {
        let text = "SELECT coalesce(max(version), 0) FROM ha_migration";
        applied = session
            .fetch_one("failed to read ha_migration", text, vec![])
            .await?;
    }
    let numbered = (1..).zip(MIGRATIONS);
    Ok(numbered.filter(|(number, _)| *number > applied).collect())
}

/// Applies the pending migrations and replaces the views. Returns one line per migration.
pub(super) async fn apply_pending(session: &mut DbSession) -> Result<Vec<String>, StoreError> {
    let installed = Installed::read(session).await?;
    let pending = pending(session, &installed).await?;
    if pending.is_empty() {
        return Ok(Vec::new());
    }
    MIGRATION_LOG.create(session).await?;
    let engine = session.engine();
    for (number, migration) in &pending {
        let is_done = match *number {
            quiet_layout::MIGRATION => quiet_layout::is_renamed(&installed),
            narrow_rows::MIGRATION => narrow_rows::is_copied(&installed),
            _ => false,
        };
        if is_done {
            continue;
        }
        let text = engine.choose(migration.sqlite, migration.mysql);
        run_ddl(session, "failed to apply a schema migration", text).await?;
    }
    run_ddl(session, "failed to create the views", &view::views(engine)).await?;
    if !quiet_layout::is_complete(&installed) {
        quiet_layout::finish(session).await?;
    }
    narrow_rows::finish(session).await?;
    let mut done = Vec::new();
    for (number, Migration { description, .. }) in pending {
        MIGRATION_LOG.record(session, number, description).await?;
        done.push(format!("applied migration {number}: {description}"));
    }
    Ok(done)
}

/// Creates the tables of the baseline that are missing.
pub(super) async fn create_baseline(session: &mut DbSession) -> Result<(), StoreError> {
    let text = match session.engine() {
        Engine::Sqlite => BASELINE
            .sqlite
            .replace(" TABLE ", " TABLE IF NOT EXISTS ")
            .replace(" INDEX ", " INDEX IF NOT EXISTS "),
        Engine::Mysql => mysql_baseline(session).await?,
    };
    run_ddl(session, "failed to create the ha_* tables", &text).await
}

/// The baseline uses `CREATE TABLE … SELECT` to give `ha_host_key.observer` the collation of
/// `resource.resource_id`. Percona XtraDB Cluster refuses that statement, so an equivalent one is
/// sent instead.
async fn mysql_baseline(session: &mut DbSession) -> Result<String, StoreError> {
    let text = "SELECT collation_name FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = 'resource' AND column_name = 'resource_id'";
    let operation = "failed to read the collation of resource.resource_id";
    let collation: String = session.fetch_one(operation, text, vec![]).await?;
    let host_key = format!(
        "CREATE TABLE ha_host_key (observer VARCHAR(255) COLLATE {collation} NOT NULL, \
         number BIGINT NOT NULL, first_used_at BIGINT NOT NULL, last_used_at BIGINT NOT NULL, \
         PRIMARY KEY (observer, number)) ENGINE=InnoDB;\n"
    );
    let statements = BASELINE.mysql.split_inclusive(";\n");
    let statements = statements.map(|text| {
        if text.starts_with("CREATE TABLE ha_host_key ") {
            host_key.as_str()
        } else {
            text
        }
    });
    Ok(statements.collect())
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    fn checksum(sqlite: &str, mysql: &str) -> String {
        let digest = Sha256::digest([sqlite, mysql].concat());
        base16ct::lower::encode_string(&digest[..8])
    }

    #[test]
    fn migrations_are_frozen() {
        macro_rules! files {
            ($name:literal) => {
                checksum(
                    include_str!(concat!("../sql/", $name, "_sqlite.sql")),
                    include_str!(concat!("../sql/", $name, "_mysql.sql")),
                )
            };
        }
        let mut found = vec![
            files!("ceilometer"),
            files!("3bc7489/ha_2"),
            files!("3bc7489/ha_3"),
        ];
        let migrations = [&BASELINE].into_iter().chain(MIGRATIONS);
        found.extend(migrations.map(|migration| checksum(migration.sqlite, migration.mysql)));
        let frozen = [
            "8a42d83d94cae37f",
            "da2c2a6dea11b0e6",
            "c77b84727ef82426",
            "25606f3367ce03b7",
            "bbcdadd8e8d23fa2",
            "8912ab0d38064957",
            "9db7cfc34827bfea",
            "e3b0c44298fc1c14",
            "78e6e30414992731",
            "08b8643d3b2f7411",
            "240d32470e80bd93",
            "319754ad1cacf79d",
            "16e2e62266b9405b",
            "ce8dcd85663cdea7",
        ];
        assert_eq!(found, frozen, "append a migration; never edit one");
    }

    #[test]
    fn changed_views_need_a_migration() {
        // The checksum of the views after each migration. Append an entry for a changed view. Replace the last entry
        // only if no query result can change, for example when an alias is renamed.
        let delivered = [
            "55818de33f3b1b4a",
            "da48c7d2a9cae5bb",
            "da48c7d2a9cae5bb",
            "6645a44ae0848dec",
            "71163a09012030cb",
            "8d4e620ccd154c9d",
            "8d4e620ccd154c9d",
            "b70c8e43a09cb50d",
            "b70c8e43a09cb50d",
            "37417941f0735a44",
        ];
        assert_eq!(delivered.len(), MIGRATIONS.len());
        let current = checksum(&view::views(Engine::Sqlite), &view::views(Engine::Mysql));
        assert_eq!(
            delivered.last(),
            Some(&current.as_str()),
            "existing databases get a changed view only with a new entry in MIGRATIONS"
        );
    }
}
