//! Runs scenario files against the decider's real rules. `scripts/run-scenario` builds and starts it.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use ha_decider_sim::scenario::{Outcome, Scenario};

/// Runs each scenario in a simulated cloud, and prints `pass NAME` or `fail NAME` with the reasons. Exits with 1 if one
/// fails
#[derive(Parser)]
#[command(bin_name = "scripts/run-scenario")]
struct Arguments {
    /// Also print each run's journal
    #[arg(long)]
    journal: bool,

    /// Scenario files, as tests/fixtures/scenarios/README.md describes. A section `log:` is ignored
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

fn main() -> ExitCode {
    // A run reports its own panic as a reason.
    std::panic::set_hook(Box::new(|_| {}));
    match run(&Arguments::parse(), &mut io::stdout().lock()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// Returns whether all scenarios pass.
fn run(arguments: &Arguments, out: &mut impl Write) -> io::Result<bool> {
    let mut have_all_passed = true;
    for path in &arguments.files {
        let outcome = match Scenario::load(path) {
            Ok(scenario) => scenario.run(),
            Err(error) => Outcome {
                problems: vec![error.to_string()],
                log: String::new(),
            },
        };
        let has_passed = outcome.problems.is_empty();
        have_all_passed &= has_passed;
        let name = path.file_stem().unwrap_or(path.as_os_str()).display();
        writeln!(out, "{} {name}", if has_passed { "pass" } else { "fail" })?;
        for problem in &outcome.problems {
            writeln!(out, "  {problem}")?;
        }
        if arguments.journal {
            write!(out, "{}", outcome.log)?;
        }
    }
    Ok(have_all_passed)
}
