//! Prints the agent's effective configuration for `--check-config`.

use std::time::Duration;

use ha_app::{DaemonError, check_config, output};
use ha_config::pipeline::Pipeline;
use ha_config::{SetOption, Settings};

use super::self_fencing;
use crate::pipeline_file;
use crate::pollsters::storage::VERDICT;
use crate::pollsters::{PollsterEntry, active, ipmi, libvirt};

/// Prints what the agent would run (see [`print_part`]), followed by the daemon settings.
pub(crate) fn print(
    settings: &Settings,
    pipeline: &Pipeline,
    options: &[SetOption],
) -> Result<(), DaemonError> {
    print_part(settings, pipeline)?;
    check_config::print_daemon(settings, options)
}

/// Prints the sources, pollsters and publishers that the agent would run.
pub fn print_part(settings: &Settings, pipeline: &Pipeline) -> Result<(), DaemonError> {
    let compute = &settings.compute;
    let (host, state_path) = (&settings.host, settings.state_path.display());
    output::print_line!("host {host}, state in {state_path}")?;
    match compute.storage_server_address.as_slice() {
        [] => output::print_line!("gateways none")?,
        gateways => output::print_line!("gateways {}", gateways.join(", "))?,
    }
    for source in &pipeline.sources {
        let (name, interval, sinks) = (&source.name, source.interval, source.sinks.join(", "));
        output::print_line!("source {name} every {interval:?} to {sinks}")?;
        let pollsters: Vec<_> = active(source, pipeline, settings).collect();
        let runs = |names: &[&str]| {
            pollsters
                .iter()
                .any(|pollster| names.contains(&pollster.name()))
        };
        for pollster in &pollsters {
            output::print_line!("  pollster {}", pollster.name())?;
            print_command(*pollster, settings, source.interval)?;
        }
        pipeline_file::print_hosts(source, settings)?;
        if runs(&[VERDICT, crate::pollsters::hosts::NAME]) {
            let timeout = ha_config::effective_timeout(source.interval, compute);
            let (count, apart) = (compute.ping_count, compute.ping_interval);
            output::print_line!("  {count} probes, {apart:?} apart, timeout {timeout:?}")?;
        }
        if runs(&libvirt::POLLSTERS) {
            let (uri, timeout) = (settings.libvirt.uri(), settings.libvirt.libvirt_timeout);
            output::print_line!("  queries libvirt at {uri}, timeout {timeout:?}")?;
        }
    }
    for sink in &pipeline.sinks {
        for publisher in &sink.publishers {
            output::print_line!("sink {} publishes to {}", sink.name, publisher.url())?;
        }
    }
    if let Some(plan) = self_fencing::plan(pipeline, settings) {
        output::print_line!("{}", plan.unwrap_or_else(|why_not| why_not))?;
    }
    if let Some(address) = settings.agent.http_listen {
        output::print_line!("serves /healthz, /readyz and /metrics on {address}")?;
    }
    Ok(())
}

/// Prints a pollster's command and timeout. The arguments are omitted because they may contain secrets.
fn print_command(
    pollster: PollsterEntry<'_>,
    settings: &Settings,
    interval: Duration,
) -> Result<(), DaemonError> {
    let (command, configured, option) = match pollster {
        PollsterEntry::Plugin(spec) => {
            (&spec.command, settings.plugins.timeout, "[plugins] timeout")
        }
        PollsterEntry::BuiltIn(entry) if entry.name == ipmi::NAME => (
            &settings.ipmi.command,
            settings.ipmi.timeout,
            "[ipmi] timeout",
        ),
        PollsterEntry::BuiltIn(_) => return Ok(()),
    };
    let effective = configured.min(interval);
    let (program, arguments) = (&command.program, command.arguments.len());
    output::print_line!(
        "    runs {program} with {arguments} arguments, killed after {effective:?}"
    )?;
    if effective < configured {
        output::print_line!(
            "    timeout limited to the source's interval; {option} is {configured:?}"
        )?;
    }
    Ok(())
}
