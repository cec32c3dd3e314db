//! Loads the pipeline file, adds the external probe targets from `hosts_file`, and checks both against the pollsters.

use ha_app::files;
use ha_app::{DaemonError, output};
use ha_config::pipeline::{self, Against, Pipeline, Publisher, Source};
use ha_config::{Namespace, Problem, Settings, Severity, settle};
use ha_model::meters;

use crate::pollsters::hosts::NAME as HOSTS_POLLSTER;
use crate::pollsters::hosts::list::{HostAddress, List};
use crate::pollsters::ping::round::PROBES_MAX;
use crate::pollsters::{known_meters, pollsters_of};

/// Loads the pipeline, and appends its non-fatal problems to `warnings`. With `strict`, unknown names are errors.
pub fn load(
    settings: &Settings,
    strict: bool,
    warnings: &mut Vec<Problem>,
) -> Result<Pipeline, DaemonError> {
    let parse_options = Against {
        meters: known_meters(&settings.plugins.pollster),
        topic: settings.publisher_notifier.metering_topic.clone(),
        collectors: settings.publisher.collectors.clone(),
        strict,
    };
    let file = files::read(&settings.pipeline_cfg_file)?;
    let parsed = pipeline::parse(&file.path, &file.text, &parse_options);
    let (mut pipeline, mut problems) = parsed.map_err(DaemonError::Config)?;
    // Only a central agent reads `hosts_file`: a compute node may have a copy of a controller's configuration.
    if settings.polling_namespaces.contains(&Namespace::Central) {
        problems.extend(add_hosts(settings, &mut pipeline)?);
    }
    problems.extend(check_storage_targets(settings, &pipeline));

    // `settle` fails if any problem is an error.
    let (pipeline, non_fatal) = settle(pipeline, problems).map_err(DaemonError::Config)?;
    warnings.extend(non_fatal);
    // Only a `notifier://` publisher needs valid settings for the message broker.
    let mut publishers = pipeline.sinks.iter().flat_map(|sink| &sink.publishers);
    if publishers.any(|publisher| matches!(publisher, Publisher::Notifier(_))) {
        files::usable_broker(settings)?;
    }
    Ok(pipeline)
}

/// Returns a warning if storage is polled but there is nothing to probe, and an error if there are too many gateways.
fn check_storage_targets(settings: &Settings, pipeline: &Pipeline) -> Vec<Problem> {
    let option = "[compute] storage_server_address";
    let gateway_count = settings.compute.storage_server_address.len();
    let has_storage_targets = gateway_count > 0
        || settings.compute.storage_discovery
        || !settings.compute.storage_paths.is_empty();
    let polls_storage = pipeline.sources.iter().any(|source| {
        pollsters_of(source, settings)
            .any(|pollster| pollster.name() == meters::STORAGE_CONNECTIVITY.name)
    });

    let mut problems = Vec::new();
    if polls_storage && !has_storage_targets {
        let message = "no storage gateways are configured, so this node cannot detect a storage outage; \
                       list their addresses here, or set storage_discovery";
        problems.push(Problem::new(Severity::Warning, message).about(option));
    }
    if let Some(error) = check_probe_count(settings, gateway_count, "(gateways times ping_count)") {
        problems.push(error.about(option));
    }
    problems
}

/// Adds the hosts in `hosts_file` to the resources of every source that runs external probes.
fn add_hosts(settings: &Settings, pipeline: &mut Pipeline) -> Result<Vec<Problem>, DaemonError> {
    let mut file_hosts = List::default();
    let mut problems = Vec::new();
    if let Some(path) = &settings.central.hosts_file {
        let file = files::read(path)?;
        problems = file_hosts.read_file(&file.path, &file.text);
    }
    let mut any_source_probes_hosts = false;
    for source in &mut pipeline.sources {
        if !probes_hosts(source, settings) {
            continue;
        }
        any_source_probes_hosts = true;
        // Merge the source's own resources into a copy of the file's hosts, which also detects conflicts between them.
        let mut list = file_hosts.clone();
        problems.extend(list.read_resources(
            &settings.pipeline_cfg_file,
            &source.name,
            &source.resources,
        ));
        source.resources = list.targets().map(HostAddress::to_string).collect();
        let explanation = format!("of source {} (addresses times ping_count)", source.name);
        if let Some(error) = check_probe_count(settings, source.resources.len(), &explanation) {
            problems.push(error.about("[compute] ping_count"));
        }
    }
    if settings.central.hosts_file.is_some() && !any_source_probes_hosts {
        let message =
            format!("has no effect: no source in pipeline_ha.yaml polls {HOSTS_POLLSTER}");
        let problem = Problem::new(Severity::Warning, message);
        problems.push(problem.about("[central] hosts_file"));
    }
    Ok(problems)
}

/// Prints the targets of a source's external probes, for `--check-config`.
pub(crate) fn print_hosts(source: &Source, settings: &Settings) -> Result<(), DaemonError> {
    if !probes_hosts(source, settings) {
        return Ok(());
    }
    for url in &source.resources {
        if let Ok(HostAddress {
            host,
            network,
            address,
        }) = HostAddress::from_url(url)
        {
            output::print_line!("  probes {host} on {network}: {address}")?;
        }
    }
    Ok(())
}

fn probes_hosts(source: &Source, settings: &Settings) -> bool {
    pollsters_of(source, settings).any(|entry| entry.name() == HOSTS_POLLSTER)
}

/// Returns an error if pinging this many addresses would exceed [`PROBES_MAX`]. `explanation` is the part of the
/// message that shows how the probes were counted.
fn check_probe_count(settings: &Settings, addresses: usize, explanation: &str) -> Option<Problem> {
    let probes = addresses * usize::from(settings.compute.ping_count);
    if probes <= PROBES_MAX {
        return None;
    }
    let message =
        format!("found {probes} probes per round {explanation}, expected at most {PROBES_MAX}");
    Some(Problem::new(Severity::Error, message))
}
