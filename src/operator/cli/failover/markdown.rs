//! Renders an incident as Markdown, for a post-mortem.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::{Entry, ProjectNames};
use ha_decider_core::Incident;
use ha_decider_core::outages::Outage;
use ha_status::i18n::Language::English;
use ha_support::text::sanitize;

use crate::incident_instances::account_for;
use crate::incident_summary::{situation, title};

pub(super) fn render(
    incident: &Incident,
    outages: &[Outage],
    projects: &ProjectNames,
    story: &[&Entry],
) -> String {
    let mut text = format!(
        "# {}\n\n{}.\n",
        literal(&title(English, incident)),
        literal(&situation(English, incident))
    );
    let accounts = account_for(incident, outages);
    if !accounts.is_empty() {
        text += "\n## Instances\n\n| Name | UUID | Project | State | Outcome |\n|-|-|-|-|-|\n";
        for account in accounts {
            let project = account.project().map_or("", |id| projects.label(id));
            let outcome = account.describe_outcome(English);
            text += &row(&[account.name, account.id, project, account.state(), &outcome]);
        }
        text += &format!("\n{}\n", English.text("outage-boot"));
    }
    text += "\n## Timeline\n\n| Time (UTC) | Event |\n|-|-|\n";
    for entry in story {
        text += &row(&[&entry.at.to_second_text(), &entry.message]);
    }
    text
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| literal(cell)).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Escapes whatever could start a link, an image, a tag, a mention, emphasis or another cell.
fn literal(text: &str) -> String {
    let mut escaped = String::new();
    for character in sanitize(text).chars() {
        if "\\`*_[]<>|~&#!$@".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    // GitHub would turn a bare address into a link.
    escaped.replace("://", "\\://").replace("www.", "www\\.")
}
