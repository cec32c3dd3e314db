//! Parses and derives the host keys that authenticate readings.
//!
//! Keys are numbered so that several can be valid during a rotation. All keys with number N derive from one master
//! secret. A node, which sends readings, holds only its own key. A collector, which verifies them, holds either the
//! master secret or individual host keys. Keys with number 0 derive from the shared `telemetry_secret` and are not
//! stored in any file. A *retired* key number is no longer accepted.
//!
//! A collector's file has the lines `master N HEX`, `key HOST N HEX`, `retired N` and `retired N HOST`.
//! A node's file has one line: `HOST N HEX`.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use ha_model::{Secret, is_host_name};
use hkdf::Hkdf;
use hmac::KeyInit;
use sha2::Sha256;

use super::signature::{HmacSha256, from_hex};

/// The key number of keys derived from the fleet's shared secret.
pub(super) const SHARED_KEY_NUMBER: u32 = 0;

/// Maximum size of a collector's keys file in bytes, enough for 40,000 hosts with one line each. A larger file is
/// rejected.
pub const KEYS_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a node's key file in bytes: one line plus comments. A larger file cannot be a key file and is
/// rejected.
pub const HOST_KEY_BYTES_MAX: usize = 4096;

/// The HKDF salt for deriving host keys.
const SALT: &[u8] = b"ceilometer-ha host key";

/// A host's key with its precomputed HMAC state.
#[derive(Clone)]
pub struct HostKey {
    host: String,
    number: u32,
    secret: [u8; 32],
    mac: HmacSha256,
}

impl HostKey {
    /// Creates a host key from its number and secret.
    pub fn new(host: &str, number: u32, secret: [u8; 32]) -> Self {
        // HMAC pads a short key with zeros to the block size, which is 64 bytes for SHA-256. Padding it here gives the
        // same MAC, and allows the use of the constructor that cannot fail.
        let mut block = [0; 64];
        for (slot, byte) in block.iter_mut().zip(secret) {
            *slot = byte;
        }
        HostKey {
            host: host.to_owned(),
            number,
            secret,
            mac: HmacSha256::new(&block.into()),
        }
    }

    /// Derives a host's key from the shared secret, as any host in the fleet can. Returns `None` if the secret is
    /// empty.
    pub(super) fn shared(secret: &Secret, host: &str) -> Option<Self> {
        let master = secret.expose().as_bytes();
        if master.is_empty() {
            return None;
        }
        let secret = derive_secret(master, host, SHARED_KEY_NUMBER)?;
        Some(HostKey::new(host, SHARED_KEY_NUMBER, secret))
    }

    /// Parses a node's key file.
    pub fn parse(text: &str) -> Result<Self, KeysError> {
        const EXPECTED: &str =
            "expected one line HOST NUMBER KEY, as `compute-ha key issue` writes it";
        let wrong_format = |line, found: &str| KeysError {
            line,
            message: format!("{found}, {EXPECTED}"),
        };

        let mut lines = content_lines(text);
        let Some((line, words)) = lines.next() else {
            return Err(wrong_format(1, "found no key"));
        };
        if let Some((second_line, _)) = lines.next() {
            return Err(wrong_format(second_line, "found a second line"));
        }
        let [host, number, secret] = words.as_slice() else {
            return Err(wrong_format(line, &format!("found {} words", words.len())));
        };

        let invalid = |message| KeysError { line, message };
        let host = parse_host(host).map_err(invalid)?;
        let number = parse_key_number(number).map_err(invalid)?;
        let secret = parse_secret(secret).map_err(invalid)?;
        Ok(HostKey::new(host, number, secret))
    }

    /// Returns the host that owns the key.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the key number.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns the contents of the node's key file, including the secret in plain text.
    pub fn issued(&self) -> String {
        let secret = base16ct::lower::encode_string(&self.secret);
        format!("{} {} {secret}\n", self.host, self.number)
    }

    /// Returns a fresh HMAC state that is already keyed with this key, ready for the data to authenticate.
    pub(super) fn mac(&self) -> HmacSha256 {
        self.mac.clone()
    }
}

impl PartialEq for HostKey {
    fn eq(&self, other: &Self) -> bool {
        // `mac` is computed from the secret, so it need not be compared.
        self.number == other.number && self.secret == other.secret && self.host == other.host
    }
}

impl Eq for HostKey {}

impl fmt::Debug for HostKey {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostKey({} {})", self.host, self.number)
    }
}

/// An error in a key file. The message never quotes text that could be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct KeysError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the error and the expected format.
    pub message: String,
}

/// A collector's master secrets, host keys and retired key numbers.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRing {
    /// The master secrets, by key number.
    masters: BTreeMap<u32, [u8; 32]>,
    /// The secrets of the explicit `key` lines, by host and key number.
    host_secrets: HashMap<String, BTreeMap<u32, [u8; 32]>>,
    /// The key numbers that are retired for all hosts.
    retired: BTreeSet<u32>,
    /// The hosts for which each key number is retired, as the file spells them.
    retired_hosts: BTreeMap<u32, BTreeSet<String>>,
}

impl KeyRing {
    /// Parses a collector's keys file.
    pub fn parse(text: &str) -> Result<Self, KeysError> {
        let mut ring = KeyRing::default();
        for (line, words) in content_lines(text) {
            ring.add_line(&words)
                .map_err(|message| KeysError { line, message })?;
        }
        Ok(ring)
    }

    /// Adds the entry that one line of the keys file describes. The error is the message for that line.
    fn add_line(&mut self, words: &[&str]) -> Result<(), String> {
        // Inserting shows whether the entry is new: a map then returns `None`, and a set returns true.
        let is_new = match words {
            ["master", number, secret] => {
                let number = parse_key_number(number)?;
                let secret = parse_secret(secret)?;
                self.masters.insert(number, secret).is_none()
            }
            ["key", host, number, secret] => {
                let number = parse_key_number(number)?;
                let secret = parse_secret(secret)?;
                let keys = self
                    .host_secrets
                    .entry(parse_host(host)?.to_owned())
                    .or_default();
                keys.insert(number, secret).is_none()
            }
            ["retired", number] => self.retired.insert(parse_key_number(number)?),
            ["retired", number, host] => {
                let number = parse_key_number(number)?;
                let hosts = self.retired_hosts.entry(number).or_default();
                hosts.insert(parse_host(host)?.to_owned())
            }
            _ => {
                return Err("found an unrecognised line, expected master N KEY, key HOST N KEY, retired N or retired N HOST".to_owned());
            }
        };
        if is_new {
            Ok(())
        } else {
            Err("found a duplicate of an earlier entry".to_owned())
        }
    }

    /// Adds the key of one host.
    pub fn add(&mut self, key: &HostKey) {
        let keys = self.host_secrets.entry(key.host.clone()).or_default();
        keys.insert(key.number, key.secret);
    }

    /// Whether the ring has neither master secrets nor host keys.
    pub fn is_empty(&self) -> bool {
        self.masters.is_empty() && self.host_secrets.is_empty()
    }

    /// Whether a key number is retired for this host, under any spelling of its name.
    pub fn is_retired(&self, host: &str, number: u32) -> bool {
        let mut hosts = self.retired_hosts.get(&number).into_iter().flatten();
        self.retired.contains(&number) || hosts.any(|retired| ha_model::is_same_host(retired, host))
    }

    /// Returns a host's key if its number is known and not retired. An explicit `key` line takes precedence over the
    /// master with that number.
    pub fn find(&self, host: &str, number: u32) -> Option<HostKey> {
        if self.is_retired(host, number) {
            return None;
        }
        let secret = match self
            .host_secrets
            .get(host)
            .and_then(|keys| keys.get(&number))
        {
            Some(secret) => *secret,
            None => derive_secret(self.masters.get(&number)?, host, number)?,
        };
        Some(HostKey::new(host, number, secret))
    }

    /// Returns the host's key under the newest master secret whose number is not retired for that host.
    pub fn newest(&self, host: &str) -> Option<HostKey> {
        self.masters
            .keys()
            .rev()
            .find_map(|number| self.find(host, *number))
    }

    /// Returns the number for the next master, or `None` if the numbers are exhausted.
    pub fn next_number(&self) -> Option<u32> {
        let host_key_numbers = self.host_secrets.values().flat_map(BTreeMap::keys);
        // Retired numbers count too, because a new master with such a number would be retired from the start.
        let used = self
            .masters
            .keys()
            .chain(host_key_numbers)
            .chain(&self.retired);
        match used.max() {
            Some(highest) => highest.checked_add(1),
            None => Some(1),
        }
    }

    /// Returns each master's number and whether it is retired.
    pub fn masters(&self) -> impl Iterator<Item = (u32, bool)> + '_ {
        self.masters
            .keys()
            .copied()
            .map(|number| (number, self.retired.contains(&number)))
    }

    /// Returns the host and number of each explicit host key.
    pub fn keys(&self) -> impl Iterator<Item = (&str, u32)> {
        self.host_secrets
            .iter()
            .flat_map(|(host, keys)| keys.keys().map(|number| (host.as_str(), *number)))
    }
}

impl fmt::Debug for KeyRing {
    /// Omits the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing")
            .field("masters", &self.masters.keys())
            .field("hosts", &self.host_secrets.len())
            .field("retired", &self.retired)
            .finish_non_exhaustive()
    }
}

/// Formats the keys file line for a new master.
pub fn master_line(number: u32, secret: &[u8; 32]) -> String {
    format!(
        "master {number} {}\n",
        base16ct::lower::encode_string(secret)
    )
}

/// Formats the keys file line that retires a key number for one host or for all hosts.
pub fn retired_line(number: u32, host: Option<&str>) -> String {
    match host {
        Some(host) => format!("retired {number} {host}\n"),
        None => format!("retired {number}\n"),
    }
}

/// Derives a host key's secret. Returns `None` only if HKDF cannot produce 32 bytes, which never happens.
fn derive_secret(master: &[u8], host: &str, number: u32) -> Option<[u8; 32]> {
    let length = u32::try_from(host.len()).ok()?.to_be_bytes();
    // HKDF's `info` makes the result specific to this host and key number. The length prefix marks where the name ends.
    let info = [&length[..], host.as_bytes(), &number.to_be_bytes()].concat();
    let mut secret = [0; 32];
    let hkdf = Hkdf::<Sha256>::new(Some(SALT), master);
    hkdf.expand(&info, &mut secret).ok()?;
    Some(secret)
}

/// Returns the line number and words of each line that is not blank or a comment.
fn content_lines(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    (1..).zip(text.lines()).filter_map(|(number, line)| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let has_content = words.first().is_some_and(|word| !word.starts_with('#'));
        has_content.then_some((number, words))
    })
}

/// Like [`parse_issued_number`], with an error message for a key file.
fn parse_key_number(word: &str) -> Result<u32, String> {
    const WRONG: &str = "found an invalid key number, expected 1 to 4294967295";
    parse_issued_number(word).ok_or_else(|| WRONG.to_owned())
}

fn parse_host(word: &str) -> Result<&str, String> {
    if is_host_name(word) {
        Ok(word)
    } else {
        Err("found an invalid host name".to_owned())
    }
}

fn parse_secret(word: &str) -> Result<[u8; 32], String> {
    from_hex(word).ok_or_else(|| {
        let count = word.chars().count();
        format!("found a key of {count} characters, expected 64 lowercase hexadecimal digits")
    })
}

/// Parses the number of an issued key, which is any but [`SHARED_KEY_NUMBER`]: digits only, and no leading zero.
pub(super) fn parse_issued_number(text: &str) -> Option<u32> {
    let is_plain = text.bytes().all(|digit| digit.is_ascii_digit()) && !text.starts_with('0');
    if is_plain { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_retired_under_every_spelling_of_its_host() {
        let text = master_line(1, &[1; 32]) + &retired_line(1, Some("Node-1"));
        let ring = KeyRing::parse(&text).unwrap();
        assert!(ring.find("node-1.example.org", 1).is_none());
        assert!(ring.find("node-10.example.org", 1).is_some());
    }

    const HEX: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

    fn ring(text: &str) -> KeyRing {
        KeyRing::parse(text).unwrap()
    }

    /// Test vectors for other implementations, computed with Python's `hmac` following RFC 5869.
    #[test]
    fn host_key_is_derived_from_host_name_and_key_number() {
        let ring = ring(&format!("master 1 {HEX}\nmaster 12 {HEX}"));
        let issued = |host, number| ring.find(host, number).unwrap().issued();
        assert_eq!(issued("node-1", 1), DERIVED_1);
        assert_eq!(issued("node-1", 12), DERIVED_12);
        assert_ne!(issued("node-11", 1), issued("node-1", 1));
    }
    const DERIVED_1: &str =
        "node-1 1 68a5a7dc4d3a548c1da5bfe43a83453f4de7b673a2977bd8acb483b76f023161\n";
    const DERIVED_12: &str =
        "node-1 12 2556d307f39334820e3f9877ecc2b127427b203ab2328675473b3e1c061cf74e\n";

    #[test]
    fn key_lookup_distinguishes_valid_retired_and_unknown_keys() {
        let ring = ring(&format!(
            "# comment\n\nmaster 1 {HEX}\n  master 2 {HEX}\nkey a 3 {HEX}\nretired 1\nretired 2 b\n"
        ));
        for (host, number, expected) in [
            ("a", 1, "retired"),
            ("a", 2, "key"),
            ("a", 3, "key"),
            ("b", 2, "retired"),
            ("b", 3, "unknown"),
            ("c", 2, "key"),
            ("c", 4, "unknown"),
        ] {
            let found = match ring.find(host, number) {
                Some(key) => {
                    assert_eq!((key.host(), key.number()), (host, number));
                    "key"
                }
                None if ring.is_retired(host, number) => "retired",
                None => "unknown",
            };
            assert_eq!(found, expected, "{host} {number}");
        }
        assert_eq!(ring.newest("c").unwrap().number(), 2);
        assert_eq!(ring.newest("b"), None);
        assert_eq!(ring.next_number(), Some(4));
        assert_eq!(KeyRing::default().next_number(), Some(1));
    }

    #[test]
    fn unlisted_host_has_no_key_without_a_master() {
        let ring = ring(&format!("key a 3 {HEX}"));
        assert!(!ring.is_empty());
        assert!(ring.find("a", 3).is_some() && ring.find("b", 3).is_none());
        assert!(KeyRing::default().is_empty());
    }

    #[test]
    fn parse_errors_give_the_line_number_and_omit_the_secret() {
        let long = "h".repeat(256);
        for (text, line, words) in [
            (format!("master 1 {HEX}\nmaster 1 {HEX}"), 2, "duplicate"),
            (format!("key a 1 {HEX}\nkey a 1 {HEX}"), 2, "duplicate"),
            ("retired 1\nretired 1".to_owned(), 2, "duplicate"),
            (format!("master 0 {HEX}"), 1, "expected 1 to"),
            (format!("master 01 {HEX}"), 1, "expected 1 to"),
            (format!("master +1 {HEX}"), 1, "expected 1 to"),
            (format!("master 4294967296 {HEX}"), 1, "expected 1 to"),
            (format!("\n\nmaster 1 {HEX}0"), 3, "65 characters"),
            (
                format!("master 1 {}", HEX.to_uppercase()),
                1,
                "64 lowercase",
            ),
            (format!("master 1 {HEX} {HEX}"), 1, "unrecognised line"),
            (HEX.to_owned(), 1, "unrecognised line"),
            (format!("key {long} 1 {HEX}"), 1, "invalid host name"),
            ("retired".to_owned(), 1, "unrecognised line"),
        ] {
            let error = KeyRing::parse(&text).unwrap_err();
            assert_eq!(error.line, line, "{text}");
            assert!(error.message.contains(words), "{error}");
            assert!(
                !error.to_string().to_lowercase().contains(&HEX[..8]),
                "{error}"
            );
        }
    }

    #[test]
    fn issued_key_file_round_trips_and_malformed_files_are_rejected() {
        let key = HostKey::new("n", 4, [0xab; 32]);
        assert_eq!(HostKey::parse(&key.issued()).unwrap(), key);
        let commented = format!("# of n\n{}\n", key.issued());
        assert_eq!(HostKey::parse(&commented).unwrap(), key);
        for wrong in [
            "",
            "# n",
            "n 1",
            &key.issued().repeat(2),
            &format!("n 1 {HEX} x"),
        ] {
            assert!(HostKey::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn debug_output_omits_secrets() {
        let ring = ring(&format!("master 1 {HEX}\nkey a 3 {HEX}"));
        let key = ring.newest("a").unwrap();
        let text = format!("{ring:?} {key:?} {:?}", ring.find("a", 3));
        assert!(!text.contains("0011") && !text.contains("17, 34"), "{text}");
        assert!(!text.contains(&key.issued()[4..12]), "{text}");
    }
}
