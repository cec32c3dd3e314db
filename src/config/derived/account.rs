//! Selects the database account with which a program connects.
//!
//! By default, all programs connect with the URL in `[database] connection`. The collector and the decider may each
//! have an account of their own instead, whose URL is in the file that their `database_connection_file` option names.
//! The caller gets that path from `account_file`, reads the file, and passes its contents to `use_account`.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

use crate::input::draft::Draft;
use crate::input::layers::RawValue;
use crate::input::origin::Origin;
use crate::schema::options::{CollectorSettings, DatabaseSettings, DeciderSettings};
use crate::validation::problem::Severity;
use crate::{Scope, SecretText};

/// A database account. One without a file of its own is the same as [`Account::Shared`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account {
    /// `[database] connection`, which every program can read.
    Shared,
    Collector,
    Decider,
}

impl Account {
    /// Returns the account of the program that `scope` stands for.
    pub fn of(scope: Scope) -> Self {
        match scope {
            Scope::Agent | Scope::Wire => Account::Shared,
            Scope::Collector => Account::Collector,
            // Operator commands and the all-in-one process have no account of their own.
            Scope::Operator | Scope::Decider | Scope::Everything => Account::Decider,
        }
    }
}

impl Draft {
    /// Returns the file with this account's URL. A connection from a credential or a variable overrides the file, as
    /// it overrides every option.
    pub fn account_file(&self, account: Account) -> Option<PathBuf> {
        if let Some(Origin::Credential(_) | Origin::Variable(_)) =
            self.origin(&DatabaseSettings::connection)
        {
            return None;
        }
        match account {
            Account::Shared => None,
            Account::Collector => self.path_in_option(&CollectorSettings::database_connection_file),
            Account::Decider => self.path_in_option(&DeciderSettings::database_connection_file),
        }
    }

    /// Replaces `[database] connection` with the contents of an account's file.
    pub fn use_account(&mut self, file: &SecretText) {
        let option = &DatabaseSettings::connection;
        if file.is_public {
            let message = format!(
                "{} is world-readable; restrict it with chmod o-r",
                file.path.display()
            );
            self.report(Severity::Warning, option, message);
        }
        match file.text() {
            Ok(text) => {
                let origin = Origin::SecretFile(file.path.clone());
                self.merged.set(option, vec![RawValue { text, origin }]);
                // The shared account's file would otherwise conflict with this value.
                self.merged
                    .set(&DatabaseSettings::connection_file, Vec::new());
            }
            Err(message) => self.report(Severity::Error, option, message),
        }
    }
}
