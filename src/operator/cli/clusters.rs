//! `compute-ha clusters`: derives each host's `[compute] cluster` from Nova's availability zones or aggregates.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use ha_app::format::print_result;
use ha_app::{ConfigArgs, DaemonError, Format, check_config, signals};
use ha_config::Scope;
use ha_decider::nova::{Aggregate, Nova};
use ha_support::text::printable;
use serde::Serialize;

/// The arguments of `compute-ha clusters`.
#[derive(Debug, Args)]
pub struct ClustersArgs {
    /// What names a host's cluster
    #[arg(long, value_enum, default_value_t = Source::Zone)]
    from: Source,

    /// With --from aggregate, use the value of this metadata key instead of the aggregate's name, and ignore
    /// aggregates without it
    #[arg(long, value_name = "KEY")]
    key: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Source {
    /// The host's availability zone
    Zone,
    /// The host's aggregate
    Aggregate,
}

/// The command's output. The JSON field name is a stable interface.
#[derive(Serialize)]
struct Listing {
    /// The cluster of each host that has one, by the host's name in Nova.
    clusters: BTreeMap<String, String>,
}

/// Runs the command.
pub fn run(config: &ConfigArgs, args: &ClustersArgs) -> Result<(), DaemonError> {
    if config.check_config {
        return check_config::load(config, Scope::Operator).map(drop);
    }
    if args.key.is_some() && args.from == Source::Zone {
        return Err(failed("--key needs --from aggregate"));
    }
    let decider = super::decider_settings(config)?.decider;
    let path = decider
        .clouds_file
        .ok_or_else(|| failed("[decider] clouds_file is empty"))?;
    let clusters = signals::runtime()?.block_on(async {
        let nova = Nova::from_clouds_yaml(&path, decider.cloud.as_deref(), decider.api_timeout)
            .map_err(failed)?;
        read_clusters(&nova, args).await
    })?;
    let listing = Listing { clusters };
    print_result(args.format, &listing, |_| render_table(&listing))
}

fn render_table(listing: &Listing) -> String {
    let mut text = String::new();
    for (host, cluster) in &listing.clusters {
        text += &format!("{}  {}\n", printable(host), printable(cluster));
    }
    text
}

/// Asks Nova for the cluster of each host.
async fn read_clusters(
    nova: &Nova,
    args: &ClustersArgs,
) -> Result<BTreeMap<String, String>, DaemonError> {
    match args.from {
        Source::Zone => {
            let services = nova
                .services()
                .await
                .map_err(|error| failed(error.message))?;
            let mut clusters = BTreeMap::new();
            for service in services {
                if let Some(zone) = service.zone {
                    clusters.insert(service.host, zone);
                }
            }
            Ok(clusters)
        }
        Source::Aggregate => {
            let aggregates = nova
                .aggregates()
                .await
                .map_err(|error| failed(error.message))?;
            clusters_from_aggregates(&aggregates, args.key.as_deref()).map_err(failed)
        }
    }
}

/// Maps each host to its cluster: the name of its aggregate or, with `key`, that aggregate's metadata value. Fails if a
/// host would be in two clusters.
fn clusters_from_aggregates(
    aggregates: &[Aggregate],
    key: Option<&str>,
) -> Result<BTreeMap<String, String>, String> {
    let mut clusters = BTreeMap::new();
    for aggregate in aggregates {
        let name = match key {
            Some(key) => aggregate.metadata.get(key),
            None => Some(&aggregate.name),
        };
        let Some(name) = name else {
            continue;
        };
        for host in &aggregate.hosts {
            if let Some(other) = clusters.insert(host.clone(), name.clone())
                && other != *name
            {
                return Err(format!(
                    "{host:?} would be in both {other:?} and {name:?}; give one aggregate of each host a metadata \
                     key, and name it with --key"
                ));
            }
        }
    }
    Ok(clusters)
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("deriving the clusters", cause)
}
