//! Derives the decider's policy from the `[decider]` options.
//!
//! Pure: no I/O and no clock.

use crate::config::DeciderSettings;
use crate::config::{ClusterMode, DeciderMode};
use crate::failover::core::{Mode, Policy};

impl DeciderSettings {
    /// The settings that decisions depend on.
    #[doc(hidden)]
    pub fn policy(&self) -> Policy {
        let of_cluster = |it: &ClusterMode| (it.cluster.clone(), mode(it.mode));
        Policy {
            mode: mode(self.mode),
            cluster_modes: self.cluster_modes.iter().map(of_cluster).collect(),
            grace: self.grace_period,
            domain_grace: self.domain_grace_period,
            startup: self.startup_period,
            nova_report_interval: self.nova_report_interval,
            hung_after: self.hung_after,
            fence_hung_hosts: self.fence_hung_hosts,
            cancel_after: self.cancel_after,
            mass_failure_hosts: self.mass_failure_hosts.into(),
            mass_failure_percent: self.mass_failure_percent.into(),
            power_offs_per_hour: self.power_offs_per_hour.into(),
            trusted_projects: self.trusted_projects.iter().cloned().collect(),
            return_stranded_after: self.return_stranded_after,
            benefit_wait: self.benefit_wait,
            kdump_max: self.kdump_max,
            nfs_lease: self.nfs_lease,
            opt_in: self.opt_in,
            included_projects: self.included_projects.iter().cloned().collect(),
            excluded_projects: self.excluded_projects.iter().cloned().collect(),
            evacuate_local_disks: self.evacuate_local_disks,
            parallel_evacuations: self.parallel_evacuations.into(),
            auto_recover_after: self.auto_recover_after,
            recovery_probation: self.recovery_probation,
            crash_restarts_per_hour: self.crash_restarts_per_hour.into(),
            fence_timeout: self.fence_timeout,
            api_timeout: self.api_timeout,
        }
    }
}

fn mode(mode: DeciderMode) -> Mode {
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
        assert_eq!(DeciderSettings::default().policy(), Policy::default());
    }
}
