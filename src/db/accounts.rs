//! Creates the database and its three accounts on a MariaDB or MySQL server, and reads what an account may write.
//!
//! The three accounts are a shared one that only reads, the collectors' and the decider's. In this module, the
//! decider's *journal* means all of its tables, including the queue of operators' commands.
//!
//! The decider trusts its journal and the commands in it, so no other account may write those tables.

use std::collections::BTreeSet;

use ha_config::{Account, MysqlConnection};
use ha_model::Secret;
use sqlx::AssertSqlSafe;

use super::error::StoreError;
use super::schema;
use super::session::{Access, DbSession, DbTarget, values};

/// The tables that only the decider and the operator's commands write.
const JOURNAL_TABLES: [&str; 9] = [
    "ha_assessment",
    "ha_command",
    "ha_decider",
    "ha_decider_data",
    "ha_decider_record",
    "ha_incident",
    "ha_journal",
    "ha_lease",
    "ha_outage",
];

const WRITE_PRIVILEGES: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

/// Maximum length of a user name on MySQL. It is also applied to the database's name.
const NAME_CHARS_MAX: usize = 32;

const READ_OPERATION: &str = "failed to read the privileges";

/// Why the accounts could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A table's name and a privilege on it, such as `("ha_seen", "INSERT")`. The name [`ALL_TABLES`] stands for the whole
/// database.
type Grant = (String, String);

/// The table of a [`Grant`] on the whole database.
const ALL_TABLES: &str = "";

/// Creates the database if it is missing, migrates its tables, and gives each account its password and exactly the
/// privileges that it needs. `admin` is the login that makes these changes.
///
/// Returns one line for each change. A dry run changes nothing, and its list may be incomplete, because some changes
/// depend on tables that do not exist yet.
pub async fn set_up(
    admin: &MysqlConnection,
    accounts: &[(Account, MysqlConnection)],
    is_dry_run: bool,
) -> Result<Vec<String>, AccountError> {
    check_urls(admin, accounts)?;
    let mut server = information_schema_target(admin)
        .connect(Access::Migrate)
        .await?;
    for (_, account) in accounts {
        refuse_if_used_elsewhere(&mut server, account).await?;
    }
    let mut changes = set_up_schema(&mut server, admin, is_dry_run).await?;
    changes.extend(set_up_accounts(&mut server, accounts, is_dry_run).await?);
    server.close().await;
    Ok(changes)
}

/// Creates the database if it is missing, and migrates its tables. Returns one line for each change.
async fn set_up_schema(
    server: &mut DbSession,
    admin: &MysqlConnection,
    is_dry_run: bool,
) -> Result<Vec<String>, AccountError> {
    let database = admin.database.as_str();
    let target = DbTarget::mysql(admin.clone());
    let mut changes = Vec::new();
    let text = "SELECT count(*) FROM information_schema.schemata WHERE schema_name = ?";
    let schema_count: i64 = server
        .fetch_one(READ_OPERATION, text, values![database])
        .await?;
    let exists = schema_count > 0;
    if !exists {
        changes.push(format!("create the database {database}"));
        if !is_dry_run {
            let text = format!("CREATE DATABASE `{database}` CHARACTER SET utf8");
            server
                .run_all("failed to create the database", &text)
                .await?;
        }
    }
    if exists && is_schema_current(&target).await? {
        return Ok(changes);
    }
    changes.push("create or migrate the tables".to_owned());
    if is_dry_run {
        return Ok(changes);
    }
    schema::dbsync(&target).await?;
    Ok(changes)
}

/// Creates the accounts, and gives them their privileges on the existing tables. Returns one line for each change.
async fn set_up_accounts(
    server: &mut DbSession,
    accounts: &[(Account, MysqlConnection)],
    is_dry_run: bool,
) -> Result<Vec<String>, AccountError> {
    let mut changes = Vec::new();
    for (role, account) in accounts {
        let text = "SELECT CAST(table_name AS CHAR) FROM information_schema.tables \
                    WHERE table_schema = ? AND table_type = 'BASE TABLE'";
        let tables: Vec<String> = server
            .fetch_all(READ_OPERATION, text, values![&account.database])
            .await?;
        let wanted = required_grants(*role, &tables);
        for (change, statements) in plan_account_changes(server, account, &wanted).await? {
            if !is_dry_run {
                server
                    .run_all("failed to change an account", statements.expose())
                    .await?;
            }
            changes.push(change);
        }
        if !is_dry_run {
            verify_journal_access(*role, account).await?;
        }
    }
    Ok(changes)
}

/// Lists the decider's tables that this account may add to or change.
pub async fn writable_journal(account: &MysqlConnection) -> Result<Vec<String>, StoreError> {
    let mut session = DbTarget::mysql(account.clone())
        .connect(Access::Read)
        .await?;
    // The column `privileges` lists what the logged-in account may do with each column, including what it may do
    // through a role or a global privilege.
    let text = "SELECT DISTINCT CAST(table_name AS CHAR) FROM information_schema.columns \
                WHERE table_schema = DATABASE() AND (privileges LIKE '%insert%' OR privileges LIKE '%update%')";
    let mut tables: Vec<String> = session.fetch_all(READ_OPERATION, text, vec![]).await?;
    session.close().await;
    tables.retain(|table| is_journal(table));
    Ok(tables)
}

fn is_journal(table: &str) -> bool {
    JOURNAL_TABLES.contains(&table)
}

/// The privileges that an account needs. Every account may read all tables.
fn required_grants(role: Account, tables: &[String]) -> BTreeSet<Grant> {
    let writable_tables = match role {
        Account::Shared => Vec::new(),
        Account::Collector => tables
            .iter()
            .map(String::as_str)
            .filter(|table| !is_journal(table))
            .collect(),
        Account::Decider => vec![ALL_TABLES],
    };
    let mut grants = BTreeSet::from([(ALL_TABLES.to_owned(), "SELECT".to_owned())]);
    for table in writable_tables {
        for privilege in WRITE_PRIVILEGES {
            grants.insert((table.to_owned(), privilege.to_owned()));
        }
    }
    grants
}

/// Whether a name can be put into a statement without escaping.
fn is_plain_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    (1..=NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

/// Checks that each account has a valid name of its own and a password, and uses the administrator's server and
/// database.
fn check_urls(
    admin: &MysqlConnection,
    accounts: &[(Account, MysqlConnection)],
) -> Result<(), AccountError> {
    let refused = |why: String| Err(AccountError::Refused(why));
    let mut users = BTreeSet::from([&admin.user]);
    for (_, account) in accounts {
        let user = &account.user;
        for name in [user, &account.database] {
            if !is_plain_name(name) {
                return refused(format!(
                    "{name:?} is not a name of up to {NAME_CHARS_MAX} letters, digits, _ and -"
                ));
            }
        }
        if !users.insert(user) {
            return refused(format!(
                "the user {user} appears twice; the administrator, [database] connection, and the \
                 database_connection_file of [collector] and of [decider] need one each"
            ));
        }
        let password = account.password.as_ref().map_or("", Secret::expose);
        if password.is_empty() {
            return refused(format!("the URL of {user} has no password"));
        }
        if account.database != admin.database || account.endpoints != admin.endpoints {
            return refused(format!(
                "the URL of {user} names another server or database than [database] connection"
            ));
        }
    }
    Ok(())
}

/// The same server and login, but with `information_schema` as the database. Every account can connect to that, even
/// before our database exists or the account has privileges on it.
fn information_schema_target(login: &MysqlConnection) -> DbTarget {
    DbTarget::mysql(MysqlConnection {
        database: "information_schema".to_owned(),
        ..login.clone()
    })
}

/// Whether the database has the schema of this build, with all migrations.
async fn is_schema_current(target: &DbTarget) -> Result<bool, StoreError> {
    let mut session = target.connect(Access::Read).await?;
    let result = match schema::check(&mut session, target).await {
        Ok(()) => schema::is_migrated(&mut session).await,
        Err(StoreError::NoSchema(_) | StoreError::OlderSchema { .. }) => Ok(false),
        Err(error) => Err(error),
    };
    session.close().await;
    result
}

/// The account's name as `GRANT` expects it, for any client host: `'user'@'%'`.
fn grantee(account: &MysqlConnection) -> String {
    format!("'{}'@'%'", account.user)
}

/// Lists an account's privileges as database, table and privilege. The database of a global one is `*`.
async fn read_privileges(
    server: &mut DbSession,
    account: &MysqlConnection,
) -> Result<Vec<(String, String, String)>, StoreError> {
    // The server has one view each for global, database and table privileges. `USAGE` means "no privileges".
    let select = |database: &str, table: &str, view: &str| {
        format!(
            "SELECT CAST({database} AS CHAR), CAST({table} AS CHAR), CAST(privilege_type AS CHAR) \
             FROM information_schema.{view} WHERE grantee = ? AND privilege_type <> 'USAGE'"
        )
    };
    let text = [
        select("'*'", "''", "user_privileges"),
        select("table_schema", "''", "schema_privileges"),
        select("table_schema", "table_name", "table_privileges"),
    ];
    let name = || grantee(account);
    let text = AssertSqlSafe(text.join(" UNION ALL "));
    server
        .fetch_all(READ_OPERATION, text, values![name(), name(), name()])
        .await
}

/// Refuses an account that has global privileges, or privileges on another database. It probably belongs to another
/// service, such as Nova, which would break if its password or privileges were changed here.
async fn refuse_if_used_elsewhere(
    server: &mut DbSession,
    account: &MysqlConnection,
) -> Result<(), AccountError> {
    let held = read_privileges(server, account).await?;
    match held
        .iter()
        .find(|(database, ..)| *database != account.database)
    {
        None => Ok(()),
        Some((database, _, privilege)) => Err(AccountError::Refused(format!(
            "the user {} already has {privilege} on {database}; choose another name",
            account.user
        ))),
    }
}

/// Returns the description and the statements of each change that an account needs to have its password and exactly the
/// `wanted` privileges. The statements are a [`Secret`], because they may contain the password.
async fn plan_account_changes(
    server: &mut DbSession,
    account: &MysqlConnection,
    wanted: &BTreeSet<Grant>,
) -> Result<Vec<(String, Secret)>, StoreError> {
    let user = &account.user;
    let name = grantee(account);
    let mut changes = Vec::new();
    if !can_log_in(account).await {
        changes.push((
            format!("create the user {user}, or set its password"),
            password_statements(account),
        ));
    }
    let held: BTreeSet<Grant> = read_privileges(server, account)
        .await?
        .into_iter()
        .map(|(_, table, privilege)| (table, privilege))
        .collect();
    let scope = |table: &str| match table {
        ALL_TABLES => format!("`{}`.*", account.database),
        table => format!("`{}`.`{}`", account.database, table.replace('`', "``")),
    };
    // Grant before revoking, so that a running program never lacks a privilege that it needs.
    let missing = wanted
        .difference(&held)
        .map(|(table, privilege)| format!("GRANT {privilege} ON {} TO {name}", scope(table)));
    let surplus = held
        .difference(wanted)
        .map(|(table, privilege)| format!("REVOKE {privilege} ON {} FROM {name}", scope(table)));
    let statements: Vec<String> = missing.chain(surplus).collect();
    if !statements.is_empty() {
        changes.push((
            format!("set the privileges of {user}"),
            Secret::new(statements.join("; ")),
        ));
    }
    Ok(changes)
}

/// Whether the user exists and already has its password.
async fn can_log_in(account: &MysqlConnection) -> bool {
    let target = information_schema_target(account);
    let Ok(session) = target.connect(Access::Read).await else {
        return false;
    };
    session.close().await;
    true
}

/// The statements that create the user if it is missing, and set its password.
fn password_statements(account: &MysqlConnection) -> Secret {
    let password = account.password.as_ref().map_or("", Secret::expose);
    // Doubling backslashes and quotes is correct because our sessions never have the SQL mode NO_BACKSLASH_ESCAPES.
    let escaped = password.replace('\\', "\\\\").replace('\'', "''");
    let login = format!("{} IDENTIFIED BY '{escaped}'", grantee(account));
    Secret::new(format!(
        "CREATE USER IF NOT EXISTS {login}; ALTER USER {login}"
    ))
}

/// Checks that the account can write the journal if it is the decider's, and cannot otherwise.
///
/// This logs in as the account instead of trusting the grants. An SQL role may add privileges, and the server prefers
/// an account such as `'user'@'localhost'` to the `'user'@'%'` that was set up here.
async fn verify_journal_access(
    role: Account,
    account: &MysqlConnection,
) -> Result<(), AccountError> {
    let may_write = !writable_journal(account).await?.is_empty();
    let should_write = role == Account::Decider;
    if may_write == should_write {
        Ok(())
    } else {
        Err(AccountError::Refused(format!(
            "{} has other privileges than it was granted; look for a role, or a second account of that name",
            account.user
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_of_the_decider_migrations_is_closed_to_the_collector() {
        let created = [
            include_str!("sql/003_decider.sql"),
            include_str!("sql/009_outages.sql"),
        ]
        .into_iter()
        .flat_map(|sql| sql.split("CREATE TABLE IF NOT EXISTS ").skip(1));
        let mut tables: Vec<String> = created
            .map(|rest| rest.split(' ').next().unwrap().to_owned())
            .collect();
        assert_eq!(tables.len(), JOURNAL_TABLES.len());
        tables.push("ha_state".to_owned());
        let granted: BTreeSet<String> = required_grants(Account::Collector, &tables)
            .into_iter()
            .map(|(table, _)| table)
            .collect();
        let granted: Vec<String> = granted.into_iter().collect();
        assert_eq!(granted, ["", "ha_state"]);
    }
}
