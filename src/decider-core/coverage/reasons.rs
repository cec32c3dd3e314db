//! Defines why a host or an instance is not protected, and what to do about it.

use serde::{Deserialize, Serialize};

use crate::data::codes::codes;

codes! {
    /// The predicted outcome for an instance if its host died now, from best to worst.
    Protection {
        Protected = "protected",
        /// A precondition of the instance's recovery could not be checked.
        Unverified = "unverified",
        NeedsApproval = "needs_approval",
        Unprotected = "unprotected",
    }

    /// The stable codes of findings, worst first. Findings are sorted in this order.
    Reason {
        // The host would not be fenced.
        NoDecider = "no_decider",
        StopFile = "stop_file",
        Masakari = "masakari",
        MasakariUnread = "masakari_unread",
        NoAgent = "no_agent",
        NoNovaService = "no_nova_service",
        AgentUntrusted = "agent_untrusted",
        Excused = "excused",
        OpenIncident = "open_incident",
        Abandoned = "abandoned",
        NoFenceDevice = "no_fence_device",
        WrongFenceDevice = "wrong_fence_device",
        FenceDeviceFailing = "fence_device_failing",
        IdentityUnverified = "identity_unverified",
        OwnHost = "own_host",
        NoTargetHost = "no_target_host",
        PowerOffLimit = "power_off_limit",

        // The instance would not be evacuated.
        OptedOut = "opted_out",
        LocalDisk = "local_disk",
        UnknownDisk = "unknown_disk",
        InstanceState = "instance_state",
        Vtpm = "vtpm",
        ManilaShare = "manila_share",
        Affinity = "affinity",
        MissingRight = "missing_right",
        NoStorageTarget = "no_storage_target",
        NeedsPowerLevel = "needs_power_level",
        InstanceBlocked = "instance_blocked",
        VolumeStuck = "volume_stuck",
        NoCapacityEstimated = "no_capacity_estimated",

        // The host's boot would give the instance's disks a second writer.
        StartsOnBoot = "starts_on_boot",

        // The recovery would need an approval. With `ConvergedRole`, that is so only after a loss of storage.
        ApproveMode = "approve_mode",
        Paused = "paused",
        SharedSecret = "shared_secret",
        AgentStopped = "agent_stopped",
        TooFewObservers = "too_few_observers",
        NoStorageObserver = "no_storage_observer",
        DisabledInNova = "disabled_in_nova",
        MassFailure = "mass_failure",
        ConvergedRole = "converged_role",
        Flapping = "flapping",
        NothingRunning = "nothing_running",

        // A precondition could not be checked.
        RightUnverified = "right_unverified",
        TargetsUnverified = "targets_unverified",
        GroupsUnverified = "groups_unverified",
        NfsLocks = "nfs_locks",
        AutostartPossible = "autostart_possible",
        MountNotRequired = "mount_not_required",
        VolumesUnverified = "volumes_unverified",

        // A loss of storage would not lead to a failover.
        AgentSilent = "agent_silent",
        NoStorageReading = "no_storage_reading",
        DiskUnprobed = "disk_unprobed",
        NoWitness = "no_witness",

        // Warnings, which do not lower the protection.
        ObserveMode = "observe_mode",
        ObserverSilent = "observer_silent",
        PingOnly = "ping_only",
        UnaffectedGuests = "unaffected_guests",
        FenceLevelUnusable = "fence_level_unusable",
        BmcOnly = "bmc_only",
        DiskOutsideCeph = "disk_outside_ceph",
        CephFenceOnly = "ceph_fence_only",
        NobodyTold = "nobody_told",
        DiskRebuilt = "disk_rebuilt",
        BrokerUnverified = "broker_unverified",
        UefiVariables = "uefi_variables",
        LeftoverDomain = "leftover_domain",
        InstancesPathDiffers = "instances_path_differs",
        CapacityUnknown = "capacity_unknown",
        FlavorsHidden = "flavors_hidden",
        TargetsDiffer = "targets_differ",
        LimitedRights = "limited_rights",
        Ironic = "ironic",
        UnusedSetting = "unused_setting",
        MarksUnread = "marks_unread",
    }
}

/// One protection gap or warning. The text contains no timestamp, so that it changes only when the cause changes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Finding {
    pub reason: Reason,
    /// The best protection possible with this finding. The value `protected` indicates that the finding is only a
    /// warning.
    pub effect: Protection,
    /// A one-sentence description, which may quote names and errors from other systems.
    pub message: String,
    /// The action that the operator should take.
    pub remedy: String,
}

impl Reason {
    /// Makes a finding with this reason and message.
    pub(super) fn because(self, message: impl Into<String>) -> Finding {
        let (effect, remedy) = self.effect_and_remedy();
        Finding {
            reason: self,
            effect,
            message: message.into(),
            remedy: remedy.to_owned(),
        }
    }

    /// Returns the best protection possible with this reason.
    pub fn effect(self) -> Protection {
        self.effect_and_remedy().0
    }

    /// Returns what the operator should do.
    pub fn remedy(self) -> &'static str {
        self.effect_and_remedy().1
    }

    #[rustfmt::skip]
    fn effect_and_remedy(self) -> (Protection, &'static str) {
        use Protection::{NeedsApproval, Protected, Unprotected, Unverified};
        match self {
            Reason::NoDecider => (Unprotected, "start compute-ha-decider on the controllers; if it runs, read its log"),
            Reason::StopFile => (Unprotected, "remove [decider] stop_file, by default /etc/ceilometer/decider/stop"),
            Reason::Masakari => (Unprotected, "nothing while Masakari protects the host; to switch, disable its segment (docs/guide/masakari.md)"),
            Reason::MasakariUnread => (Unprotected, "start Masakari's API and let the decider list its segments and hosts, or delete it from Keystone's catalog"),
            Reason::NoAgent => (Unprotected, "run ceilometer-polling-ha on the host, under the host name that Nova uses"),
            Reason::NoNovaService => (Unprotected, "use the same host name in the agent and in Nova, and check that Nova's cells are up"),
            Reason::AgentUntrusted => (Unprotected, "run compute-ha doctor and fix what it finds"),
            Reason::Excused => (Unprotected, "end the maintenance, or wait for the host to return"),
            Reason::OpenIncident => (Unprotected, "see compute-ha incidents for the next step"),
            Reason::Abandoned => (Unprotected, "repair the host; it is protected again once it is healthy"),
            Reason::NoFenceDevice => (Unprotected, "add the host to the fence devices file and reload the decider"),
            Reason::WrongFenceDevice => (Unprotected, "correct the host's entry in the fence devices file and reload the decider"),
            Reason::FenceDeviceFailing => (Unprotected, "check the device's address and credentials; the decider checks it again within 5 min"),
            Reason::IdentityUnverified => (Unprotected, "check that the device controls this host, then run compute-ha confirm-identity HOST"),
            Reason::OwnHost => (Unprotected, "start a second decider on another host"),
            Reason::NoTargetHost => (Unprotected, "enable or repair another compute host"),

            Reason::OptedOut => (Unprotected, "if that is not intended, set HA_Enabled=true, remove any evacuable=false, and check the project lists"),
            Reason::LocalDisk => (Unprotected, "move it to shared storage, or accept the loss of the disk with [decider] evacuate_local_disks"),
            Reason::UnknownDisk => (Unprotected, "check that the host's agent is current and can see libvirt and the disk's path; if libvirt's container mounts it from another path, set [compute] container_mounts"),
            Reason::InstanceState => (Unprotected, "resume, unrescue, confirm or delete it, so that it is active or stopped"),
            Reason::Vtpm => (Unprotected, "recreate it without hw:tpm_version and hw_tpm_version, or make its application redundant"),
            Reason::ManilaShare => (Unprotected, "detach the share and mount it inside the guest, or make its application redundant"),
            Reason::Affinity => (Unprotected, "use a group with the policy soft-affinity, or delete the group"),
            Reason::MissingRight => (Unprotected, "give the decider a credential as docs/guide/credentials.md describes"),
            Reason::NoStorageTarget => (Unprotected, "enable another host that keeps Nova's disks in the same pool or directory, under the same name"),
            Reason::NeedsPowerLevel => (Unprotected, "if Ceph's monitors were replaced, cold-migrate the instance; otherwise move all its disks to the cluster of its host's Ceph level, or give the host a BMC or switched outlets"),
            Reason::InstanceBlocked => (Unprotected, "wait for the operation to end, or clean up after it"),
            Reason::VolumeStuck => (Unprotected, "wait for the operation to end, or run openstack volume set --state in-use --attached VOLUME"),
            Reason::NoCapacityEstimated => (Unprotected, "add or free capacity, or raise its ha_priority"),
            Reason::StartsOnBoot => (Unprotected, "run virsh autostart --disable UUID on its host, and set ON_BOOT=ignore for libvirt-guests"),

            Reason::ApproveMode => (NeedsApproval, "switch the cluster to auto mode when you trust its record"),
            Reason::Paused => (NeedsApproval, "wait, or run `compute-ha pause --end`"),
            Reason::SharedSecret => (NeedsApproval, "run the playbook, or give the host a key of its own (docs/guide/security.md)"),
            Reason::AgentStopped => (NeedsApproval, "start ceilometer-polling-ha on the host"),
            Reason::TooFewObservers => (NeedsApproval, "run ceilometer-ha-observer on two controllers, and let the host answer their pings; an observer probes at most 5,000 learned addresses, and logs the hosts that it skips"),
            Reason::NoStorageObserver => (NeedsApproval, "connect an observer to the storage network, or set [decider] storage_networks"),
            Reason::DisabledInNova => (NeedsApproval, "clear forced_down, or move the instances away"),
            Reason::MassFailure => (NeedsApproval, "repair any failed host, or wait: a host that stays down counts for 30 min after its fence"),
            Reason::NothingRunning => (NeedsApproval, "nothing, unless stopped instances must move when their host fails"),
            Reason::PowerOffLimit => (Unprotected, "wait, or raise [decider] power_offs_per_hour"),
            Reason::Flapping => (NeedsApproval, "find out why its hosts keep failing; an evacuation counts for 1 h"),

            Reason::RightUnverified => (Unverified, "repair the service that fails; if it is up, it may reject the access rules of an old credential, which `compute-ha setup ADMIN_FILE` replaces; an instance with a port or a volume is not evacuated meanwhile"),
            Reason::TargetsUnverified => (Unverified, "run a current agent on every compute host, and restart it after Nova is configured there"),
            Reason::GroupsUnverified => (Unverified, "merge the current nova-policy.yaml into Nova's policy"),
            Reason::NfsLocks => (Unverified, "mount the export with vers=4.1 or later, or else with nolock (docs/guide/storage.md)"),
            Reason::AutostartPossible => (Unverified, "run the playbook, or follow ceilometer-polling-ha --check on the host"),
            Reason::MountNotRequired => (Unverified, "run the playbook, or add RequiresMountsFor with that directory to nova-compute's unit (docs/guide/storage.md)"),
            Reason::VolumesUnverified => (Unverified, "repair Cinder, or give the decider a credential as docs/guide/credentials.md describes"),

            Reason::AgentSilent => (Unverified, "check the host and restart ceilometer-polling-ha"),
            Reason::NoStorageReading => (Unverified, "set [compute] storage_server_address or storage_paths on the host, and check its agent's log"),
            Reason::DiskUnprobed => (Unverified, "add that storage to [compute] storage_server_address or storage_paths on the host"),
            Reason::NoWitness => (Unverified, "add that storage to [compute] storage_server_address on the other hosts of the cluster"),

            Reason::ObserveMode => (Protected, "set [decider] mode or cluster_modes"),
            Reason::ObserverSilent => (Protected, "repair the observer, or run a third one"),
            Reason::ConvergedRole => (Protected, "repair the other host"),
            Reason::PingOnly => (Protected, "add a ceph://, nfs:// or iscsi:// entry to [compute] storage_server_address, or set storage_paths"),
            Reason::UnaffectedGuests => (Protected, "keep instances without shared disks on hosts of their own"),
            Reason::FenceLevelUnusable => (Protected, "repair or verify that fence level; the others are used meanwhile"),
            Reason::BmcOnly => (Protected, "with Ceph, give the decider a login and add `- ceph: main` as the host's last fence level (playbook: `ceilometer_ha_ceph_fence: true`); otherwise add the host's switched outlets; see docs/guide/fence-devices.md"),
            Reason::DiskOutsideCeph => (Protected, "if Ceph's monitors were replaced, cold-migrate the instance; otherwise move all its disks to the cluster of its host's Ceph level, or add the host's switched outlets as a fence level"),
            Reason::CephFenceOnly => (Protected, "add the host's BMC or switched outlets as a fence level, if it has any"),
            Reason::NobodyTold => (Protected, "set [decider] mail_to or webhook_url_file (docs/guide/notifications.md), or let Prometheus scrape the deciders, load the alert rules and set [decider] prometheus_alerts"),
            Reason::DiskRebuilt => (Protected, "move it to shared storage if its data matters"),
            Reason::BrokerUnverified => (Protected, "run the playbook, or give the decider an account on Nova's broker in [decider] nova_transport_url_file (docs/guide/fence-devices.md)"),
            Reason::UefiVariables => (Protected, "check that it boots from the fallback loader in EFI/BOOT, and needs no Secure Boot key of its own"),
            Reason::LeftoverDomain => (Protected, "run virsh undefine UUID on that host"),
            Reason::InstancesPathDiffers => (Protected, "give nova-compute the same instances_path on every host"),
            Reason::CapacityUnknown => (Protected, "check Placement, and merge placement-policy.yaml into its policy"),
            Reason::FlavorsHidden => (Protected, "grant the policy rule os_compute_api:servers:show:flavor-extra-specs"),
            Reason::TargetsDiffer => (Protected, "nothing; the decider names a host that has the storage, which takes longer if hosts are full"),
            Reason::LimitedRights => (Protected, "give the decider a credential as docs/guide/credentials.md describes"),
            Reason::UnusedSetting => (Protected, "correct or remove the entry; cluster names are case-sensitive, and projects are given by ID"),
            Reason::MarksUnread => (Protected, "check that service, and give the decider a credential as docs/guide/credentials.md describes"),
            Reason::Ironic => (Protected, "if Ironic manages the compute hosts, set its [conductor] force_power_state_during_sync = false"),
        }
    }
}

/// Returns the worst effect among these findings.
pub(super) fn worst(findings: &[Finding]) -> Protection {
    let effects = findings.iter().map(|finding| finding.effect);
    effects.max().unwrap_or(Protection::Protected)
}
