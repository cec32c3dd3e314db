//! Implements the fence agents' protocol: `name=value` lines on stdin, and the result in the exit code.
//!
//! A fence agent is a program, such as `fence_ipmilan`, that reads or switches a host's power through one device: a
//! BMC, or a power distribution unit (PDU). A PDU has several outlets, which the agents call plugs.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_decider_core::{Failure, FailureKind, Power};

use super::catalog::{Effect, effect_of};
use super::device::{Device, program_name};
use super::options::canonical_name;
use super::process::{self, Deadline, Invocation, Output, RunError};
use super::secrets::Handover;

/// The exit codes of the action `status`.
const EXIT_ON: i32 = 0;
const EXIT_OFF: i32 = 2;

/// How long an agent may take to print its metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);

/// One invocation of a fence agent. Each outlet gets its own invocation, because some agents control only the first of
/// several outlets and still report success.
#[derive(Clone, Copy)]
struct Call<'a> {
    device: &'a Device,
    plug: Option<&'a str>,
    action: &'a str,
}

/// Returns the description and power state of each outlet. The reads are sequential, because many PDUs allow only one
/// session at a time.
pub(super) async fn status(
    device: &Device,
    deadline: Deadline,
) -> Result<Vec<(String, Power)>, Failure> {
    let mut outlets = Vec::new();
    for call in calls_per_outlet(device, "status") {
        let output = run(call, deadline).await?;
        let lines = output.stdout.lines().map(str::trim);
        let states: Vec<_> = lines.filter(|line| line.starts_with("Status:")).collect();
        // `EXIT_OFF` alone does not mean "off", because agents also return it for invalid arguments.
        let power = match (output.code, &states[..]) {
            (Some(EXIT_ON), ["Status: ON"]) => Power::On,
            (Some(EXIT_OFF), ["Status: OFF"]) => Power::Off,
            _ => return Err(unexpected_output(call, &output)),
        };
        outlets.push((device.describe_plug(call.plug), power));
    }
    Ok(outlets)
}

/// Powers each outlet on or off, and continues even if an outlet fails. Returns whether each was in that state already,
/// which the agents' common library prints.
pub(super) async fn switch(
    device: &Device,
    power: Power,
    deadline: Deadline,
) -> Vec<Result<bool, Failure>> {
    let mut results = Vec::new();
    for call in calls_per_outlet(device, power.as_str()) {
        let result = match run(call, deadline).await {
            Ok(output) if output.code == Some(0) => Ok(output.stdout.contains("Success: Already")),
            Ok(output) => Err(unexpected_output(call, &output)),
            Err(failure) => Err(failure),
        };
        results.push(result);
    }
    results
}

fn calls_per_outlet<'a>(device: &'a Device, action: &'a str) -> Vec<Call<'a>> {
    let call = |plug| Call {
        device,
        plug,
        action,
    };
    device.plugs().into_iter().map(call).collect()
}

/// Returns the name or path of the `ipmitool` program for an IPMI device.
pub(super) fn ipmitool(device: &Device) -> &str {
    device.option("ipmitool_path").unwrap_or("ipmitool")
}

/// Checks that a fence agent is installed, and that its metadata declares every option that these devices use.
pub(super) async fn installation_problems(agent: &str, devices: &[&Device]) -> Vec<String> {
    let invocation = Invocation {
        program: agent,
        input: "action=metadata\n".to_owned(),
        ..Invocation::default()
    };
    let output = match process::run(&invocation, Deadline::after(METADATA_TIMEOUT)).await {
        Ok(output) => output,
        Err(error) => return vec![format!("{agent}: {error}")],
    };
    // For an agent in the catalog, the catalog already records whether it cuts the power.
    let is_in_catalog = effect_of(program_name(agent)) != Effect::Unknown;
    if !is_in_catalog && is_fabric_agent(&output.stdout) {
        return vec![format!(
            "{agent}: cuts a connection and not the power, by its own metadata; remove its level"
        )];
    }
    if output.code != Some(0) {
        return vec![format!("{agent}: metadata: {}", describe_exit(&output))];
    }

    let mut problems = Vec::new();
    for name in undeclared_options(&output.stdout, devices) {
        problems.push(format!("{agent}: has no option {name}"));
    }
    for tool in missing_ipmitools(devices) {
        problems.push(format!("{tool}: not installed"));
    }
    problems
}

/// Returns the options that these devices use, but that the agent's metadata does not declare.
fn undeclared_options<'a>(metadata: &str, devices: &[&'a Device]) -> BTreeSet<&'a String> {
    let declared = declared_parameters(metadata);
    // Metadata without any parameter does not show which options the agent accepts.
    if declared.is_empty() {
        return BTreeSet::new();
    }
    devices
        .iter()
        .copied()
        .flat_map(|device| device.options.keys())
        .filter(|name| !declared.contains(*name))
        .collect()
}

/// Returns the `ipmitool` programs that these devices need, but that are not installed.
fn missing_ipmitools<'a>(devices: &[&'a Device]) -> BTreeSet<&'a str> {
    let mut tools: BTreeSet<&str> = devices
        .iter()
        .copied()
        .filter(|device| device.is_ipmi())
        .map(ipmitool)
        .collect();
    tools.retain(|tool| process::locate(tool).is_none());
    tools
}

/// Whether the metadata describes a fabric fence agent, which disconnects the host but leaves it running. Such an agent
/// is recognized by its `on` action, which it asks the cluster to run whenever the host starts.
fn is_fabric_agent(metadata: &str) -> bool {
    let mut actions = metadata
        .split('<')
        .filter(|tag| tag.starts_with("action name=\"on\""));
    actions.any(|tag| tag.contains("automatic=\"1\"") || tag.contains("on_target=\"1\""))
}

/// Returns the canonical names of the options that an agent's XML metadata declares.
fn declared_parameters(metadata: &str) -> BTreeSet<String> {
    let tags = metadata.split("<parameter name=\"").skip(1);
    tags.filter_map(|tag| canonical_name(tag.split('"').next()?))
        .collect()
}

async fn run(call: Call<'_>, deadline: Deadline) -> Result<Output, Failure> {
    let Call {
        device,
        plug,
        action,
    } = call;
    let output = match Handover::prepare(device) {
        Ok(secrets) => process::run(&build_invocation(call, &secrets), deadline).await,
        Err(error) => Err(RunError::NotStarted(error)),
    };
    output.map_err(|error| Failure {
        kind: match error {
            RunError::NotInstalled | RunError::NotStarted(_) => FailureKind::NotSent,
            RunError::TimedOut(_) | RunError::Failed(_) => FailureKind::Unknown,
        },
        message: format!("{}: {action}: {error}", device.describe_plug(plug)),
    })
}

/// Builds the agent's input and environment for one call.
fn build_invocation<'a>(call: Call<'a>, secrets: &'a Handover) -> Invocation<'a> {
    let Call {
        device,
        plug,
        action,
    } = call;
    // The action is written first, so that truncated input cannot trigger the agent's default action, which is reboot.
    let mut input = format!("action={action}\n");
    // By default, the agent pauses for 2 s after a power-off before it polls the power state. That pause only delays
    // the fence, because the decider reads the state twice itself.
    if action == "off"
        && device.agent_name() == "fence_ipmilan"
        && device.option("power_wait").is_none()
    {
        input += "power_wait=0\n";
    }

    let is_first_outlet = device.plugs().first() == Some(&plug);
    input += &secrets.agent_input;
    for (name, value) in &device.options {
        // The option may list several outlets, but this call is for one of them.
        let value = match plug {
            Some(plug) if name == "plug" => plug,
            _ => value.expose(),
        };
        match (name.as_str(), value) {
            // Pass `delay` only to the call for the first outlet. The outlets are switched one after another, so each
            // would otherwise add the delay again.
            ("delay", _) if !is_first_outlet => {}
            _ if secrets.replaces(name) => {}
            // Omit a false value. The agents test only whether the option is present, so even `false` would disable
            // certificate verification.
            ("ssl_insecure", _) if device.flag(name) == Some(false) => {}
            // The agent puts the address in a URL, where an IPv6 address needs brackets.
            ("ip", ip) if device.is_redfish() && ip.contains(':') => {
                input += &format!("ip=[{ip}]\n");
            }
            (_, value) if needs_quotes(value) => {
                input += &format!("{name}=\"{value}\"\n");
            }
            (_, value) => input += &format!("{name}={value}\n"),
        }
    }
    Invocation {
        program: &device.agent,
        arguments: Vec::new(),
        environment: &secrets.environment,
        input,
        output_bytes_max: None,
    }
}

/// Whether the value must be quoted to arrive unchanged. The agents strip surrounding white space, and then one pair of
/// quotes.
fn needs_quotes(value: &str) -> bool {
    value.starts_with('"') || value.trim() != value
}

/// Builds the failure for a call whose exit code or output was not the expected one. Secrets are redacted.
fn unexpected_output(call: Call<'_>, output: &Output) -> Failure {
    let Call {
        device,
        plug,
        action,
    } = call;
    let reason = last_message(&output.stderr).or_else(|| last_message(&output.stdout));
    let reason = device.redact(reason.unwrap_or("no output"));
    Failure {
        kind: FailureKind::Unknown,
        message: format!(
            "{}: {action}: {}: {reason}",
            device.describe_plug(plug),
            describe_exit(output)
        ),
    }
}

fn describe_exit(output: &Output) -> String {
    match output.code {
        Some(code) => format!("exit code {code}"),
        None => "killed by a signal".to_owned(),
    }
}

/// Returns the last informative line of the output. Its timestamp is removed, so that repeated failures have identical
/// messages.
fn last_message(output: &str) -> Option<&str> {
    let mut lines = output.lines().rev().map(str::trim);
    let line =
        lines.find(|line| !line.is_empty() && !line.ends_with("Please use '-h' for usage"))?;
    let is_timestamp = |text: &str| text.bytes().all(|byte| b"0123456789-:, ".contains(&byte));
    match line.split_once(" ERROR: ") {
        Some((prefix, message)) if is_timestamp(prefix) => Some(message),
        _ => Some(line),
    }
}
