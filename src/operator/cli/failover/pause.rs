//! `compute-ha pause`: holds back all new fences for a while, ends that, or shows it.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider_core::{Order, Pause};
use serde_json::{Value, json};

use super::orders::{execute_order, log_outcome, parse_expiry};
use super::page::Page;
use super::{run_with_journal, validate_time};
use crate::cli::maintenance::reason;

/// The longest pause, in hours, so that a mistyped date cannot leave the cloud unprotected for long.
const PAUSE_HOURS_MAX: u32 = 7 * 24;

/// The arguments of `compute-ha pause`.
#[derive(Debug, clap::Args)]
pub struct PauseArgs {
    /// When the pause ends, within 7 days: a duration such as 2h, or a time such as "2026-03-01 06:00" (UTC unless it
    /// has an offset). Replaces an earlier pause
    #[arg(long, value_name = "TIME", requires = "reason", allow_hyphen_values = true, value_parser = validate_time)]
    until: Option<String>,

    /// Why; shown wherever the pause is
    #[arg(long, requires = "until", value_parser = reason)]
    reason: Option<String>,

    /// End the pause now
    #[arg(long, conflicts_with_all = ["until", "reason"])]
    end: bool,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Runs `compute-ha pause`, and prints the pause that is then in force.
pub fn pause(config: &ConfigArgs, args: &PauseArgs) -> Result<(), DaemonError> {
    let command = async |settings: &Settings, journal: &Journal| {
        let order = match &args.until {
            Some(text) => {
                let until = parse_expiry(text, journal.now().await?, PAUSE_HOURS_MAX)?;
                Some(Order::Pause { until })
            }
            None => args.end.then_some(Order::EndPause),
        };
        if let Some(order) = order {
            let reason = args.reason.as_deref().unwrap_or_default();
            log_outcome(
                settings,
                &execute_order(settings, journal, reason, order).await?,
            );
        }
        Ok(journal.pause().await?)
    };
    run_with_journal(config, "pause", command, |_, pause| {
        let json = json!({"pause": pause.as_ref().map(to_json)});
        format::print_result(args.format, &json, |options| {
            let mut page = Page::new(options.width);
            page.line(
                &pause
                    .as_ref()
                    .map_or("fencing is not paused".to_owned(), Pause::describe),
            );
            page.finish()
        })
    })
}

/// Converts a pause to the JSON that the commands print.
pub(in crate::cli) fn to_json(pause: &Pause) -> Value {
    json!({
        "by": pause.by,
        "reason": pause.reason,
        "at": Value::from(pause.at),
        "until": Value::from(pause.until),
    })
}
