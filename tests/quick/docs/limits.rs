//! Compares the documented limits with the constants in the source code.

use super::{files_below, read, table_rows};

/// Constants that are named like limits but are not limits. They are the exponents at which Python switches its float
/// notation.
const NOT_LIMITS: &[&str] = &["EXPONENT_MAX_OLD", "EXPONENT_MAX_REPR"];

/// Returns the names and values of a file's limit constants, excluding test code. Asserts that each constant has a doc
/// comment.
fn limit_constants(file: &str) -> Vec<(String, String)> {
    let text = read(file);
    let code = text.split("#[cfg(test)]").next().unwrap();
    let limits = code.match_indices("const ").filter_map(|(at, word)| {
        let (name, rest) = code[at + word.len()..].split_once(": ")?;
        let (_, value) = rest.split(';').next()?.split_once(" = ")?;
        let is_limit = name
            .split('_')
            .any(|word| matches!(word, "MAX" | "LIMIT" | "HORIZON"));
        let is_name = name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        if !is_limit || !is_name || NOT_LIMITS.contains(&name) {
            return None;
        }
        let line = code[..at].rfind('\n').unwrap_or(0);
        let mut above = code[..line].lines().rev().map(str::trim);
        let comment = above.find(|line| !line.starts_with("#["));
        assert!(
            comment.is_some_and(|line| line.starts_with("/// ")),
            "{name} in {file} isn't explained"
        );
        Some((name.to_owned(), value.to_owned()))
    });
    limits.collect()
}

/// Returns the ways in which the source code may spell a documented value such as `1,000`, `64 MiB` or `10 s`.
/// Underscores are omitted.
fn spellings(value: &str) -> Vec<String> {
    let (number, unit) = value.split_once(' ').unwrap_or((value, ""));
    let number: u64 = number.replace(',', "").parse().unwrap();
    let shifted = |bits: u32| vec![format!("{number} << {bits}"), (number << bits).to_string()];
    match unit {
        "" => vec![number.to_string()],
        "s" => vec![format!("Duration::fromsecs({number})")],
        "KiB" => shifted(10),
        "MiB" => shifted(20),
        _ => panic!("unknown unit in {value}"),
    }
}

/// The rows of docs/reference/limits.md, in order, with the constant for each of their values.
#[rustfmt::skip]
const LIMITS: &[(&str, &[&str])] = &[
    ("gateways; storage services; probes per poll", &["GATEWAYS_MAX", "SERVICES_MAX", "PROBES_MAX"]),
    ("`storage_paths`; bytes in each", &["PATHS_MAX", "PATH_BYTES_MAX"]),
    ("addresses of external probes per source; their networks", &["ADDRESSES_MAX", "NETWORKS_MAX"]),
    ("characters per name in `hosts_file`; bytes per line", &["NAME_CHARS_MAX", "LINE_BYTES_MAX"]),
    ("plug-ins; words per plug-in or IPMI command", &["PLUGINS_MAX", "WORDS_MAX"]),
    ("host tags; brokers; mail recipients", &["HOST_TAGS_MAX", "BROKERS_MAX", "RECIPIENTS_MAX"]),
    ("host key file", &["KEYS_BYTES_MAX"]),
    ("fence levels per host, and devices per level", &["LIST_MAX"]),
    ("`addresses` or `ignore_addresses` of a Ceph level", &["ADDRESSES_MAX"]),
    ("addresses per gateway name; learned addresses of external probes", &["ADDRESSES_MAX", "LEARNED_ADDRESSES_MAX"]),
    ("hung reads of one path on replaced mounts", &["ABANDONED_READS_MAX"]),
    ("libvirt domains", &["DOMAINS_MAX"]),
    ("domain XML", &["XML_BYTES_MAX"]),
    ("disks or interfaces per domain; IPMI sensors", &["DEVICES_MAX", "SENSORS_MAX"]),
    ("polls queued per publisher; spool files", &["ROUNDS_MAX", "SEGMENTS_MAX"]),
    ("a poll with `--once`", &["ROUND_LIMIT"]),
    ("bytes; messages per datagram", &["DATAGRAM_BYTES_MAX", "MESSAGES_MAX"]),
    ("readings; decoded size of a compact frame", &["READINGS_MAX", "DECODED_BYTES_MAX"]),
    ("messages; size of an AMQP body", &["BODY_MESSAGES_MAX", "BODY_BYTES_MAX"]),
    ("values; nesting depth of a message", &["ENTRIES_MAX", "DEPTH_MAX"]),
    ("[signed text](../development/wire.md#signature) beyond four times the size of the keys and values", &["SIGNED_BYTES_MAX"]),
    ("characters per name; per `message_id`; bytes of metadata as JSON", &["MAX_TEXT", "MAX_MESSAGE_ID", "MAX_METADATA_BYTES"]),
    ("datagrams awaiting verification", &["UNREAD_MAX", "UNREAD_BYTES_MAX"]),
    ("messages in the write queue", &["WAITING_MAX", "WAITING_BYTES_MAX"]),
    ("current states kept while that queue is full", &["STATES_MAX", "STATES_BYTES_MAX"]),
    ("waiting readings of repeated frames", &["REPEATED_READINGS_MAX", "REPEATED_BYTES_MAX"]),
    ("unchanged frames kept during a database outage", &["PENDING_MAX"]),
    ("frames that arrive during a write of the watermarks", &["HELD_MAX"]),
    ("kinds of frame whose repeats are recognised", &["KINDS_MAX"]),
    ("RabbitMQ backlog in memory", &["BACKLOG_MAX", "BACKLOG_BYTES_MAX"]),
    ("`TOPIC.live`", &["LIVE_LENGTH_MAX", "LIVE_BYTES_MAX"]),
    ("`TOPIC.quarantine`", &["QUARANTINE_LENGTH_MAX", "QUARANTINE_BYTES_MAX"]),
    ("queued Nova notifications", &["NOTIFICATIONS_LENGTH_MAX", "NOTIFICATIONS_BYTES_MAX"]),
    ("messages quarantined in the database", &["QUARANTINE_ROWS_MAX"]),
    ("gaps in an epoch's sequence numbers", &["MAX_GAPS"]),
    ("epochs per host", &["MAX_EPOCHS"]),
    ("transports per host", &["MAX_PATHS"]),
    ("transports per collector", &["PATHS_MAX"]),
    ("hosts tracked as sending rejected messages", &["HOSTS_MAX"]),
    ("hosts tracked as having their own keys", &["OWNERS_MAX"]),
    ("row cache (about 10,000 hosts)", &["REMEMBERED_BYTES_MAX"]),
    ("a Gnocchi request", &["REQUEST_LIMIT"]),
    ("characters per unit in Gnocchi", &["UNIT_CHARS_MAX"]),
    ("concurrent power queries or instance listings: routine; for hosts being fenced or evacuated", &["ROUTINE_READS_MAX", "URGENT_READS_MAX"]),
    ("hosts whose fence devices are checked at once", &["DEVICE_CHECKS_MAX"]),
    ("instances with an open migration whose history a coverage report reads", &["HISTORIES_MAX"]),
    ("a response from OpenStack", &["BODY_BYTES_MAX"]),
    ("requests for one listing", &["PAGES_MAX"]),
    ("outages in one report", &["OUTAGES_MAX"]),
    ("queued log lines", &["LINES_MAX"]),
    ("a log field; a syslog or journal message", &["TEXT_BYTES_MAX", "MESSAGE_BYTES_MAX"]),
    ("connections to the metrics port; their duration", &["CONNECTIONS_MAX", "CONNECTION_LIMIT"]),
    ("dashboard connections; pages with live updates", &["CONNECTIONS_MAX", "FOLLOWERS_MAX"]),
    ("hosts; instances per dashboard page", &["LISTED_MAX", "LISTED_MAX"]),
    ("changes; Nova notifications per events query", &["CHANGES_MAX", "NOTIFICATIONS_MAX"]),
    ("hosts named per `doctor` finding", &["HOSTS_NAMED_MAX"]),
    ("closed incidents in `compute-ha incidents`", &["CLOSED_MAX"]),
];

#[test]
fn limits_are_explained_and_documented_values_match() {
    let sources = files_below("src")
        .into_iter()
        .filter(|file| file.ends_with(".rs") && !file.contains("/tests/"));
    let limits: Vec<_> = sources.flat_map(|file| limit_constants(&file)).collect();
    let text = read("docs/reference/limits.md");
    let rows: Vec<_> = table_rows(&text).filter(|row| row[0] != "Limit").collect();
    assert_eq!(rows.len(), LIMITS.len());
    for (row, &(label, constants)) in rows.iter().zip(LIMITS) {
        assert_eq!(row[0], label);
        assert_eq!(constants.len(), row[1].split("; ").count(), "{row:?}");
        for (&name, value) in constants.iter().zip(row[1].split("; ")) {
            let spellings = spellings(value);
            let mut named = limits.iter().filter(|(constant, _)| constant == name);
            assert!(
                named.any(|(_, actual)| spellings.contains(&actual.replace('_', ""))),
                "no constant {name} has the documented value {value}"
            );
        }
    }
}
