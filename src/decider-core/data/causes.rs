//! Defines the causes that close a gate. The cause determines the gate's remedy, its summary and its effect on a drill.

use super::codes::codes;

codes! {
    /// Why a gate is closed.
    Cause {
        StartupPeriod = "startup_period",
        FailedBeforeAuto = "failed_before_auto",

        NoLease = "no_lease",
        /// A request of the previous leader may still be running.
        Unsettled = "unsettled",
        StaleEvidence = "stale_evidence",
        OwnHost = "own_host",
        NoCredentials = "no_credentials",
        OpenStackUnavailable = "openstack_unavailable",
        /// The catalog has Masakari, and it is unknown whether that manages the host.
        MasakariUnread = "masakari_unread",
        /// Nova's services, the host's instances or the decider's permissions on those instances have not been read
        /// yet.
        AwaitingNova = "awaiting_nova",
        /// Ceph may soon show that the host's guests are gone. An approval opens the gate too.
        AwaitingCeph = "awaiting_ceph",

        NoFenceDevice = "no_fence_device",
        WrongFenceDevice = "wrong_fence_device",
        IdentityUnverified = "identity_unverified",
        NoNovaService = "no_nova_service",

        PowerOffLimit = "power_off_limit",
        MassFailure = "mass_failure",
        RoleDown = "role_down",
        Flapping = "flapping",
        ForcedDown = "forced_down",
        Disabled = "disabled",

        MissingRights = "missing_rights",
        NothingEvacuable = "nothing_evacuable",
        NoTarget = "no_target",
        NothingRunning = "nothing_running",
        NothingAffected = "nothing_affected",
        UnaffectedGuests = "unaffected_guests",

        StopFile = "stop_file",
        Paused = "paused",
        ApproveMode = "approve_mode",
        /// Only pings to the storage failed. This occurs only in assessments that 0.7 has stored.
        PingsFiltered = "pings_filtered",
        AgentStopped = "agent_stopped",
        Hung = "hung",
        TooFewObservers = "too_few_observers",
        NoStorageObserver = "no_storage_observer",
        /// The host looks dead, but its Ceph sessions have outlasted their timeout.
        CephClientAlive = "ceph_client_alive",
        /// Nova has evacuated guests of a running host, but no other host reports them.
        CopyUnseen = "copy_unseen",
        /// The host has only a Ceph level, and may be running.
        NoPowerLevel = "no_power_level",
        SharedSecret = "shared_secret",
    }

    /// The kind of remedy that opens a closed gate.
    Opener {
        /// The gate opens after some time, or when another system recovers.
        Waiting = "waiting",
        /// `compute-ha approve`.
        Approval = "approval",
        /// An operator action other than approval.
        Operator = "operator",
        /// Configuring the missing credentials or fence devices.
        Configuration = "configuration",
    }
}

impl Cause {
    /// Describes the cause without numbers or names, so that the text stays the same from step to step.
    #[rustfmt::skip]
    pub(crate) fn summary(self) -> &'static str {
        match self {
            Cause::StartupPeriod => "the startup period has not ended",
            Cause::FailedBeforeAuto => "the host failed before auto mode was enabled",
            Cause::NoLease => "this decider does not hold the lease",
            Cause::Unsettled => "a request of the previous leader may still be running",
            Cause::StaleEvidence => "the evidence is more than 3 s old",
            Cause::OwnHost => "the decider runs on this host",
            Cause::NoCredentials => "Nova is not configured",
            Cause::OpenStackUnavailable => "OpenStack is unavailable",
            Cause::AwaitingNova => "Nova has not answered yet",
            Cause::AwaitingCeph => "Ceph has not shown yet whether its guests still work",
            Cause::NoFenceDevice => "no fence device is configured",
            Cause::WrongFenceDevice => "its fence devices control another machine",
            Cause::IdentityUnverified => "no fence level is verified",
            Cause::NoNovaService => "no single nova-compute service matches the agent's name",
            Cause::PowerOffLimit => "the limit of power-offs per hour is reached",
            Cause::MassFailure => "too many hosts have failed",
            Cause::RoleDown => "another host with its role is down",
            Cause::Flapping => "the host was fenced twice in 24 h",
            Cause::ForcedDown => "someone else forced its Nova service down",
            Cause::Disabled => "someone else disabled its Nova service",
            Cause::MissingRights => "the decider lacks rights that the instances need",
            Cause::NothingEvacuable => "no instance can be evacuated",
            Cause::NoTarget => "no other host can take its instances",
            Cause::NothingRunning => "only stopped instances can be evacuated",
            Cause::NothingAffected => "no instance needs the lost storage",
            Cause::UnaffectedGuests => "it would stop guests that may still be working",
            Cause::StopFile => "the stop file exists",
            Cause::Paused => "fencing is paused",
            Cause::MasakariUnread => "Masakari has not shown whether it manages the host",
            Cause::ApproveMode => "the cluster is in approve mode",
            Cause::PingsFiltered => "only pings are lost, and the host is still reachable over the storage network",
            Cause::AgentStopped => "its agent was stopped on purpose",
            Cause::Hung => "the host is silent but answers pings: it is hung, or only its management network is down",
            Cause::CopyUnseen => "Nova has evacuated its guests, but no second copy has been seen",
            Cause::NoPowerLevel => "the host is running, and only the Ceph blocklist can fence it",
            Cause::SharedSecret => "its agent has no key of its own, so another node could have forged its failure",
            Cause::CephClientAlive => "the host answers nowhere, but a client there still reaches Ceph",
            Cause::TooFewObservers => "too few observers confirm the failure",
            Cause::NoStorageObserver => "no observer probes the host on the storage network",
        }
    }

    /// Returns what opens the gate, and a description of the remedy. None if an approval opens the gate.
    #[rustfmt::skip]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn remedy(self) -> Option<(Opener, &'static str)> {
        use Opener::{Configuration, Operator, Waiting};
        Some(match self {
            Cause::StartupPeriod => (Waiting, "more evidence"),
            Cause::NoLease | Cause::Unsettled => (Waiting, "the decider keeps retrying"),
            Cause::StaleEvidence => (Waiting, "the next read of the database"),
            Cause::OpenStackUnavailable => (Waiting, "an answer from Keystone and Nova"),
            Cause::AwaitingNova => (Waiting, "an answer from Nova"),
            Cause::AwaitingCeph => (Waiting, "the end of its Ceph sessions, or an approval"),
            Cause::NoCredentials => (Configuration, "OpenStack credentials in clouds.yaml"),
            Cause::NoFenceDevice => (Configuration, "an entry in the fence devices file"),
            Cause::OwnHost => (Operator, "a decider on another host"),
            Cause::WrongFenceDevice => (Operator, "a corrected entry in the fence devices file"),
            Cause::IdentityUnverified => (Operator, "a matching system UUID, or compute-ha confirm-identity HOST"),
            Cause::NoNovaService => (Operator, "the same host name in the agent and in Nova, and a working database in its cell"),
            Cause::PowerOffLimit => (Operator, "a higher power_offs_per_hour"),
            Cause::StopFile => (Operator, "removing the stop file"),
            Cause::MasakariUnread => (Operator, "an answer from Masakari, or its removal from Keystone's catalog"),
            Cause::FailedBeforeAuto
            | Cause::MassFailure
            | Cause::RoleDown
            | Cause::Flapping
            | Cause::ForcedDown
            | Cause::Disabled
            | Cause::MissingRights
            | Cause::NothingEvacuable
            | Cause::NoTarget
            | Cause::NothingRunning
            | Cause::NothingAffected
            | Cause::UnaffectedGuests
            | Cause::ApproveMode
            | Cause::PingsFiltered
            | Cause::AgentStopped
            | Cause::Hung
            | Cause::TooFewObservers
            | Cause::NoStorageObserver
            | Cause::CephClientAlive
            | Cause::CopyUnseen
            | Cause::SharedSecret
            | Cause::Paused
            | Cause::NoPowerLevel => return None,
        })
    }

    /// Whether this cause blocks a drill. Ordering a drill counts as approval, and a drill has its own checks for
    /// devices, instances and other failures.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn stops_a_drill(self) -> bool {
        match self {
            Cause::StartupPeriod
            | Cause::NoLease
            | Cause::Unsettled
            | Cause::StaleEvidence
            | Cause::OwnHost
            | Cause::NoCredentials
            | Cause::OpenStackUnavailable
            | Cause::AwaitingNova
            | Cause::AwaitingCeph
            | Cause::NoNovaService
            | Cause::PowerOffLimit
            | Cause::RoleDown
            | Cause::ForcedDown
            | Cause::Disabled
            | Cause::MasakariUnread
            | Cause::Paused
            | Cause::StopFile => true,
            Cause::FailedBeforeAuto
            | Cause::NoFenceDevice
            | Cause::WrongFenceDevice
            | Cause::IdentityUnverified
            | Cause::MassFailure
            | Cause::Flapping
            | Cause::MissingRights
            | Cause::NothingEvacuable
            | Cause::NoTarget
            | Cause::NothingRunning
            | Cause::NothingAffected
            | Cause::UnaffectedGuests
            | Cause::ApproveMode
            | Cause::PingsFiltered
            | Cause::AgentStopped
            | Cause::Hung
            | Cause::TooFewObservers
            | Cause::NoStorageObserver
            | Cause::CephClientAlive
            | Cause::CopyUnseen
            | Cause::SharedSecret
            | Cause::NoPowerLevel => false,
        }
    }
}
