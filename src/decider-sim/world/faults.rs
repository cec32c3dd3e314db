//! Lists the faults that a test can impose on the simulated cloud, a host or an instance.
//!
//! Each fault has a name for script lines: `n1 storage-cut` starts one, and `n1 storage-cut ends` ends it. The cloud,
//! each host and each instance keep their active faults in a [`Faults`], which the rest of the simulation consults.

/// Declares an enum of faults, and a function `parse` for their names. For example,
///
/// ```text
/// faults! { HostFault { Frozen = "frozen", } }
/// ```
///
/// declares `enum HostFault { Frozen }`, and `HostFault::parse("frozen")` returns `Some(HostFault::Frozen)`.
macro_rules! faults {
    (
        $(#[$enum_doc:meta])*
        $enum_name:ident {
            $($(#[$variant_doc:meta])* $variant:ident = $script_name:literal,)+
        }
    ) => {
        $(#[$enum_doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $enum_name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $enum_name {
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($script_name => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

faults! {
    /// A condition of the shared services.
    CloudFault {
        StorageDown = "storage-down",
        CollectorDown = "collector-down",
        /// Neither the collector nor a decider reaches the database.
        DatabaseDown = "database-down",
        /// The deciders keep the lease, but their reads of the evidence do not finish.
        EvidenceLags = "evidence-lags",
        /// The API refuses connections, and no service report is recorded.
        NovaDown = "nova-down",
        /// The deciders cannot reach the API; owners can, and Nova works.
        NovaUnreachable = "nova-unreachable",
        /// The API works, but no service report is recorded.
        ConductorDown = "conductor-down",
        /// Logins fail, and Nova answers an evacuation with 500.
        KeystoneDown = "keystone-down",
        /// Nova answers evacuations and listings of instances with 500.
        NeutronDown = "neutron-down",
        /// Nova answers every evacuation with 503.
        NovaRefusesEvacuations = "nova-refuses-evacuations",
        NovaIgnoresHostFilter = "nova-ignores-host-filter",
        NovaListsNothing = "nova-lists-nothing",
        NovaRefusesForceDown = "nova-refuses-force-down",
        /// Searches for queued requests are refused.
        NovaHidesActions = "nova-hides-actions",
        /// Nova is older than the release Xena, and lacks API version 2.89.
        NovaBeforeXena = "nova-before-xena",
        /// The decider's credential lacks the Keystone role `service`.
        NoServiceRole = "no-service-role",
        /// The credential has the access rules of release 0.6, which allow no call to Neutron or Cinder.
        OldAccessRules = "old-access-rules",
        /// The credential may not reset an instance's state.
        NovaRefusesReset = "nova-refuses-reset",
        /// The deciders have no account on Nova's broker.
        NoBroker = "no-broker",
        /// The deciders cannot reach that broker; Nova can.
        BrokerUnreachable = "broker-unreachable",
        /// The account has the rights of release 0.8, and may not purge.
        BrokerDeniesPurges = "broker-denies-purges",
        /// One of the broker's three members is down, and is not on a compute host.
        BrokerMemberDown = "broker-member-down",
        /// The deciders' account is for another virtual host than Nova's.
        WrongVirtualHost = "wrong-virtual-host",
        /// Cinder does not let the decider roll a detach back.
        CinderRefusesRollBack = "cinder-refuses-roll-back",
        /// The deciders cannot reach the monitors; the hosts can.
        CephUnreachable = "ceph-unreachable",
        CephDeniesChanges = "ceph-denies-changes",
        /// Ceph accepts a change of the blocklist but does not apply it.
        CephIgnoresChanges = "ceph-ignores-changes",
        /// Cinder hides other projects' volumes from the decider's token.
        CinderDenies = "cinder-denies",
        CinderDown = "cinder-down",
        /// Reading the volumes of an instance takes a few seconds.
        CinderSlow = "cinder-slow",
        NovaRefusesMigration = "nova-refuses-migration",
        PlacementDown = "placement-down",
        /// The database of another cell hangs, and Nova waits 60 s for it in every listing.
        CellHangs = "cell-hangs",
        /// Each listing takes a few seconds, as on a busy control plane.
        NovaSlow = "nova-slow",
        /// The deciders can read the database and acquire the lease, but every commit fails and costs the leader its
        /// lease.
        CommitsFail = "commits-fail",
        NoCredentials = "no-credentials",
        /// The file exists with which an operator forbids the deciders to act.
        StopFile = "stop-file",
    }
}

faults! {
    /// A condition of one host or its fence devices.
    HostFault {
        StorageCut = "storage-cut",
        ManagementCut = "management-cut",
        /// Storage works and carries the agent's readings, but the gateway drops its pings.
        GatewayFiltersPings = "gateway-filters-pings",
        /// The agent reports the state of its storage as unknown.
        StorageUnmeasured = "storage-unmeasured",
        /// The host cannot open new connections, so its probes fail while its guests keep their storage.
        NoNewConnections = "no-new-connections",
        /// The agent has no key of its own.
        SharedSecret = "shared-secret",
        /// A firewall drops the observers' pings, and the collector has not noticed that.
        ProbesBlocked = "probes-blocked",
        /// The collector knows that the host ignores pings.
        IgnoresPings = "ignores-pings",
        AgentCrashed = "agent-crashed",
        AgentStopped = "agent-stopped",
        NovaComputeStopped = "nova-compute-stopped",
        LibvirtHung = "libvirt-hung",
        /// A change of a guest is reported only by the next poll.
        LosesEvents = "loses-events",
        /// The kernel answers pings and guests may write, but no daemon runs.
        Hung = "hung",
        /// The host is powered but does not respond.
        Frozen = "frozen",
        /// The host and its BMC have no power. Its restore policy applies when power returns.
        FeedDead = "feed-dead",
        FailsToBoot = "fails-to-boot",
        Maintenance = "maintenance",
        IdentityConflict = "identity-conflict",
        ClockOff = "clock-off",
        /// The deciders keep reading the other hosts, but use a stale copy of this host's evidence.
        NotRead = "not-read",
        /// The scheduler places no instance on this host.
        Full = "full",
        /// The host has lost the mount of Nova's instances directory, which stops its nova-compute.
        MountLost = "mount-lost",
        /// nova-compute's unit lacks the dependency on that mount.
        NovaIgnoresMount = "nova-ignores-mount",
        /// Every evacuation to this host fails to bind its ports, as with a dead network agent.
        FailsEvacuations = "fails-evacuations",
        /// The network agent first sees the ports of a live-migrated guest just before the migration ends.
        NetworkAgentSlow = "network-agent-slow",
        /// The agent cannot determine where Nova keeps disks.
        StorageUnreported = "nova-storage-unreported",
        /// The domains have the autostart flag, and the host lacks the safeguard that removes it.
        GuestsStartOnBoot = "guests-start-on-boot",
        /// The crash kernel answers pings.
        KdumpAnswersPings = "kdump-answers-pings",
        BmcDead = "bmc-dead",
        BmcHangs = "bmc-hangs",
        /// Each BMC request takes 15 s.
        BmcSlow = "bmc-slow",
        /// The BMC accepts `off` and then reports off, while the host keeps running.
        BmcLies = "bmc-lies",
        /// The BMC accepts `off` but keeps reporting on.
        BmcIgnoresOff = "bmc-ignores-off",
        /// The BMC accepts `off`, reports off for one second, and then reports on again.
        BmcGlitches = "bmc-glitches",
        BmcAlwaysReportsOff = "bmc-always-reports-off",
        /// The BMC belongs to another machine.
        BmcMiswired = "bmc-miswired",
        /// The BMC reports a UUID that matches no host, as on some Supermicro boards.
        BmcOwnUuid = "bmc-own-uuid",
        BmcWithoutUuid = "bmc-without-uuid",
        /// The BMC reports the first three fields of the UUID in the other byte order.
        BmcSwapsUuid = "bmc-swaps-uuid",
        PduDead = "pdu-dead",
        /// Ceph keeps hearing from the host's OSD.
        OsdStaysUp = "osd-stays-up",
        /// The host's clients reach the OSDs, but have no session at a monitor.
        MonitorsBlocked = "monitors-blocked",
        /// The agent reports the address from which it reaches the monitors.
        ReportsCephSource = "reports-ceph-source",
    }
}

faults! {
    /// A fault of one instance. Most affect its evacuation or migration to another host, the target.
    InstanceFault {
        /// Nova answers 409.
        Refused = "request-refused",
        NotSent = "request-not-sent",
        /// The request times out and never reaches Nova.
        Lost = "request-lost",
        /// Nova starts the evacuation and then answers 504.
        ReplyLost = "reply-lost",
        /// The migration stays `accepted`.
        Stalls = "migration-stalls",
        /// The migration ends as `failed`, with a copy running on the target.
        Fails = "migration-fails",
        /// The migration ends as `failed` before the target has changed anything.
        FailsEarly = "migration-fails-early",
        /// The migration ends as `failed` because the target has lost its connection to libvirt, so the guest stays
        /// paused there.
        FailsAfterLaunch = "fails-after-launch",
        /// The evacuation fails after the ports were bound to the target.
        FailsAfterPorts = "fails-after-ports",
        /// The evacuation fails after the ports were bound, and leaves a reserved attachment, as when cinder-volume is
        /// down.
        FailsAfterReserving = "fails-after-reserving",
        /// The evacuation fails after both the ports and the volumes were moved to the target.
        FailsAfterVolumes = "fails-after-volumes",
        /// nova-conductor is killed while it has the request.
        LostBeforeScheduling = "lost-before-scheduling",
        /// The request is lost after a target was chosen, and before it reaches that host.
        LostAfterScheduling = "lost-after-scheduling",
        /// The target's nova-compute is killed while it has the request.
        LostAfterPorts = "lost-after-ports",
        LostWhileAttaching = "lost-while-attaching",
        /// The target's nova-compute is killed after it has created the guest, which stays paused on the target.
        LostAfterLaunch = "lost-after-launch",
        /// The target is slow to create the guest.
        SpawnStalls = "spawn-stalls",
        /// The volumes have the status `backing-up`.
        BackingUp = "backing-up",
        /// Nova also lists a volume that was never attached, and that Cinder has deleted.
        ListsDeletedVolume = "lists-deleted-volume",
        /// Neutron deletes an inactive binding, but does not answer an update of the port.
        PortUpdateLost = "port-update-lost",
        /// The port is a function of a PCI device.
        Passthrough = "passthrough-port",
        /// nova-conductor fails. The error appears only in the instance's action history, and the migration stays
        /// `accepted`.
        ConductorFails = "conductor-fails",
        /// The migration gets a status that no release of Nova has.
        Unrecognised = "migration-unrecognised",
        /// The guest pauses with an I/O error on its target.
        TargetIoError = "target-io-error",
        /// QEMU exits as soon as it is started.
        LaunchFails = "launch-fails",
        /// A live migration fails and leaves the running instance in error.
        MigrationBreaks = "migration-breaks",
        /// A cold migration disconnects the volumes when it begins rather than just before it ends, so that a failure
        /// of its source leaves them disconnected.
        DisconnectsEarly = "migration-disconnects-early",
        /// A queued migration is aborted, and Nova leaves its task state, as it did before Yoga.
        MigrationAborted = "migration-aborted",
        /// A listing by host omits the instance.
        Unlisted = "unlisted",
        /// The agent has not reported the instance's volumes.
        VolumeUnreported = "volume-unreported",
    }
}

/// The active faults. A fault that was activated several times stays active until every activation has ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Faults<F>(Vec<F>);

impl<F> Default for Faults<F> {
    fn default() -> Self {
        Faults(Vec::new())
    }
}

impl<F: Copy + Ord> Faults<F> {
    pub fn has(&self, fault: F) -> bool {
        self.0.contains(&fault)
    }

    pub(crate) fn has_any(&self, faults: &[F]) -> bool {
        self.0.iter().any(|fault| faults.contains(fault))
    }

    /// Adds one activation of the fault, or ends one if `is_active` is false.
    pub fn set(&mut self, fault: F, is_active: bool) {
        if is_active {
            self.0.push(fault);
            // The list stays sorted, so that equal sets of faults compare and hash as equal.
            self.0.sort_unstable();
        } else if let Ok(index) = self.0.binary_search(&fault) {
            self.0.remove(index);
        }
    }

    /// Ends every activation of these faults.
    pub fn clear(&mut self, faults: &[F]) {
        self.0.retain(|fault| !faults.contains(fault));
    }
}
