//! Fuzz target for short texts that operators type: times, history queries, key files and the devices file.

use std::collections::BTreeSet;
use std::io::Write;

use ha_fence::DevicesFile;
use ha_model::query::Filter;
use ha_model::{Direction, UtcTime, parse_time};
use ha_wire::keys::{HostKey, KeyRing};

use super::files::private_file;

/// A valid key, which no error message may quote.
const KEY: &str = "bb9b3390fe9d528a43b0f79dc76d32fd68f7033cb5caf22568bd40527123225e";

/// Gives the input to each of these parsers.
pub(super) fn typed(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let now = UtcTime::from_unix_micros(1_772_330_400_000_000);
    check_time(&text, now);
    check_query(&text, now);
    check_keys(&text);
    check_devices(&text);
}

/// An accepted devices file names no host twice.
fn check_devices(text: &str) {
    // Writing every input to disk would slow the other parsers' search, and no input may choose a file to read.
    let names_file = text.contains("_file") || text.contains("keyring");
    if !text.contains("hosts") || names_file {
        return;
    }
    let (path, mut file) = private_file("typed");
    file.write_all(text.as_bytes()).unwrap();
    let loaded = DevicesFile::load(&path);
    std::fs::remove_file(&path).unwrap();
    if let Ok(devices) = loaded {
        let names: BTreeSet<&str> = devices.host_names().collect();
        assert_eq!(names.len(), devices.host_names().count());
    }
}

/// An accepted time, once printed, is accepted again as the same time.
fn check_time(text: &str, now: UtcTime) {
    for direction in [Direction::Past, Direction::Future] {
        if let Ok(time) = parse_time(text, now, direction) {
            assert_eq!(parse_time(&time.to_sql_text(), now, direction), Ok(time));
        }
    }
}

/// A query without relative times means the same at any time, and an error is one line.
fn check_query(text: &str, now: UtcTime) {
    match Filter::parse_at(text, None) {
        Ok(filter) => assert_eq!(Filter::parse_at(text, Some(now)), Ok(filter)),
        Err(error) => assert!(!error.to_string().contains('\n'), "{error}"),
    }
}

/// An accepted key survives being issued again, and no error quotes a key.
fn check_keys(text: &str) {
    for text in [text, &format!("{text} {KEY}")] {
        match HostKey::parse(text) {
            Ok(key) => assert_eq!(HostKey::parse(&key.issued()), Ok(key)),
            Err(error) => assert!(!error.message.contains(KEY), "{error}"),
        }
        if let Err(error) = KeyRing::parse(text) {
            assert!(!error.message.contains(KEY), "{error}");
        }
    }
}
