//! Checks that neither the dashboard's nor the collector's database account can command the decider.

use super::Controller;
use super::failover_check::FailoverCheck;
use crate::app::files;
use crate::config::{Account, Connection};
use crate::db::accounts::writable_journal;
use crate::operator::doctor::Finding;
use crate::support::log::Chain;

pub(super) const SEPARATE: &str = "use MariaDB or MySQL, and give the collector, the decider and the dashboard an \
    account each with `compute-ha setup-database` (docs/reference/database.md)";

/// An installation whose decider has no credential gets no finding.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    if !controller.has_decider() {
        return Vec::new();
    }
    let about = FailoverCheck::Accounts.about();
    for (account, name) in [
        (Account::Shared, "dashboard"),
        (Account::Collector, "collector"),
    ] {
        match may_write_journal(controller, account) {
            Ok(false) => {}
            Ok(true) => {
                let found = format!(
                    "the {name} can write the decider's journal, and so approve or confirm a fence"
                );
                return vec![about.warn(found, SEPARATE)];
            }
            Err(why) => {
                return vec![about.unseen(
                    why,
                    "run doctor as root, and resolve the database findings first",
                )];
            }
        }
    }
    vec![about.pass("neither the dashboard nor the collector can write the decider's journal")]
}

fn may_write_journal(controller: &Controller, account: Account) -> Result<bool, String> {
    let url = files::connection_of(&controller.args, account)
        .map_err(|error| Chain(&error).to_string())?;
    let Ok(Connection::Mysql(login)) = Connection::parse(url.expose()) else {
        return Ok(true);
    };
    let tables = controller.runtime.block_on(writable_journal(&login));
    Ok(!tables
        .map_err(|error| Chain(&error).to_string())?
        .is_empty())
}
