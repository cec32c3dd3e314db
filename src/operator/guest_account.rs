//! Shows the result of the decider's latest audit for `compute-ha status`, the dashboard and the API.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::GuestAccount;
use ha_model::UtcTime;
use ha_status::i18n::{Language, tr};
use ha_support::text::printable;
use serde::Serialize;

use crate::coverage_update::REPORT_AGE_MAX_SECONDS;

/// What the latest audit of all instances has found. Each instance counts once.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct GuestAccountView<'a> {
    /// When the audit ended, by the database clock (ISO 8601, UTC, no zone suffix).
    audited_at: String,
    running: usize,
    /// The guests that need not run, by excuse, such as `owner` or `shut_down_inside`.
    excused: BTreeMap<&'a str, usize>,
    /// The guests without a usable report, and the stopped ones whose action history has not been read yet.
    unchecked: usize,
    down: usize,
    /// The names of the first 20 of those that are down.
    down_names: &'a [String],
}

impl<'a> GuestAccountView<'a> {
    pub(crate) fn new(account: &'a GuestAccount) -> Self {
        let excused = account.excused.iter();
        GuestAccountView {
            audited_at: account.audited_at.to_string(),
            running: account.running,
            excused: excused
                .map(|(excuse, count)| (excuse.as_str(), *count))
                .collect(),
            unchecked: account.unchecked,
            down: account.down,
            down_names: &account.down_names,
        }
    }
}

/// Whether the audit is too old to say anything about the guests now.
pub(crate) fn is_stale(account: &GuestAccount, now: UtcTime) -> bool {
    now.seconds_since(account.audited_at) > REPORT_AGE_MAX_SECONDS
}

/// Returns one sentence, which leaves out the counts that are zero except those of running and down guests.
pub(crate) fn describe(account: &GuestAccount, now: UtcTime, language: Language) -> String {
    let at = account.audited_at.to_second_text();
    if is_stale(account, now) {
        return tr!(language, "guests-stale", at = at);
    }
    let mut parts = vec![tr!(language, "guests-running", count = account.running)];
    for (excuse, count) in &account.excused {
        let why = language.code("excuse", excuse.as_str(), excuse.as_str());
        parts.push(tr!(language, "guests-excused", count = *count, why = why));
    }
    if account.unchecked > 0 {
        parts.push(tr!(language, "guests-unchecked", count = account.unchecked));
    }
    let mut names: Vec<String> = account
        .down_names
        .iter()
        .map(|name| printable(name).to_string())
        .collect();
    if account.down > names.len() {
        names.push("…".to_owned());
    }
    parts.push(if names.is_empty() {
        language.text("guests-none-down")
    } else {
        let names = language.list(names);
        tr!(language, "guests-down", count = account.down, names = names)
    });
    tr!(
        language,
        "guests-audited",
        at = at,
        parts = language.list(parts)
    )
}
