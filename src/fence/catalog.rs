//! Classifies fence agents by whether they cut the power. The catalog covers all agents in Debian 12, and the newer
//! agents that do not cut the power.
//!
//! The lists hold agent names without the prefix `fence_`, separated by spaces.
//!
//! Pure: no I/O and no clock.

/// The agents that are rejected in a devices file, each with the reason.
const REFUSED: [(&str, &str); 3] = [
    (
        "kdump",
        "a kdump notice is not a fence; use the host's kdump key",
    ),
    ("compute evacuate", "it reports Nova's state, not the power"),
    ("zvmip", "it reports a missing guest as off"),
];

/// The agents whose `off` action leaves the host running, each with a description of what the action does instead.
const WITHOUT_POWER: [(&str, &str); 7] = [
    (
        "scsi mpath",
        "it only removes the host's key from some LUNs",
    ),
    ("brocade cisco_mds sanbox2", "it only disables a SAN port"),
    ("ifmib aws_vpc_net", "it only cuts a network connection"),
    ("heuristics_ping", "it only pings an address"),
    (
        "sbd watchdog sanlock crosslink",
        "it asks the host to reset itself",
    ),
    ("rcd_serial ovh", "it only reboots the host"),
    ("dummy ack_manual", "it controls no device"),
];

/// The agents that cut the power: agents for BMCs, blade chassis, PDUs and hypervisors, and the demo's agent.
const WITH_POWER: &str = "aliyun alom amt amt_ws apc apc_snmp aws azure_arm bladecenter cdu cisco_ucs \
    cyberpower_ssh demo docker drac drac5 eaton_snmp eaton_ssh ecloud emerson eps epsr2 gce hds_cb hpblade ibm_powervs \
    ibm_vpc ibmblade ibmz idrac ilo ilo2 ilo3 ilo3_ssh ilo4 ilo4_ssh ilo5 ilo5_ssh ilo_moonshot ilo_mp ilo_ssh imm \
    intelmodular ipdu ipmilan ipmilanplus ironic kubevirt ldom lindypdu lpar netio nutanix_ahv openstack powerman pve \
    raritan raritan_px3 redfish rhevm rsa rsb skalar tripplite_snmp vbox virsh virt vmware vmware_rest vmware_soap \
    vmware_vcloud wti xenapi xvm";

/// The agents of [`WITH_POWER`] whose device keeps working when the host loses all power: PDUs, blade chassis,
/// hypervisors and the demo's device. A BMC is not among them, because it shares the host's power supply.
const INDEPENDENTLY_POWERED: &str = "aliyun apc apc_snmp aws azure_arm bladecenter cdu cisco_ucs cyberpower_ssh demo \
    docker eaton_snmp eaton_ssh ecloud emerson eps epsr2 gce hds_cb hpblade ibm_powervs ibm_vpc ibmblade ibmz \
    ilo_moonshot intelmodular ipdu kubevirt ldom lindypdu lpar netio nutanix_ahv openstack pve raritan raritan_px3 \
    rhevm tripplite_snmp vbox virsh virt vmware vmware_rest vmware_soap vmware_vcloud wti xenapi xvm";

/// The effect of an agent's `off` action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    CutsPower,
    /// The agent leaves the host running, so its fence level is never used. The devices file remains valid, because
    /// earlier releases accepted such agents.
    LeavesRunning(&'static str),
    Refused(&'static str),
    /// The agent is not in the catalog. Its fence level is used only after an operator has verified the level.
    Unknown,
}

/// Whether an agent's device is known to keep working when the host loses all power.
pub(super) fn works_without_host_power(agent: &str) -> bool {
    is_among(agent, INDEPENDENTLY_POWERED)
}

/// Whether the agent is one of `names`, which are separated by spaces and lack the prefix `fence_`.
fn is_among(agent: &str, names: &str) -> bool {
    let Some(short_name) = agent.strip_prefix("fence_") else {
        return false;
    };
    names.split(' ').any(|name| name == short_name)
}

pub(super) fn effect_of(agent: &str) -> Effect {
    if let Some(reason) = reason_in(&REFUSED, agent) {
        Effect::Refused(reason)
    } else if let Some(reason) = reason_in(&WITHOUT_POWER, agent) {
        Effect::LeavesRunning(reason)
    } else if is_among(agent, WITH_POWER) {
        Effect::CutsPower
    } else {
        Effect::Unknown
    }
}

fn reason_in(table: &[(&str, &'static str)], agent: &str) -> Option<&'static str> {
    let (_, reason) = table.iter().find(|(names, _)| is_among(agent, names))?;
    Some(reason)
}
