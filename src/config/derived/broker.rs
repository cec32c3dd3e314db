//! Builds the broker settings from `transport_url` and the `[oslo_messaging_rabbit]` options.
//!
//! As in oslo.messaging, the URL takes precedence: its hosts, virtual host and query parameters override the
//! corresponding options. Problems are reported to `Values`, which also supplies the value of each option.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use crate::input::values::Values;
use crate::schema::foreign;
use crate::schema::options::{RabbitSettings, TransportSettings};
use crate::schema::spec::{OptionSpec, Reader};
use crate::types::connection::parse_host_port;
use crate::types::transport::{
    self, BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, Declared, Transport,
};
use crate::validation::nearest::nearest;
use crate::validation::problem::Severity::{Error, Warning};

/// Driver options that may be set in the URL's query string.
const URL_OPTIONS: &[OptionSpec] = &[
    RabbitSettings::ssl.spec,
    RabbitSettings::ssl_ca_file.spec,
    RabbitSettings::ssl_cert_file.spec,
    RabbitSettings::ssl_key_file.spec,
    RabbitSettings::amqp_durable_queues.spec,
    RabbitSettings::amqp_auto_delete.spec,
    RabbitSettings::rabbit_ha_queues.spec,
    RabbitSettings::rabbit_quorum_queue.spec,
    RabbitSettings::heartbeat_timeout_threshold.spec,
];

/// Reads the broker settings from `transport_url` and the driver's options.
pub(crate) fn read(values: &mut Values<'_>) -> BrokerSettings {
    let option = &TransportSettings::transport_url;
    let url = values.get(option);
    read_url(values, option, url.expose())
}

/// Builds broker settings from `url` and the `[oslo_messaging_rabbit]` options. Problems with the URL are reported
/// against `url_option`, the option that it came from.
pub(super) fn read_url(
    values: &mut Values<'_>,
    url_option: &OptionSpec,
    url: &str,
) -> BrokerSettings {
    let transport = parse_and_report(values, url_option, url);
    // The query parameters overwrite options in `values`, so they are applied before those options are read.
    for (name, value) in &transport.options {
        apply_url_parameter(url_option, name, value, values);
    }
    let rabbit = RabbitSettings::read(values);
    let heartbeat_timeout = Duration::from_secs(rabbit.heartbeat_timeout_threshold);
    BrokerSettings {
        is_chosen: is_configured(values),
        // Validation clears this flag later if it tolerates an error in the broker's options.
        is_usable: true,
        members: if transport.members.is_empty() {
            read_members(&rabbit, values)
        } else {
            transport.members
        },
        tls: read_tls(&rabbit, values),
        virtual_host: transport.virtual_host.unwrap_or(rabbit.rabbit_virtual_host),
        heartbeat: (!heartbeat_timeout.is_zero()).then_some(heartbeat_timeout),
        declared: Declared {
            exchange: values.get(&TransportSettings::control_exchange),
            // RabbitMQ requires quorum queues to be durable.
            durable: rabbit.amqp_durable_queues || rabbit.rabbit_quorum_queue,
            auto_delete: rabbit.amqp_auto_delete,
            mirrored: rabbit.rabbit_ha_queues,
            quorum: rabbit.rabbit_quorum_queue,
        },
    }
}

/// Parses a transport URL and reports its problems. An invalid URL is treated as empty, so that validation can go on.
fn parse_and_report(values: &mut Values<'_>, url_option: &OptionSpec, url: &str) -> Transport {
    let transport = match transport::parse(url) {
        Ok(transport) => transport,
        Err(expected) => {
            let message = format!("invalid URL, expected {expected}");
            values.report(Error, url_option, message);
            return Transport::default();
        }
    };
    if transport.has_mixed_logins {
        let message = "some brokers in the URL have no credentials and will use guest; give each \
            one a user and password";
        values.report(Warning, url_option, message);
    }
    if transport.has_fragment {
        let message = "everything after # in the URL is ignored; write %23 for a literal #";
        values.report(Warning, url_option, message);
    }
    transport
}

/// Whether the configuration specifies a supported (RabbitMQ) broker.
pub(crate) fn is_configured(values: &Values<'_>) -> bool {
    let url = &TransportSettings::transport_url;
    let draft = values.draft;
    let names_a_broker = draft.is_set(url)
        || draft.is_set(&RabbitSettings::rabbit_host)
        || draft.is_set(&RabbitSettings::rabbit_hosts);
    names_a_broker && !transport::has_unsupported_driver(values.get(url).expose())
}

/// Applies a URL query parameter, overriding the configuration files. Messages never quote the value, which could be
/// part of a password.
fn apply_url_parameter(url_option: &OptionSpec, name: &str, value: &str, values: &mut Values<'_>) {
    if let Some(option) = URL_OPTIONS.iter().find(|option| option.name == name) {
        if let Err(expected) = values.override_from_url(url_option, option, value) {
            let message = format!("invalid URL parameter {name}, expected {expected}");
            values.report(Error, url_option, message);
        }
        return;
    }
    values.report(Warning, url_option, ignored_parameter_message(name));
}

/// Explains why a URL parameter is ignored. Only a name that oslo.messaging defines is quoted, because any other text
/// could be part of a password.
fn ignored_parameter_message(name: &str) -> String {
    let rabbit_section = RabbitSettings::ssl.group;
    if foreign::is_option(rabbit_section, name) {
        format!("URL parameter {name} is not supported and is ignored")
    } else if nearest(name, URL_OPTIONS.iter().map(|option| option.name)).is_some() {
        "an unknown URL parameter is ignored; it looks like a misspelt [oslo_messaging_rabbit] \
         option"
            .to_owned()
    } else {
        "an unknown URL parameter is ignored".to_owned()
    }
}

/// Returns the brokers listed in `rabbit_hosts` or `rabbit_host`.
fn read_members(rabbit: &RabbitSettings, values: &mut Values<'_>) -> Vec<BrokerMember> {
    let (option, addresses) = if values.draft.is_set(&RabbitSettings::rabbit_hosts) {
        let option: &OptionSpec = &RabbitSettings::rabbit_hosts;
        (option, rabbit.rabbit_hosts.clone())
    } else {
        let option: &OptionSpec = &RabbitSettings::rabbit_host;
        (option, vec![rabbit.rabbit_host.clone()])
    };
    if addresses.is_empty() {
        values.report(Error, option, "found no broker, expected at least one");
    }
    let mut members = Vec::new();
    for text in &addresses {
        match parse_host_port(text, rabbit.rabbit_port) {
            Some((host, port)) => members.push(BrokerMember {
                host,
                port,
                user: rabbit.rabbit_userid.clone(),
                password: rabbit.rabbit_password.clone(),
            }),
            None => {
                let message = "invalid broker address, expected HOST or HOST:PORT (IPv6 in \
                    brackets, port 1 to 65535)";
                values.report(Error, option, message);
            }
        }
    }
    values.check_count(option, members.len(), "brokers", BROKERS_MAX);
    members
}

/// Returns the TLS settings, or `None` if `ssl` is off. Reports a client certificate without its key, and the reverse.
fn read_tls(rabbit: &RabbitSettings, values: &mut Values<'_>) -> Option<BrokerTls> {
    if !rabbit.ssl {
        return None;
    }
    let identity = match (&rabbit.ssl_cert_file, &rabbit.ssl_key_file) {
        (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
        (Some(_), None) => {
            let message = "a client certificate requires its key; set ssl_key_file";
            values.report(Error, &RabbitSettings::ssl_cert_file, message);
            None
        }
        (None, Some(_)) => {
            let message = "a client key requires its certificate; set ssl_cert_file";
            values.report(Error, &RabbitSettings::ssl_key_file, message);
            None
        }
        (None, None) => None,
    };
    Some(BrokerTls {
        ca: rabbit.ssl_ca_file.clone(),
        identity,
    })
}
