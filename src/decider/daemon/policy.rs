//! Derives the decider's policy from the `[decider]` options.
//!
//! Pure: no I/O and no clock.

use ha_config::{ClusterMode, DeciderMode, DeciderSettings, DrainMode};
use ha_decider_core::{Mode, Policy};

pub(super) fn policy(settings: &DeciderSettings) -> Policy {
    let cluster_entry =
        |setting: &ClusterMode| (setting.cluster.clone(), convert_mode(setting.mode));
    Policy {
        mode: convert_mode(settings.mode),
        cluster_modes: settings.cluster_modes.iter().map(cluster_entry).collect(),
        grace: settings.grace_period,
        domain_grace: settings.domain_grace_period,
        startup: settings.startup_period,
        nova_report_interval: settings.nova_report_interval,
        hung_after: settings.hung_after,
        fence_hung_hosts: settings.fence_hung_hosts,
        cancel_after: settings.cancel_after,
        mass_failure_hosts: settings.mass_failure_hosts.into(),
        mass_failure_percent: settings.mass_failure_percent.into(),
        power_offs_per_hour: settings.power_offs_per_hour.into(),
        trusted_projects: settings.trusted_projects.iter().cloned().collect(),
        benefit_wait: settings.benefit_wait,
        kdump_max: settings.kdump_max,
        nfs_lease: settings.nfs_lease,
        opt_in: settings.opt_in,
        included_projects: settings.included_projects.iter().cloned().collect(),
        excluded_projects: settings.excluded_projects.iter().cloned().collect(),
        evacuate_local_disks: settings.evacuate_local_disks,
        parallel_evacuations: settings.parallel_evacuations.into(),
        priority_wait: settings.priority_wait,
        return_fenced_after: settings.return_fenced_after,
        recovery_probation: settings.recovery_probation,
        crash_restarts_per_hour: settings.crash_restarts_per_hour.into(),
        drain_mode: match settings.drain_mode {
            DrainMode::Off => None,
            DrainMode::Observe => Some(Mode::Observe),
            DrainMode::Approve => Some(Mode::Approve),
            DrainMode::Auto => Some(Mode::Auto),
        },
        drain_after: settings.drain_after,
        fence_timeout: settings.fence_timeout,
        api_timeout: settings.api_timeout,
    }
}

fn convert_mode(mode: DeciderMode) -> Mode {
    match mode {
        DeciderMode::Observe => Mode::Observe,
        DeciderMode::Approve => Mode::Approve,
        DeciderMode::Auto => Mode::Auto,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_defaults_are_the_default_policy() {
        assert_eq!(policy(&DeciderSettings::default()), Policy::default());
    }
}
