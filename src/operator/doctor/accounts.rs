//! Checks that neither the dashboard's nor the collector's database account can command the decider.

use ha_app::files;
use ha_config::{Account, Connection};
use ha_db::accounts::writable_journal;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
use ha_support::log::Chain;

use super::Controller;

/// Runs the account check, unless the decider neither may act nor has a credential.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    if controller.has_decider() {
        findings.add(check_separation(controller));
    }
}

/// Reports the first of the two accounts that can write the journal, or that could not be checked.
fn check_separation(controller: &Controller) -> Finding {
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
                return Code::accounts_shared.found(found);
            }
            Err(why) => return Code::accounts_unchecked.found(why),
        }
    }
    Code::accounts_ok
        .found("neither the dashboard nor the collector can write the decider's journal")
}

fn may_write_journal(controller: &Controller, account: Account) -> Result<bool, String> {
    let url = files::connection_of(&controller.args, account)
        .map_err(|error| Chain(&error).to_string())?;
    let Ok(Connection::Mysql(login)) = Connection::parse(url.expose()) else {
        // Only MySQL has accounts. A process that can write an SQLite file can write all its tables.
        return Ok(true);
    };
    let tables = controller
        .runtime
        .block_on(writable_journal(&login))
        .map_err(|error| Chain(&error).to_string())?;
    Ok(!tables.is_empty())
}
