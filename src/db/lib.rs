//! Stores sample history in Ceilometer's tables and current state in the `ha_*` tables.
//!
//! It may not receive readings, or decide anything about a failover.
//!
//! [`Database`] is the entry point for SQLite, MySQL and MariaDB. Its methods are defined in the
//! module they belong to:
//!
//! | module | purpose |
//! |---|---|
//! | `migrate`, `schema` | migrations and views; the table definitions are in `sql/` |
//! | `store`, `write` | the write path; `docs/development/write-path.md` lists its routes |
//! | `plan` | the write path's decisions, as pure functions |
//! | `queries` | reads of current state and history |
//! | `overdue` | the search for overdue agents, which readers and the write path share |
//! | `maintenance` | retention, host removal, quarantine management |
//! | `accounts` | the accounts on a database server, and their privileges |
//! | `server_logs` | a server's binary log and redo log settings |
//! | `session` | connections and SQL dialects |
#![forbid(unsafe_code)]

pub mod accounts;
pub mod connection;
pub mod database;
pub mod error;
mod json;
mod maintenance;
mod migrate;
pub mod overdue;
mod plan;
pub mod queries;
pub mod schema;
pub mod server_logs;
pub mod session;
mod store;
mod write;

pub use self::database::Database;
pub use self::error::{StoreError, StoreErrorKind};
pub use self::maintenance::hosts::{ForgetOptions, Forgetting, Forgotten, Reset, Resetting};
pub use self::maintenance::retention::{Expired, Reach, Sweep};
pub use self::maintenance::windows as maintenance_windows;
pub use self::plan::history::first_samples::SMALL_FLEET;
pub use self::plan::liveness::listening::is_broker;
pub use self::plan::rows::{HeldBack, RowRefusal};
pub use self::plan::state::identity::IdentityConflict;
pub use self::queries::change_feed::{ChangeFeed, Roster};
pub use self::queries::export::StoredSample;
pub use self::queries::host_keys::{HostKeyUse, users as key_users};
pub use self::queries::resources::Resources;
pub use self::queries::search::Samples;
pub use self::queries::{CHANGES_MAX, Depth, KnownNames};
pub use self::schema::DatabaseInfo;
pub use self::schema::conditions::HEARTBEAT_AGE_MICROS_MAX;
pub use self::write::liveness::heartbeat::{CollectorHeartbeat, Listened, ListeningCollector};
pub use self::write::quiet::QuietRoute;
pub use self::write::report::StoreReport;
