//! Prints the collector's effective configuration for `--check-config`.

use std::net::SocketAddr;

use ha_app::{DaemonError, check_config, output};
use ha_config::{CollectorSettings, SetOption, Settings, TrustSettings};

/// Prints the complete effective configuration.
pub(super) fn print(settings: &Settings, options: &[SetOption]) -> Result<(), DaemonError> {
    print_part(&settings.collector)?;
    check_config::print_connection(&settings.database)?;
    check_config::print_daemon(settings, options)
}

/// Prints the collector's own settings: transports, authentication, batching and HTTP endpoints.
pub fn print_part(settings: &CollectorSettings) -> Result<(), DaemonError> {
    match settings.udp_address {
        Some(ip) => {
            output::print_line!("receives on udp {}", SocketAddr::new(ip, settings.udp_port))?;
        }
        None if settings.topics.is_empty() => output::print_line!(
            "receives nothing: [collector] udp_address is empty, and no topic is consumed"
        )?,
        None => output::print_line!("UDP receiver is disabled")?,
    }
    if !settings.topics.is_empty() {
        output::print_line!(
            "consumes {} from the message broker, prefetch {}",
            settings.topics.join(", "),
            settings.prefetch
        )?;
    }
    if !settings.notification_topics.is_empty() {
        let topics = settings.notification_topics.join(", ");
        output::print_line!("listens to Nova's notifications on {topics}")?;
    }
    print_trust(&settings.trust)?;
    output::print_line!(
        "stores up to {} messages per batch, batch timeout {:?}",
        settings.batch_size,
        settings.batch_timeout
    )?;
    if let Some(address) = settings.http_listen {
        output::print_line!("serves /healthz, /readyz and /metrics on {address}")?;
    }
    Ok(())
}

fn print_trust(settings: &TrustSettings) -> Result<(), DaemonError> {
    match &settings.host_keys_file {
        Some(file) => {
            let demand = if settings.require_proof {
                "requires"
            } else {
                "verifies"
            };
            output::print_line!(
                "{demand} authentication with the host keys in {}",
                file.display()
            )?;
        }
        None => output::print_line!(
            "uses no host keys: any sender with the shared secret can report on any host"
        )?,
    }
    if !settings.observers.is_empty() {
        output::print_line!(
            "allows {} to report on other hosts",
            settings.observers.join(", ")
        )?;
    }
    if !settings.accept_paths.is_empty() {
        output::print_line!(
            "also accepts messages published to {}",
            settings.accept_paths.join(", ")
        )?;
    }
    if let Some(tolerance) = settings.clock_tolerance {
        output::print_line!(
            "stores readings as history only if their timestamp is off by more than {tolerance:?}"
        )?;
    }
    Ok(())
}
