//! Asks systemd whether the host is rebooting or powering off.
//!
//! While the host shuts down, systemd's job queue holds a start job for the final target. Any user may list the jobs
//! over the system bus.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use ha_config::CommandLine;
use ha_support::clock;

use crate::pollsters::exec::{self, CommandEnd, CommandLimits, CommandOrder, CommandReport};

/// Why the agent stops. The discriminant is the volume of `compute.shutdown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Stop = 1,
    Reboot = 2,
    PowerOff = 3,
}

impl Reason {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Reason::Stop => "stop",
            Reason::Reboot => "reboot",
            Reason::PowerOff => "poweroff",
        }
    }
}

/// The reason according to systemd; `Stop` if there is no systemd or no response by the deadline.
pub(super) fn from_systemd(deadline: Instant) -> Reason {
    // The same check as in sd_booted(3).
    if !Path::new("/run/systemd/system").is_dir() {
        return Reason::Stop;
    }
    let mut report = list_target_jobs(deadline);
    // Retry once if `systemctl` was killed. When stopping the agent, systemd signals the whole control group, which can
    // include this newly started child.
    if matches!(report.end, CommandEnd::Died(_)) {
        report = list_target_jobs(deadline);
    }
    if report.end != CommandEnd::Exited(0) {
        tracing::warn!(
            end = ?report.end,
            error = report.errors,
            "systemctl list-jobs failed; announcing an agent stop even if the host is shutting down"
        );
    }
    from_jobs(&String::from_utf8_lossy(&report.output))
}

/// Runs `systemctl list-jobs` for all target units.
fn list_target_jobs(deadline: Instant) -> CommandReport {
    let command = CommandLine {
        program: "systemctl".to_owned(),
        arguments: Vec::new(),
    };
    let order = CommandOrder {
        command: &command,
        more: &["list-jobs", "--no-legend", "--full", "*.target"],
        user: None,
        limits: CommandLimits {
            time: deadline.saturating_duration_since(clock::now()),
            output_bytes: 1024 * 1024,
            memory_bytes: 1024 * 1024 * 1024,
        },
    };
    // Other commands are cancelled when the agent shuts down, but this one runs during the shutdown.
    let never_cancelled = AtomicBool::new(false);
    exec::run(&order, &never_cancelled)
}

/// Finds the reason in the output of `systemctl list-jobs`, whose lines have the form `ID UNIT TYPE STATE`.
fn from_jobs(jobs: &str) -> Reason {
    for line in jobs.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        if let [_id, unit, "start", ..] = columns.as_slice() {
            match *unit {
                "reboot.target" | "kexec.target" | "soft-reboot.target" => return Reason::Reboot,
                "poweroff.target" | "halt.target" => return Reason::PowerOff,
                _ => {}
            }
        }
    }
    Reason::Stop
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_reason_is_derived_from_the_systemd_target() {
        for (job, expected) in [
            ("90  reboot.target     start waiting", Reason::Reboot),
            ("90 kexec.target start waiting", Reason::Reboot),
            ("90 soft-reboot.target start waiting", Reason::Reboot),
            ("90 poweroff.target start waiting", Reason::PowerOff),
            ("90 halt.target start waiting", Reason::PowerOff),
            ("90 reboot.target stop waiting", Reason::Stop),
            ("90 rescue.target start waiting", Reason::Stop),
            ("", Reason::Stop),
        ] {
            let jobs = format!("131 multi-user.target stop waiting\n{job}\n");
            assert_eq!(from_jobs(&jobs), expected, "{job}");
        }
    }
}
