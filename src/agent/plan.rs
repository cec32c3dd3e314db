//! Prints the agent's effective configuration for `--check-config`.

use std::time::Duration;

use ha_app::{DaemonError, check_config, output};
use ha_config::pipeline::{Pipeline, Source};
use ha_config::{SetOption, Settings};

use super::self_fencing;
use crate::pipeline_file;
use crate::pollsters::storage::VERDICT as STORAGE_POLLSTER;
use crate::pollsters::{PollsterEntry, hosts, ipmi, libvirt, pollsters_to_run};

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
    let host = &settings.host;
    let state_path = settings.state_path.display();
    output::print_line!("host {host}, state in {state_path}")?;
    match compute.storage_server_address.as_slice() {
        [] => output::print_line!("gateways none")?,
        gateways => output::print_line!("gateways {}", gateways.join(", "))?,
    }
    for source in &pipeline.sources {
        print_source(source, settings, pipeline)?;
    }
    for sink in &pipeline.sinks {
        for publisher in &sink.publishers {
            output::print_line!("sink {} publishes to {}", sink.name, publisher.url())?;
        }
    }
    if let Some(plan) = self_fencing::plan(pipeline, settings) {
        match plan {
            Ok(description) => output::print_line!("{description}")?,
            Err(why_unusable) => output::print_line!("{why_unusable}")?,
        }
    }
    if let Some(address) = settings.agent.http_listen {
        output::print_line!("serves /healthz, /readyz and /metrics on {address}")?;
    }
    Ok(())
}

/// Prints a source, its pollsters and the settings that they use.
fn print_source(
    source: &Source,
    settings: &Settings,
    pipeline: &Pipeline,
) -> Result<(), DaemonError> {
    let Source { name, interval, .. } = source;
    let sinks = source.sinks.join(", ");
    output::print_line!("source {name} every {interval:?} to {sinks}")?;
    let pollsters: Vec<_> = pollsters_to_run(source, pipeline, settings).collect();
    for pollster in &pollsters {
        output::print_line!("  pollster {}", pollster.name())?;
        print_command(*pollster, settings, source.interval)?;
    }
    pipeline_file::print_hosts(source, settings)?;

    let runs_any = |names: &[&str]| {
        pollsters
            .iter()
            .any(|pollster| names.contains(&pollster.name()))
    };
    if runs_any(&[STORAGE_POLLSTER, hosts::NAME]) {
        let timeout = ha_config::effective_timeout(source.interval, &settings.compute);
        let count = settings.compute.ping_count;
        let spacing = settings.compute.ping_interval;
        output::print_line!("  {count} probes, {spacing:?} apart, timeout {timeout:?}")?;
    }
    if runs_any(&libvirt::POLLSTERS) {
        let uri = settings.libvirt.uri();
        let timeout = settings.libvirt.libvirt_timeout;
        output::print_line!("  queries libvirt at {uri}, timeout {timeout:?}")?;
    }
    Ok(())
}

/// Prints a pollster's command and timeout. The arguments are omitted because they may contain secrets.
fn print_command(
    pollster: PollsterEntry<'_>,
    settings: &Settings,
    interval: Duration,
) -> Result<(), DaemonError> {
    let (command, configured_timeout, option) = match pollster {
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
    let timeout = configured_timeout.min(interval);
    let program = &command.program;
    let arguments = command.arguments.len();
    output::print_line!("    runs {program} with {arguments} arguments, killed after {timeout:?}")?;
    if timeout < configured_timeout {
        output::print_line!(
            "    timeout limited to the source's interval; {option} is {configured_timeout:?}"
        )?;
    }
    Ok(())
}
