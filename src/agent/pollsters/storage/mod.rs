//! Probes the node's storage gateways, services and paths, and produces `storage_connectivity`.
//!
//! Each round probes all gateways concurrently. It also yields three meters per gateway, and `pollster.failed` for
//! inconclusive results.
//!
//! [`names`] resolves gateway names, [`round`] selects the routes, [`ping`](super::ping) probes, [`judge`] evaluates
//! the results and [`storage_memory`](super::storage_memory) holds the persistent state. `probes` runs the service
//! probes (see [`protocol`]) and the path probes (see `io_probe`). `traffic` overrules failed probes while the
//! node's [`connections`] to the storage work.

pub mod connections;
pub(crate) mod io_probe;
pub mod judge;

pub(crate) mod mtu;
pub mod names;
pub(crate) mod probes;
pub mod protocol;
pub mod round;
mod traffic;

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ha_config::ComputeSettings;
use ha_model::storage_probe::{self, LOST_STORAGE, is_ping};
use ha_model::{FailReason, GatewayStatus, Sample, UtcTime, Value, Volume, metadata, meters};
use ha_support::clock;
use ha_support::log::now_and_then;

use self::judge::GatewayVerdict;
use self::probes::Probes;
use self::probes::verdict::{ProbeReport, Storage, combine};
use self::round::{Network, Rounds};
use self::traffic::{FailedProbe, Traffic};
use super::ping::path::{LocalPath, SourceNetwork};
use super::ping::prober::{self, ProbeResults};
use super::ping::round::{Plan, ProbeTarget};
use super::ping::routes::{self, Routes};
use super::ping::{attempt, reason_of, verdict};
use super::{Context, Pollster, failed};
use crate::pollsters::storage_memory::SharedMemory;
use crate::pollsters::storage_memory::{BestRoute, gateway_key};

/// The pollster's name, also used in `pollster.failed` when there is no verdict.
pub(crate) const VERDICT: &str = "storage_connectivity";
/// Prefix of the `pollster.failed` resource ID for a single gateway.
const GATEWAY: &str = "storage_gateway";

/// Probes the storage gateways of one host.
pub(crate) struct StoragePollster {
    host: String,
    /// The compute settings, with `storage_server_address` reduced to the pinged gateways.
    settings: ComputeSettings,
    interval: Duration,
    /// The number and timing of the pings to each gateway.
    ping_plan: Plan,
    /// Pings the gateways, and carries state from one round to the next.
    ping_rounds: Rounds,
    /// Probes the services and paths.
    probes: Probes,
    /// Empty unless the probes report a loss.
    traffic: Traffic,
    /// Whether this pollster is polled only once; see [`Self::one_shot`].
    is_one_shot: bool,
}

impl StoragePollster {
    /// Creates a pollster for the gateways, services and paths of `[compute]`.
    pub(crate) fn new(context: &Context) -> Self {
        let mut settings = context.settings.compute.clone();
        settings.storage_server_address.retain(|name| is_ping(name));
        StoragePollster {
            interval: context.interval,
            probes: Probes::new(context),
            traffic: Traffic::default(),
            is_one_shot: false,
            host: context.settings.host.clone(),
            ping_plan: Plan {
                count: settings.ping_count,
                spacing: settings.ping_interval,
                timeout: ha_config::effective_timeout(context.interval, &settings),
                enough: verdict::enough(settings.ping_count, settings.accepted_loss()),
            },
            ping_rounds: Rounds::new(settings.clone(), context.memory.clone()),
            settings,
        }
    }

    /// Makes a poll wait for every service and path, for a command that polls only once.
    pub(crate) fn one_shot(mut self) -> Self {
        self.is_one_shot = true;
        self
    }

    /// Makes every round send all probes, for one-off checks that measure packet loss.
    #[must_use]
    pub(crate) fn thorough(mut self) -> Self {
        // The pings to a gateway normally stop early, once `enough` of them are answered.
        self.ping_plan.enough = self.ping_plan.count;
        self.ping_rounds.treats_all_as_lossy = true;
        self
    }

    /// Runs one round. Returns the gateways' verdicts in configuration order, or the reason why the round is void.
    pub(crate) fn round(&mut self) -> Result<Vec<GatewayVerdict>, FailReason> {
        if self.settings.storage_server_address.is_empty() {
            return Err(FailReason::NotConfigured);
        }
        let mut network = LocalNetwork {
            settings: &self.settings,
            ping_plan: self.ping_plan,
        };
        self.ping_rounds.round(&mut network)
    }

    /// The gateways that are pinged.
    pub(crate) fn gateways(&self) -> &[String] {
        &self.settings.storage_server_address
    }

    /// Returns the verdict of the pings alone, without services and paths: true if enough gateways are up for
    /// `storage_quorum`, false if too many are down, or else the reason why there is no verdict.
    pub(crate) fn ping_verdict(&self, gateways: &[GatewayVerdict]) -> Result<bool, FailReason> {
        let quorum = self.settings.storage_quorum.among(gateways.len());
        judge::storage(gateways, quorum).ok_or_else(|| judge::why_no_verdict(gateways))
    }

    /// Returns how long a round may wait for service and path probes, measured from the start of the round. The limit
    /// is the time that unanswered pings take, capped at 80 % of the polling interval.
    fn probe_wait_limit(&self) -> Duration {
        let gaps_between_pings = u32::from(self.ping_plan.count.saturating_sub(1));
        let unanswered_pings_take =
            self.ping_plan.spacing * gaps_between_pings + self.ping_plan.timeout;
        unanswered_pings_take.min(self.interval * 4 / 5)
    }

    /// Combines the round's results. Storage whose established connections work is not lost: its probes become unknown,
    /// and so does the verdict, unless other storage is lost.
    fn verdict(
        &mut self,
        mut pings: Result<bool, FailReason>,
        gateways: &[GatewayVerdict],
        probes: &mut [ProbeReport],
    ) -> Result<Storage, FailReason> {
        let quorum = self.settings.storage_quorum;
        let verdict = combine(pings, probes, quorum);
        if !matches!(verdict, Ok(Storage::Lost(_))) {
            self.traffic = Traffic::default();
            return verdict;
        }
        let now = clock::now();
        let sockets = connections::list().unwrap_or_else(|error| {
            if now_and_then("connections", "", now).is_some() {
                tracing::warn!(%error, "failed to list the TCP connections");
            }
            connections::Sockets::default()
        });
        self.traffic.update(sockets, now);

        let mut pinged = self.gateways().iter().zip(gateways);
        if pings == Ok(false)
            && pinged.any(|(name, result)| self.is_contradicted(name, result, now))
        {
            pings = Err(FailReason::OnlyProbesFail);
        }
        for probe in probes.iter_mut() {
            if self.is_contradicted(&probe.name, &probe.result, now) {
                probe.result.verdict = Err(FailReason::OnlyProbesFail);
            }
        }
        match combine(pings, probes, quorum) {
            Ok(Storage::Lost(lost)) => Ok(Storage::Lost(lost)),
            _ => Err(FailReason::OnlyProbesFail),
        }
    }

    /// Whether this ping or probe has failed although its storage works.
    fn is_contradicted(&self, name: &str, result: &GatewayVerdict, now: Instant) -> bool {
        // Without this node's own link or route, traffic can only be taking a detour.
        let has_failed_remotely = result.verdict.is_ok_and(|found| {
            matches!(
                found.status,
                GatewayStatus::Silent | GatewayStatus::Unreachable | GatewayStatus::Prohibited
            )
        });
        if !has_failed_remotely {
            return false;
        }
        let Some(address) = result.address else {
            return false;
        };
        let interface = self.settings.storage_interface.as_deref();
        let egress = Routes::open()
            .ok()
            .and_then(|mut routes| routes.egress(address, None, interface));
        let source = egress.map(|(_, source)| source);
        self.traffic.contradicts(
            &FailedProbe {
                name,
                address,
                source,
            },
            now,
        )
    }

    /// Builds the `storage_connectivity` sample, or `pollster.failed` if there is no verdict.
    fn verdict_sample(&self, verdict: Result<Storage, FailReason>, at: UtcTime) -> Sample {
        let verdict = match verdict {
            Ok(verdict) => verdict,
            Err(reason) => return failed(&self.host, VERDICT, reason, at),
        };
        let volume = (verdict == Storage::Reachable).into();
        let mut sample = Sample::of_host(meters::STORAGE_CONNECTIVITY, volume, &self.host, at);
        if let Storage::Lost(lost) = verdict
            && !lost.is_empty()
        {
            let lost = Value::List(lost.into_iter().map(Value::from).collect());
            sample.metadata.insert(LOST_STORAGE.to_owned(), lost);
        }
        sample
    }

    /// Builds the samples of a service or path probe. They are the same as a gateway's samples, but include the error
    /// and omit the loss ratio.
    fn probe_samples(&self, probe: &ProbeReport, at: UtcTime) -> Vec<Sample> {
        let mut samples = self.gateway_samples(&probe.name, &probe.result, at);
        samples.retain(|sample| sample.meter != meters::GATEWAY_LOSS_RATIO);
        for sample in &mut samples {
            sample.metadata.remove("loss_threshold");
            if let Some(error) = probe.error.as_deref() {
                sample.metadata.insert("error".to_owned(), error.into());
            }
            if let Some(storage) = probe.stored_on() {
                sample
                    .metadata
                    .insert("stored_on".to_owned(), storage.into());
            }
        }
        samples
    }

    /// Builds a gateway's samples of status, loss ratio and round-trip time, or `pollster.failed` if it has no result.
    fn gateway_samples(&self, name: &str, gateway: &GatewayVerdict, at: UtcTime) -> Vec<Sample> {
        let result = match gateway.verdict {
            Ok(result) => result,
            Err(reason) => {
                return vec![failed(&self.host, &format!("{GATEWAY}/{name}"), reason, at)];
            }
        };
        let mut metadata = metadata([("node", (&*self.host).into()), ("gateway", name.into())]);
        // The dashboard plots this threshold. It is a string, like `interval`.
        let threshold = self.settings.accepted_loss().to_string();
        metadata.insert("loss_threshold".to_owned(), threshold.into());
        // For a gateway configured by name, record which address was probed.
        let is_host_name = storage_probe::address(name).is_none();
        if is_host_name && let Some(address) = gateway.address {
            metadata.insert("address".to_owned(), address.to_string().into());
        }
        let resource = format!("{}/{name}", self.host);
        let sample = |meter, volume| Sample::new(meter, volume, &*resource, at, metadata.clone());
        let status = Volume::Int(result.status.code());
        let loss_ratio = Volume::ratio(result.loss_ratio);
        let mut samples = Vec::with_capacity(3);
        samples.push(sample(meters::GATEWAY_STATUS, status));
        samples.push(sample(meters::GATEWAY_LOSS_RATIO, loss_ratio));
        if let Some(rtt) = result.rtt {
            let micros = i64::try_from(rtt.as_micros()).unwrap_or(i64::MAX);
            samples.push(sample(meters::GATEWAY_RTT, Volume::Int(micros)));
        }
        samples
    }
}

impl Pollster for StoragePollster {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let started = clock::now();
        // A one-shot poll runs its probes after the pings. A regular poll overlaps the two to save time.
        if !self.is_one_shot {
            self.probes.before_pings(started);
        }
        let (gateways, pings) = match self.round() {
            Ok(gateways) => {
                let pings = self.ping_verdict(&gateways);
                (gateways, pings)
            }
            Err(reason) => (Vec::new(), Err(reason)),
        };
        let mut probes = if self.is_one_shot {
            self.probes.once()
        } else {
            let deadline = started + self.probe_wait_limit();
            self.probes.after_pings(pings, started, deadline)
        };

        let at = clock::utc();
        let verdict = self.verdict(pings, &gateways, &mut probes);
        let mut samples = vec![self.verdict_sample(verdict, at)];
        for (name, gateway) in self.gateways().iter().zip(&gateways) {
            samples.extend(self.gateway_samples(name, gateway, at));
        }
        for probe in &probes {
            if probe.is_relevant() && !probe.is_pending {
                samples.extend(self.probe_samples(probe, at));
            }
        }
        samples
    }

    fn record(&mut self, labels: [&str; 2]) {
        attempt::record(std::mem::take(&mut self.ping_rounds.ping_counts), labels);
    }
}

/// Looks up the route to a gateway without probing it. Returns the local path under the current settings, including
/// route details, and the most direct route over which the gateway has answered.
pub(crate) fn check_route(
    gateway: IpAddr,
    settings: &ComputeSettings,
    memory: &SharedMemory,
) -> io::Result<(LocalPath, Option<BestRoute>)> {
    let source = settings.source_for(gateway);
    let interface = settings.storage_interface.as_deref();
    let path = Routes::open()?.path_and_route(gateway, source, interface)?;
    let best = memory.best_route(&gateway_key(gateway, settings));
    Ok((path, best))
}

/// The real network of this node, for one round.
struct LocalNetwork<'a> {
    settings: &'a ComputeSettings,
    ping_plan: Plan,
}

impl Network for LocalNetwork<'_> {
    fn path(&mut self, target: IpAddr, interface: Option<&str>) -> Result<LocalPath, FailReason> {
        let to_reason = |error: io::Error| reason_of(&error);
        let mut routes = Routes::open().map_err(to_reason)?;
        // Reject the node's own addresses: an isolated node may have taken over the gateway's address, and would then
        // answer its own pings. Loopback addresses are allowed for trials on a single machine.
        if !target.is_loopback() && routes.is_ours(target).map_err(to_reason)? {
            return Err(FailReason::OwnAddress);
        }
        let source = self.settings.source_for(target);
        let path = routes.path_and_route(target, source, interface);
        path.map_err(to_reason)
    }

    fn probe(&mut self, targets: Vec<ProbeTarget>) -> ProbeResults {
        prober::probe(
            self.ping_plan,
            targets,
            &self.settings.storage_source_address,
        )
    }

    fn subnet_of(&mut self, local: IpAddr) -> SourceNetwork {
        routes::subnet_of(local)
    }
}

#[cfg(test)]
pub(super) mod tests;
