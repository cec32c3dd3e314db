//! Combines the results of service and path probes with the ping verdict.
//!
//! Pure: no I/O and no clock.
//!
//! A backend is lost if too few of its probes respond for `storage_quorum`. A service is *unused* if nothing on this
//! node depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_config::Quorum;
use ha_model::storage_probe::{ANY_STORAGE, LOCAL_DISK, ProbeKind, backend};
use ha_model::{FailReason, GatewayStatus};

use crate::pollsters::ping::verdict::{PingResult, PingVerdict};
use crate::pollsters::storage::judge::{self, GatewayVerdict};

/// The result of one probe attempt. A failure counts as a loss only if the target has answered before.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Outcome {
    /// `Ok` if the target is known to be up or lost, and otherwise the reason why its state is unknown.
    pub(super) verdict: PingVerdict,
    /// The error message, which is more specific than the status or reason.
    pub(super) error: Option<String>,
    /// Whether the target is on this node, so that its reply is not evidence about the network.
    pub(super) is_local: bool,
}

impl Outcome {
    pub(super) fn up(rtt: Duration, is_local: bool) -> Self {
        Outcome {
            verdict: Ok(PingResult {
                status: GatewayStatus::Answered,
                loss_ratio: 0.0,
                rtt: Some(rtt),
            }),
            error: None,
            is_local,
        }
    }

    /// Creates the outcome of a failed probe. The target is lost if it has answered before, and unknown otherwise.
    pub(super) fn failed(status: GatewayStatus, error: &str, has_answered: bool) -> Self {
        let lost = PingResult {
            status,
            loss_ratio: 1.0,
            rtt: None,
        };
        let verdict = if has_answered {
            Ok(lost)
        } else {
            Err(FailReason::NeverAnswered)
        };
        Outcome {
            verdict,
            error: Some(error.to_owned()),
            is_local: false,
        }
    }

    pub(super) fn unknown(reason: FailReason, error: &str) -> Self {
        Outcome {
            verdict: Err(reason),
            error: Some(error.to_owned()),
            is_local: false,
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.verdict.is_ok_and(|result| !result.is_up())
    }
}

/// A configured service or path after a round.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ProbeReport {
    /// The probe's name, such as `nfs://10.0.0.5:2049` or `path:/mnt/data/probe`.
    pub(crate) name: String,
    /// The latest result, in the same form as that of a pinged gateway.
    pub(crate) result: GatewayVerdict,
    /// The error message, which is more specific than the status or reason.
    pub(crate) error: Option<String>,
    /// Whether the first attempt is still running, so that there is nothing to report yet.
    pub(crate) is_pending: bool,
    /// Whether the target is on this node.
    pub(crate) is_local: bool,
    /// Whether the probe has reached the target over the network since the pings started failing.
    pub(crate) is_reached: bool,
    /// Whether nothing on this node uses the service, so that it is probed only for the instances of other hosts.
    pub(crate) is_unused: bool,
    /// The entries to add to `lost_storage` if the target is lost.
    pub(crate) storage: Vec<String>,
}

impl ProbeReport {
    /// Identifies the backing storage, so that the decider can check whether two hosts probe the same storage under
    /// this name.
    pub(crate) fn stored_on(&self) -> Option<String> {
        if self.is_local {
            return Some(LOCAL_DISK.to_owned());
        }
        let is_path = ProbeKind::of(&self.name) == ProbeKind::Path;
        if !is_path || self.storage.is_empty() {
            return None;
        }
        Some(self.storage.join(","))
    }

    /// Whether the result should be reported and count towards the verdict. A service that this node does not use and
    /// that has never responded is ignored, because it may be in another zone that the node is not meant to reach.
    pub(crate) fn is_relevant(&self) -> bool {
        !self.is_unused || self.result.has_answered
    }

    fn is_up(&self) -> bool {
        self.result.verdict.is_ok_and(|result| result.is_up())
    }

    fn is_lost(&self) -> bool {
        self.result.verdict.is_ok_and(|result| !result.is_up())
    }
}

/// The verdict on the node's storage, which is published as `storage_connectivity`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Storage {
    Reachable,
    /// Storage is lost. Holds the entries of `lost_storage`, which are empty if the verdict is based only on pings.
    Lost(BTreeSet<String>),
}

/// Returns the storage verdict of a round. `pings` is the verdict of the gateway pings alone: whether enough gateways
/// answered, or the reason why that is unknown.
pub(crate) fn combine(
    pings: Result<bool, FailReason>,
    probes: &[ProbeReport],
    quorum: Quorum,
) -> Result<Storage, FailReason> {
    let probes: Vec<&ProbeReport> = probes.iter().filter(|probe| probe.is_relevant()).collect();
    let pings_failed = pings == Ok(false);

    // One lost backend makes storage lost, whatever else responds.
    if let Some(mut lost) = storage_of_lost_backends(&probes, quorum) {
        let is_whole_network_down = pings_failed && !probes.iter().any(|probe| probe.is_reached);
        if is_whole_network_down {
            // Storage that has no probe of its own is then lost too.
            lost.insert(ANY_STORAGE.to_owned());
        }
        return Ok(Storage::Lost(lost));
    }

    // Failed pings are overridden only by a recent reply from another machine, which points to an ICMP filter.
    let has_recent_reply = probes.iter().any(|probe| probe.is_up() && probe.is_reached);
    if pings_failed && !has_recent_reply {
        return Ok(Storage::Lost(BTreeSet::new()));
    }

    // Give no verdict until each known target has been probed once, so that a restart or reload during an outage does
    // not report a recovery.
    let awaits_first_result = probes
        .iter()
        .any(|probe| probe.is_pending && probe.result.has_answered);
    if awaits_first_result {
        return Err(FailReason::NoQuorum);
    }

    let is_any_probe_up = probes.iter().any(|probe| probe.is_up());
    match pings {
        // The pings succeeded, or a recent reply has overridden their failure.
        Ok(_) => Ok(Storage::Reachable),
        Err(_) if is_any_probe_up => Ok(Storage::Reachable),
        // No gateway is configured for pings, so only the probes can explain the missing verdict.
        Err(FailReason::NotConfigured) if !probes.is_empty() => {
            Err(judge::why_no_verdict(&results_of(&probes)))
        }
        Err(reason) => Err(reason),
    }
}

/// Returns the `lost_storage` entries of the failed probes in all lost backends, or `None` if no backend is lost.
fn storage_of_lost_backends(probes: &[&ProbeReport], quorum: Quorum) -> Option<BTreeSet<String>> {
    let mut backends: BTreeMap<&str, Vec<&ProbeReport>> = BTreeMap::new();
    for &probe in probes {
        let members = backends.entry(backend(&probe.name)).or_default();
        members.push(probe);
    }
    backends.retain(|_, members| is_backend_lost(members, quorum));
    if backends.is_empty() {
        return None;
    }
    let lost_probes = backends.values().flatten().filter(|probe| probe.is_lost());
    Some(
        lost_probes
            .flat_map(|probe| probe.storage.clone())
            .collect(),
    )
}

/// Returns whether too few servers of a storage backend respond.
fn is_backend_lost(members: &[&ProbeReport], quorum: Quorum) -> bool {
    let used: Vec<&ProbeReport> = members
        .iter()
        .copied()
        .filter(|probe| !probe.is_unused)
        .collect();
    let (counted, quorum) = if used.is_empty() {
        // Unused servers may belong to several clusters, for which a common quorum makes no sense. One reply is enough.
        (members, Quorum::Any)
    } else {
        // An unused server must neither cause nor hide a loss.
        (used.as_slice(), quorum)
    };

    // A server on this node, such as a Ceph monitor on a converged host, counts towards the quorum. But it still
    // answers when the network is down, so storage is also lost if all remote servers are.
    let remote: Vec<&ProbeReport> = counted
        .iter()
        .copied()
        .filter(|probe| !probe.is_local)
        .collect();
    misses_quorum(counted, quorum.among(counted.len())) || misses_quorum(&remote, Quorum::Any)
}

/// Whether so many targets are lost that the quorum cannot be met. False if that is still unknown.
fn misses_quorum(probes: &[&ProbeReport], quorum: Quorum) -> bool {
    judge::storage(&results_of(probes), quorum) == Some(false)
}

fn results_of(probes: &[&ProbeReport]) -> Vec<GatewayVerdict> {
    probes.iter().map(|probe| probe.result).collect()
}

#[cfg(test)]
mod tests {
    use Quorum::{Any, AtLeast, Majority};

    use super::*;

    const NO_PINGS: Result<bool, FailReason> = Err(FailReason::NotConfigured);

    /// Builds probe reports from space-separated `KIND=STATE` pairs, such as `nfs=up`. A `?` marks an unused one.
    fn probes(text: &str) -> Vec<ProbeReport> {
        let probe = |(index, word): (usize, &str)| {
            let (kind, state) = word.trim_end_matches('?').split_once('=').unwrap();
            let outcome = match state {
                "up" | "stale" | "local" => Outcome::up(Duration::ZERO, state == "local"),
                "cut" | "frozen" => Outcome::failed(GatewayStatus::Silent, "", true),
                "never" => Outcome::failed(GatewayStatus::Silent, "", false),
                _ => Outcome::unknown(FailReason::SystemError, ""),
            };
            ProbeReport {
                name: match kind {
                    "path" => format!("path:/{index}"),
                    _ => format!("{kind}://host:{index}"),
                },
                result: GatewayVerdict {
                    address: None,
                    verdict: outcome.verdict,
                    has_answered: state != "never",
                },
                error: None,
                is_pending: state == "pending",
                is_local: outcome.is_local,
                is_reached: matches!(state, "up" | "frozen"),
                is_unused: word.ends_with('?'),
                storage: vec![kind.to_owned()],
            }
        };
        text.split_whitespace().enumerate().map(probe).collect()
    }

    #[test]
    fn verdicts_combine_backends_and_pings() {
        #[rustfmt::skip]
        let table = [
            (Ok(true), "", Any, "1"),
            (Ok(false), "", Any, "0"),
            (NO_PINGS, "", Any, "not_configured"),
            // One lost backend makes storage lost, even if other targets respond.
            (Ok(true), "nfs=frozen ceph=up", Any, "0 nfs"),
            (Ok(true), "path=up path=cut", Any, "0 path"),
            (Ok(false), "nfs=frozen", Any, "0 nfs"),
            (Ok(false), "nfs=cut", Any, "0 * nfs"),
            (Err(FailReason::TimersLate), "nfs=cut", Any, "0 nfs"),
            // The quorum applies to each backend.
            (Ok(true), "ceph=cut ceph=cut ceph=up", Any, "1"),
            (Ok(true), "ceph=cut ceph=cut ceph=up nfs=up nfs=up", Majority, "0 ceph"),
            (Ok(true), "ceph=cut ceph=up ceph=up", Majority, "1"),
            (Ok(true), "nfs=cut", AtLeast(2), "0 nfs"),
            (Ok(true), "nfs=cut nfs=fault", Any, "1"),
            (Ok(true), "nfs=cut nfs=never", Any, "0 nfs"),
            // One of the Ceph monitors runs on this node.
            (Ok(true), "ceph=local ceph=up ceph=cut", Majority, "1"),
            (NO_PINGS, "ceph=local ceph=cut ceph=cut", Any, "0 ceph"),
            // Cinder has clusters that this node does not use.
            (NO_PINGS, "ceph=up ceph=cut? ceph=cut?", Majority, "1"),
            (NO_PINGS, "ceph=cut ceph=up?", Any, "0 ceph"),
            (NO_PINGS, "ceph=up? ceph=cut? ceph=cut?", Majority, "1"),
            (NO_PINGS, "ceph=cut? ceph=never?", Any, "0 ceph"),
            (NO_PINGS, "ceph=never?", Any, "not_configured"),
            // Failed pings are overridden only by a recent reply from another machine.
            (Ok(false), "nfs=up", Any, "1"),
            (Ok(false), "nfs=stale", Any, "0"),
            (Ok(false), "path=local", Any, "0"),
            (Ok(false), "nfs=never path=fault nfs=pending", Any, "0"),
            // Inconclusive probes.
            (Ok(true), "nfs=never path=fault", Any, "1"),
            (Ok(true), "nfs=pending", Any, "no_quorum"),
            (NO_PINGS, "nfs=never", Any, "never_answered"),
            (NO_PINGS, "nfs=never path=local", Any, "1"),
            (Err(FailReason::OutputBlocked), "nfs=up", Any, "1"),
            (Err(FailReason::OutputBlocked), "nfs=fault", Any, "output_blocked"),
        ];
        for (pings, text, quorum, expected) in table {
            let verdict = match combine(pings, &probes(text), quorum) {
                Ok(Storage::Reachable) => "1".to_owned(),
                Ok(Storage::Lost(lost)) => {
                    format!("0 {}", lost.into_iter().collect::<Vec<_>>().join(" "))
                }
                Err(reason) => reason.to_string(),
            };
            assert_eq!(verdict.trim(), expected, "{pings:?}, {text}, {quorum}");
        }
    }
}
