//! `compute-ha outages`: lists the periods in which guests were down.

use std::io::{self, IsTerminal};

use ha_app::{ConfigArgs, DaemonError, format, output};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_model::Name;
use ha_status::i18n::Language;
use ha_status::query::Format;
use ha_support::text::counted;

use super::page::{Page, format_utc};
use super::run_with_journal;
use crate::durations;
use crate::outages::{OutageQuery, OutageReport, OutageTotal};

/// The arguments of `compute-ha outages`.
#[derive(Debug, clap::Args)]
pub struct OutagesArgs {
    #[command(flatten)]
    query: OutageQuery,

    /// Output format; CSV has no totals
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Runs `compute-ha outages`.
pub fn outages(config: &ConfigArgs, args: &OutagesArgs) -> Result<(), DaemonError> {
    let read = async |_: &Settings, journal: &Journal| Ok(args.query.read(journal).await?);
    run_with_journal(config, "listing outages", read, |_, report| {
        let shown_as = match args.format {
            Format::Csv => {
                return output::write(&report.render(Format::Csv, io::stdout().is_terminal()));
            }
            Format::Json => format::Format::Json,
            Format::Table => format::Format::Table,
        };
        format::print_result(shown_as, &report, |options| render(&report, options.width))
    })
}

fn render(report: &OutageReport, width: usize) -> String {
    let period = format!(
        "{} and {}",
        format_utc(report.since),
        format_utc(report.until)
    );
    let mut page = Page::new(width);
    if report.outages.is_empty() {
        page.line(&format!("No such outage was recorded between {period}."));
        return page.finish();
    }
    page.line(&format!("Between {period}: {}", describe(&report.total)));
    for (project, total) in &report.projects {
        let project = if project.is_empty() {
            "unknown"
        } else {
            report.project_names.label(project)
        };
        page.field(
            "  Project",
            &format!("{}: {}", Name(project), describe(total)),
        );
    }
    for outage in report
        .outages
        .iter()
        .filter(|outage| outage.ended_at.is_none())
    {
        page.field(
            "  Down",
            &format!("{}: {}", Name(&outage.name), outage.remaining),
        );
    }
    page.line(&Language::English.text("outage-boot"));
    format!("{}\n{}", report.render(Format::Table, true), page.finish())
}

fn describe(total: &OutageTotal) -> String {
    let outages = counted(total.outages, "outage");
    let instances = counted(total.instances, "instance");
    let time = durations::exact(total.seconds);
    format!("{outages} of {instances}, {time} in all")
}
