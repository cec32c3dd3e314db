//! Asks systemd whether the host is rebooting or powering off.
//!
//! While the host shuts down, systemd's job queue holds a start job for the final target. Any user may list the jobs
//! over the system bus.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use ha_config::CommandLine;
use ha_support::clock;

use crate::pollsters::exec::{self, CommandEnd, CommandLimits, CommandOrder};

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
    let command = CommandLine {
        program: "systemctl".to_owned(),
        arguments: Vec::new(),
    };
    let list_jobs = || {
        let order = CommandOrder {
            command: &command,
            more: &["list-jobs", "--no-legend", "--full", "*.target"],
            user: None,
            limits: CommandLimits {
                time: deadline.saturating_duration_since(clock::now()),
                output_bytes: 1 << 20,
                memory_bytes: 1 << 30,
            },
        };
        // The flag would kill the command when the agent shuts down. This command runs during the shutdown, so it gets
        // a flag that is never set.
        exec::run(&order, &AtomicBool::new(false))
    };
    let mut report = list_jobs();
    // Retry once if `systemctl` was killed. When stopping the agent, systemd signals the whole control group, which can
    // include this newly started child.
    if matches!(report.end, CommandEnd::Died(_)) {
        report = list_jobs();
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

/// Reads lines of the form `ID UNIT TYPE STATE`.
fn from_jobs(jobs: &str) -> Reason {
    let reason = jobs.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        match (words.next()?, words.next()?) {
            ("reboot.target" | "kexec.target" | "soft-reboot.target", "start") => {
                Some(Reason::Reboot)
            }
            ("poweroff.target" | "halt.target", "start") => Some(Reason::PowerOff),
            _ => None,
        }
    });
    reason.unwrap_or(Reason::Stop)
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
