//! Predicts, for every host and instance, whether it would be recovered if the host died now.
//!
//! The prediction uses the rules of a real failover: it builds the [`Case`](super::Case) of each host as if it had died
//! but stayed powered, and runs the verdict table, the gates and the eligibility rules on that case.
//!
//! | module | purpose |
//! |---|---|
//! | `input`, `rows`, `reasons` | what is read, what is published, and the codes |
//! | `rehearsal` | the case of a host's death |
//! | `host`, `instance` | the findings about each |
//! | `storage` | the probes and witnesses of an instance's disks, and its volumes |
//! | `failures` | the outcome of a crash, a storage loss and a power loss |
//! | `domains` | the outcome of the loss of each failure domain |
//! | `capacity`, `headroom` | the estimates of spare capacity |
//! | `settings` | the settings and marks that have no effect |
//! | `blockers` | the findings that stop a failover |
//!
//! A [`Finding`] is something that would hinder a recovery or deserves a warning. A row's [`Protection`] is the worst
//! effect among its findings.

mod blockers;
mod capacity;
mod domains;
mod failures;
mod headroom;
mod host;
mod input;
mod instance;
mod mounts;
mod reasons;
mod rehearsal;
mod rows;
mod settings;
mod storage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use ha_model::{HostNames, Resolved};

pub use self::blockers::Blocker;
pub use self::blockers::blockers;
use self::capacity::FreeCapacity;
use self::domains::DomainSimulation;
pub use self::failures::{FailureOutcome, HostFailure, outcomes};
pub use self::input::*;
use self::instance::{CheckedInstance, InstanceChecker};
use self::reasons::worst;
pub use self::reasons::{Finding, Protection, Reason};
use self::rehearsal::CaseBuilder;
pub use self::rows::*;
pub use super::Resources;
use super::memory::targets::Targets;
use super::survey::sampling;
use super::survey::sampling::Scope;
use super::{Guest, Incident, Mode, Policy, Right, Samples, Server, Service, match_services};

/// Selects the sample instances on which the decider's permissions are tested for a report.
pub fn samples(cloud: &Cloud, guests: &[Guest], policy: &Policy) -> Samples {
    let guests: HashMap<&str, &Guest> = guests
        .iter()
        .map(|guest| (guest.instance.as_str(), guest))
        .collect();
    let instances = cloud
        .servers
        .iter()
        .filter(|server| !server.is_bare_metal)
        .filter(|server| server.host.is_some())
        .map(|server| (server, guests.get(server.id.as_str()).copied()));
    sampling::samples(instances, policy, Scope::Thorough)
}

/// Computes the report, in time proportional to the number of hosts and instances, apart from sorting.
pub fn assess(input: &Input) -> Coverage {
    let Input { facts, cloud, .. } = input;
    let agents = facts.hosts.keys().map(String::as_str);
    let services = match_services(agents, cloud.services.clone());
    let mut servers = servers_by_host(input, &services);
    let names = host_names(input, &services, &servers);

    let targets = Targets::new(services.iter(), &facts.hosts);
    let case_builder = CaseBuilder::new(input, &services, &targets);
    let checker = InstanceChecker::new(input, &targets);
    let estimate = FreeCapacity::new(cloud, &services, &facts.hosts);
    let capacity = estimate.as_ref().ok();
    let capacity_caveat = match &estimate {
        Ok(capacity) => capacity.caveat.clone(),
        Err(finding) => Some(finding.clone()),
    };

    let mut capacity_by_cluster: BTreeMap<String, Vec<_>> = BTreeMap::new();
    let mut hosts = Vec::with_capacity(names.len());
    let mut impacts = Vec::with_capacity(names.len());
    for name in names {
        let servers = servers.remove(&name).unwrap_or_default();
        let (mut instances, impact) = checker.check_instances(&name, &servers);
        if let Some(capacity) = capacity {
            // Record the host's load first. An instance that is flagged below no longer counts as evacuable, but its
            // cluster still needs room for it.
            if let Some(host) = facts.hosts.get(&name)
                && services.contains_key(&name)
            {
                let cluster = capacity_by_cluster.entry(host.cluster.clone()).or_default();
                cluster.push(capacity.of_host(&name, &instances));
            }
            capacity.flag_instances_without_room(&name, &mut instances, &input.policy);
        }
        let findings = host::findings(&case_builder, &name, impact);
        hosts.push(host_row(input, name, findings, instances));
        impacts.push(impact);
    }

    // The loss of a failure domain, such as a rack, builds on the results for its hosts.
    let domains = DomainSimulation {
        case_builder: &case_builder,
        checker: &checker,
        capacity,
        hosts: hosts
            .iter()
            .zip(impacts)
            .map(|(row, impact)| (row.host.as_str(), (row, impact)))
            .collect(),
    };
    Coverage {
        summary: Summary {
            absorbable_failures: headroom::by_cluster(capacity_by_cluster),
            domains: domains.outcomes(),
            ..summarize(input, &hosts, capacity_caveat)
        },
        hosts,
    }
}

/// Updates a published report with the currently open incidents, because no new report is computed during a failover.
/// `rows` need include only the incidents' hosts.
pub fn add_incidents(summary: &mut Summary, rows: &mut [HostRow], open: &[Incident]) {
    let open: BTreeMap<&String, &Incident> = open
        .iter()
        .filter(|incident| !incident.is_draining() && !incident.is_alarm())
        .map(|incident| (&incident.host, incident))
        .collect();
    for row in rows.iter_mut() {
        if let Some(incident) = open.get(&row.host) {
            row.findings = vec![host::open_incident(incident)];
            let protection = worst(&row.findings);
            summary.hosts.shift(row.protection, protection);
            row.protection = protection;
            for instance in &mut row.instances {
                summary.instances.shift(instance.protection, protection);
                instance.protection = protection;
            }
        }
    }
}

/// Returns the hosts that get a row: those with a compute agent, a Nova service or an instance.
fn host_names(
    input: &Input,
    services: &BTreeMap<String, Service>,
    servers: &BTreeMap<String, Vec<&Server>>,
) -> BTreeSet<String> {
    let agents = &input.facts.hosts;
    let mut names: BTreeSet<String> = agents
        .iter()
        .filter(|(_, host)| host.is_compute)
        .map(|(name, _)| name)
        .chain(services.keys())
        .chain(servers.keys())
        .cloned()
        .collect();
    // Omit Ironic's services, which manage bare-metal instances: they have no agent, and their instances keep running
    // without them.
    names.retain(|name| {
        let mut instances = servers.get(name).into_iter().flatten();
        let is_ironic = !agents.contains_key(name)
            && services
                .get(name)
                .is_some_and(|service| service.may_be_ironic)
            && instances.all(|server| server.is_bare_metal);
        !is_ironic
    });
    names
}

/// Groups the instances by the name of their host's row. That is the agent's name if there is one, and it may differ
/// from the name in Nova, such as `node-1` and `node-1.example.org`.
fn servers_by_host<'a>(
    input: &'a Input,
    services: &BTreeMap<String, Service>,
) -> BTreeMap<String, Vec<&'a Server>> {
    let mut by_nova_name: BTreeMap<String, Vec<&Server>> = BTreeMap::new();
    for server in &input.cloud.servers {
        if let Some(host) = &server.host {
            let group = by_nova_name.entry(host.to_ascii_lowercase());
            group.or_default().push(server);
        }
    }
    let mut groups = BTreeMap::new();
    for (name, service) in services {
        let group = by_nova_name.remove(&service.host.to_ascii_lowercase());
        groups.insert(name.clone(), group.unwrap_or_default());
    }
    // The remaining hosts have instances but no Nova service. Use the agent's name for such a host, unless another
    // host's service is already listed under it.
    let agents: HostNames<'_> = input.facts.hosts.keys().map(String::as_str).collect();
    for (name, group) in by_nova_name {
        let name = match agents.resolve(&name) {
            Resolved::Host(agent) if !services.contains_key(agent) => agent.to_owned(),
            _ => name,
        };
        groups.entry(name).or_default().extend(group);
    }
    groups
}

fn host_row(
    input: &Input,
    host: String,
    mut findings: Vec<Finding>,
    checked: Vec<CheckedInstance<'_>>,
) -> HostRow {
    findings.sort_by_key(|finding| finding.reason);
    let protection = worst(&findings);
    let mut instances = Vec::with_capacity(checked.len());
    for mut instance in checked {
        instance.findings.sort_by_key(|finding| finding.reason);
        instances.push(InstanceRow {
            id: instance.server.id.clone(),
            name: instance.server.name.clone(),
            protection: protection.max(worst(&instance.findings)),
            findings: instance.findings,
        });
    }
    // List the least protected instances first, and otherwise sort by name.
    instances.sort_unstable_by(|a, b| {
        (Reverse(a.protection), &a.name, &a.id).cmp(&(Reverse(b.protection), &b.name, &b.id))
    });
    let agent = input.facts.hosts.get(&host);
    let cluster = agent.map(|agent| agent.cluster.clone()).unwrap_or_default();
    HostRow {
        mode: input.policy.mode_of(&cluster),
        host,
        cluster,
        protection,
        findings,
        instances,
    }
}

fn summarize(input: &Input, hosts: &[HostRow], capacity_caveat: Option<Finding>) -> Summary {
    let instances = hosts.iter().flat_map(|row| &row.instances);
    let servers = input.cloud.servers.iter();
    Summary {
        at: input.facts.decider.read_at,
        hosts: hosts.iter().map(|row| row.protection).collect(),
        instances: instances.map(|row| row.protection).collect(),
        instances_without_host: servers.filter(|server| server.host.is_none()).count(),
        findings: general_findings(input, hosts, capacity_caveat),
        rights: input.preflight.rights.clone(),
        absorbable_failures: BTreeMap::new(),
        domains: Vec::new(),
    }
}

/// Returns the findings that concern no particular host.
fn general_findings(
    input: &Input,
    hosts: &[HostRow],
    capacity_caveat: Option<Finding>,
) -> Vec<Finding> {
    let observed = hosts.iter().filter(|row| row.mode == Mode::Observe).count();
    let mut findings = Vec::new();
    if observed > 0 {
        findings.push(Reason::ObserveMode.because(format!(
            "{observed} of {} hosts are in observe mode, where nothing is recovered; \
             the report shows what auto mode would do with its boot safeguards",
            hosts.len()
        )));
    }
    let may_fail_over = observed < hosts.len();
    if may_fail_over && !input.is_watched {
        findings.push(Reason::NobodyTold.because(
            "the decider has no notification channel, and prometheus_alerts is not set, so nobody would be told \
             that a failover needs a person",
        ));
    }
    findings.extend(capacity_caveat);
    if input
        .cloud
        .servers
        .iter()
        .any(|server| server.has_vtpm.is_none())
    {
        let message = "Nova hides the flavors' extra specs, so only the agents detect a vTPM";
        findings.push(Reason::FlavorsHidden.because(message));
    }
    // A failover works without these two rights, so their absence is only a warning.
    for (right, effect) in [
        (Right::Start, "guests stay off after their host reboots"),
        (Right::Actions, "some failed evacuations are noticed late"),
    ] {
        if let Some(access) = input.preflight.rights.get(&right)
            && let Some(problem) = access.problem(right)
        {
            findings.push(Reason::LimitedRights.because(format!("{problem}; {effect}")));
        }
    }
    if input.cloud.catalog.contains("baremetal") {
        let message = "the catalog has Ironic, whose power sync switches a fenced host on again if it manages that host";
        findings.push(Reason::Ironic.because(message));
    }
    findings.extend(broker_finding(input));
    findings.extend(settings::findings(input));
    findings
}

/// Returns a finding if the decider has an account on a broker, and that does not work for some host.
fn broker_finding(input: &Input) -> Option<Finding> {
    if input.facts.decider.brokers.is_empty() {
        return None;
    }
    let (host, problem) = input.state.stored.hosts.iter().find_map(|(host, record)| {
        let is_unverified = record.broker.is_none() && input.facts.hosts.contains_key(host);
        let problem = record.broker_problem.as_ref()?;
        is_unverified.then_some((host, problem))
    })?;
    Some(Reason::BrokerUnverified.because(format!(
        "the decider cannot purge the queue of {host}, so its broker account counts as none: {problem}"
    )))
}
