//! Keeps the API of earlier releases working.
//!
//! Those releases gave each problem only a broad [`ProblemKind`]. The current code also needs an exact [`ProblemCode`],
//! which the released [`FleetView`] does not hold. The functions here infer the codes, and then call their successors.
//! The re-exports keep the former names of renamed items.
//!
//! Pure: no I/O and no clock.

use ha_support::printer::TableOptions;

pub use self::problem_groups as incidents;
use crate::fleet::details::Details;
use crate::fleet::view::FleetView;
pub use crate::fleet::view::StorageState as Verdict;
use crate::problems::codes::{CodedProblem, ProblemCode};
pub use crate::problems::groups::ProblemGroup as Incident;
use crate::problems::groups::{ProblemGroup, problem_groups_in};
use crate::problems::problem::{Problem, ProblemKind};
use crate::text::i18n::Language;
use crate::text::table::{render_problems_with, render_with_details};

/// Groups the fleet's problems, the most urgent first and, within a kind, the newest first.
pub fn problem_groups(fleet: &FleetView) -> Vec<ProblemGroup> {
    let problems = fleet.coded_problems();
    let groups = problem_groups_in(Language::English, fleet, &problems, &Details::new());
    groups.into_iter().map(|coded| coded.group).collect()
}

/// Renders the problems, followed by the host table. Every line ends in a newline and is at most `options.width`
/// columns wide.
pub fn render_table(view: &FleetView, options: &TableOptions) -> String {
    let open_incidents = &[];
    render_with_details(
        view,
        &view.coded_problems(),
        &Details::new(),
        open_incidents,
        options,
    )
}

/// Renders only the problems, without the host table.
pub fn render_problems(view: &FleetView, options: &TableOptions) -> String {
    let open_incidents = &[];
    render_problems_with(
        view,
        &view.coded_problems(),
        &Details::new(),
        open_incidents,
        options,
    )
}

impl FleetView {
    /// Gives each problem the most exact code that its released fields allow.
    pub fn coded_problems(&self) -> Vec<CodedProblem> {
        self.problems
            .iter()
            .map(|problem| CodedProblem {
                code: infer_code(problem),
                problem: problem.clone(),
            })
            .collect()
    }
}

/// Derives a problem's code from its kind and subject.
fn infer_code(problem: &Problem) -> ProblemCode {
    let subject = problem.subject.as_deref().unwrap_or_default();
    match problem.kind {
        ProblemKind::CollectorSilent => ProblemCode::CollectorSilent,
        ProblemKind::CollectorDeaf => ProblemCode::CollectorDeaf,
        ProblemKind::GatewayDead => ProblemCode::of_dead_gateway(subject),
        ProblemKind::InstanceTwice => ProblemCode::InstanceTwice,
        ProblemKind::StorageLost => ProblemCode::StorageLost,
        ProblemKind::HostDead => ProblemCode::HostDead,
        ProblemKind::HostSilent => ProblemCode::HostSilent,
        ProblemKind::IdentityConflict if subject.is_empty() => ProblemCode::IdentityConflict,
        ProblemKind::IdentityConflict => ProblemCode::NameAmbiguous,
        ProblemKind::StorageUnknown => ProblemCode::StorageUnknown,
        ProblemKind::GatewayLost => {
            let is_contradicted = false;
            ProblemCode::of_lost_gateway(subject, is_contradicted)
        }
        ProblemKind::HypervisorSilent => ProblemCode::HypervisorSilent,
        ProblemKind::InstanceTrouble => ProblemCode::InstanceTrouble,
        ProblemKind::NetworkLost => ProblemCode::NetworkLost,
        ProblemKind::ProbeFailed => ProblemCode::ProbeFailed,
        ProblemKind::PublisherQuiet => ProblemCode::PublisherQuiet,
        ProblemKind::CollectorGone => ProblemCode::CollectorGone,
    }
}
