//! Parses and derives the host keys that authenticate readings.
//!
//! Keys are numbered so that several can be valid during a rotation. All keys with number N derive from
//! one master secret. A node holds only its own key; a collector holds the master or individual host
//! keys. Number 0 derives from the shared `telemetry_secret` and appears in no file.
//!
//! A collector's file has the lines `master N HEX`, `key HOST N HEX`, `retired N` and `retired N HOST`.
//! A node's file has one line: `HOST N HEX`.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use hkdf::Hkdf;
use hmac::KeyInit;
use sha2::Sha256;

use super::signature::{HmacSha256, from_hex};
use crate::model::{Secret, is_host_name};

/// The number of the keys that are derived from the secret that the fleet shares.
pub(super) const SHARED: u32 = 0;

/// The longest keys file, in bytes: forty thousand hosts with a line each. A longer one is refused.
pub const KEYS_BYTES_MAX: usize = 4 << 20;
/// The longest file of a node's own key, in bytes: one line and room for comments. A longer one is
/// something else, and is refused.
pub const HOST_KEY_BYTES_MAX: usize = 4096;

const SALT: &[u8] = b"ceilometer-ha host key";

/// The key of one host, ready to be used.
#[derive(Clone)]
pub struct HostKey {
    host: String,
    number: u32,
    secret: [u8; 32],
    mac: HmacSha256,
}

impl HostKey {
    /// A host's key of this number.
    pub fn new(host: &str, number: u32, secret: [u8; 32]) -> Self {
        // HMAC fills a short key up with zeros.
        let mut block = [0; 64];
        for (place, byte) in block.iter_mut().zip(secret) {
            *place = byte;
        }
        HostKey {
            host: host.to_owned(),
            number,
            secret,
            mac: HmacSha256::new(&block.into()),
        }
    }

    /// The key that every host of the fleet can derive for this one; None without a secret.
    pub(super) fn shared(secret: &Secret, host: &str) -> Option<Self> {
        let master = secret.expose().as_bytes();
        let secret = derive(master, host, SHARED).filter(|_| !master.is_empty())?;
        Some(HostKey::new(host, SHARED, secret))
    }

    /// Reads the file of a node's own key.
    pub fn parse(text: &str) -> Result<Self, KeysError> {
        const EXPECTED: &str =
            "expected one line HOST NUMBER KEY, as `compute-ha key issue` writes it";
        let lines: Vec<(usize, Vec<&str>)> = lines(text).take(2).collect();
        let (line, key) = match lines.as_slice() {
            [] => (1, Err("found no key".to_owned())),
            [(line, words)] => match words.as_slice() {
                [host, number, secret] => (*line, Ok((host, number, secret))),
                words => (*line, Err(format!("found {} words", words.len()))),
            },
            [_, (line, _), ..] => (*line, Err("found a second line".to_owned())),
        };
        let key = key.map_err(|found| format!("{found}, {EXPECTED}"));
        let key = key.and_then(|(host, number, secret)| {
            let (host, number) = (read_host(host)?, issued_number(number)?);
            Ok(HostKey::new(host, number, read_secret(secret)?))
        });
        key.map_err(|message| KeysError { line, message })
    }

    /// The host that it is the key of.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Its number.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The file that a node is given: its secret in the open.
    pub fn issued(&self) -> String {
        let secret = base16ct::lower::encode_string(&self.secret);
        format!("{} {} {secret}\n", self.host, self.number)
    }

    pub(super) fn mac(&self) -> HmacSha256 {
        self.mac.clone()
    }
}

impl PartialEq for HostKey {
    fn eq(&self, other: &Self) -> bool {
        let all = |key: &Self| (key.number, key.secret);
        all(self) == all(other) && self.host == other.host
    }
}

impl Eq for HostKey {}

impl fmt::Debug for HostKey {
    /// Leaves the secret out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostKey({} {})", self.host, self.number)
    }
}

/// What is wrong with a file of keys. It never repeats what may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct KeysError {
    /// The line, from 1.
    pub line: usize,
    /// What was found and what was expected.
    pub message: String,
}

/// All keys that a collector knows, and those that it believes no more.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRing {
    masters: BTreeMap<u32, [u8; 32]>,
    keys: HashMap<String, BTreeMap<u32, [u8; 32]>>,
    retired: BTreeSet<u32>,
    retired_of: HashMap<String, BTreeSet<u32>>,
}

impl KeyRing {
    /// Reads a keys file.
    pub fn parse(text: &str) -> Result<Self, KeysError> {
        let mut ring = KeyRing::default();
        for (line, words) in lines(text) {
            let taken = ring.take(&words);
            taken.map_err(|message| KeysError { line, message })?;
        }
        Ok(ring)
    }

    fn take(&mut self, words: &[&str]) -> Result<(), String> {
        let is_new = match words {
            ["master", number, secret] => {
                let (number, secret) = (issued_number(number)?, read_secret(secret)?);
                self.masters.insert(number, secret).is_none()
            }
            ["key", host, number, secret] => {
                let (number, secret) = (issued_number(number)?, read_secret(secret)?);
                let keys = self.keys.entry(read_host(host)?.to_owned());
                keys.or_default().insert(number, secret).is_none()
            }
            ["retired", number] => self.retired.insert(issued_number(number)?),
            ["retired", number, host] => {
                let number = issued_number(number)?;
                let retired = self.retired_of.entry(read_host(host)?.to_owned());
                retired.or_default().insert(number)
            }
            _ => {
                return Err("found an unrecognised line, expected master N KEY, key HOST N KEY, retired N or retired N HOST".to_owned());
            }
        };
        match is_new {
            true => Ok(()),
            false => Err("found a duplicate of an earlier entry".to_owned()),
        }
    }

    /// Adds the key of one host.
    pub fn add(&mut self, key: &HostKey) {
        let keys = self.keys.entry(key.host.clone()).or_default();
        keys.insert(key.number, key.secret);
    }

    /// Whether there is no key in it at all.
    pub fn is_empty(&self) -> bool {
        self.masters.is_empty() && self.keys.is_empty()
    }

    /// Whether a number is no longer believed of a host.
    pub fn is_retired(&self, host: &str, number: u32) -> bool {
        let of_host = self.retired_of.get(host);
        self.retired.contains(&number) || of_host.is_some_and(|numbers| numbers.contains(&number))
    }

    /// The key of a host, if this number is known and not retired. A line of its own goes before the master of that number.
    pub fn find(&self, host: &str, number: u32) -> Option<HostKey> {
        let own = self.keys.get(host).and_then(|keys| keys.get(&number));
        let own = own.copied().or_else(|| {
            let master = self.masters.get(&number)?;
            derive(master, host, number)
        });
        let secret = own.filter(|_| !self.is_retired(host, number))?;
        Some(HostKey::new(host, number, secret))
    }

    /// The newest key of a host that a master yields and that is not retired.
    pub fn newest(&self, host: &str) -> Option<HostKey> {
        let mut numbers = self.masters.keys().rev();
        numbers.find_map(|number| self.find(host, *number))
    }

    /// The number of the next master; None if numbers have run out.
    pub fn next_number(&self) -> Option<u32> {
        let of_hosts = self.keys.values().flat_map(BTreeMap::keys);
        let all = self.masters.keys().chain(of_hosts).chain(&self.retired);
        all.max().map_or(Some(1), |last| last.checked_add(1))
    }

    /// The numbers of masters, and whether each is retired.
    pub fn masters(&self) -> impl Iterator<Item = (u32, bool)> + '_ {
        let numbers = self.masters.keys().copied();
        numbers.map(|number| (number, self.retired.contains(&number)))
    }

    /// The hosts that have keys of their own here, with their numbers.
    pub fn keys(&self) -> impl Iterator<Item = (&str, u32)> {
        let hosts = self.keys.iter();
        hosts.flat_map(|(host, keys)| keys.keys().map(|number| (host.as_str(), *number)))
    }
}

impl fmt::Debug for KeyRing {
    /// Leaves the secrets out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing")
            .field("masters", &self.masters.keys())
            .field("hosts", &self.keys.len())
            .field("retired", &self.retired)
            .finish_non_exhaustive()
    }
}

/// The line of a new master.
pub fn master_line(number: u32, secret: &[u8; 32]) -> String {
    format!(
        "master {number} {}\n",
        base16ct::lower::encode_string(secret)
    )
}

/// The line by which a number is retired, of one host or of all.
pub fn retired_line(number: u32, host: Option<&str>) -> String {
    match host {
        Some(host) => format!("retired {number} {host}\n"),
        None => format!("retired {number}\n"),
    }
}

/// The secret of a host's key. None only if HKDF could not yield 32 bytes, which it always can.
fn derive(master: &[u8], host: &str, number: u32) -> Option<[u8; 32]> {
    let length = u32::try_from(host.len()).ok()?.to_be_bytes();
    let info = [&length[..], host.as_bytes(), &number.to_be_bytes()].concat();
    let mut secret = [0; 32];
    let master = Hkdf::<Sha256>::new(Some(SALT), master);
    master.expand(&info, &mut secret).ok()?;
    Some(secret)
}

/// The lines that say something, with their numbers and words.
fn lines(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    let lines = (1..).zip(text.lines());
    lines.filter_map(|(number, line)| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let says_something = words.first().is_some_and(|word| !word.starts_with('#'));
        says_something.then_some((number, words))
    })
}

fn issued_number(word: &str) -> Result<u32, String> {
    const WRONG: &str = "found an invalid key number, expected 1 to 4294967295";
    read_number(word).ok_or_else(|| WRONG.to_owned())
}

fn read_host(word: &str) -> Result<&str, String> {
    let host = Some(word).filter(|word| is_host_name(word));
    host.ok_or_else(|| "found an invalid host name".to_owned())
}

fn read_secret(word: &str) -> Result<[u8; 32], String> {
    from_hex(word).ok_or_else(|| {
        let count = word.chars().count();
        format!("found a key of {count} characters, expected 64 lowercase hexadecimal digits")
    })
}

/// The number of a key that was issued: from 1, in digits alone, without zeros before it.
pub(super) fn read_number(text: &str) -> Option<u32> {
    let is_plain = text.bytes().all(|digit| digit.is_ascii_digit()) && !text.starts_with('0');
    text.parse().ok().filter(|_| is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

    fn ring(text: &str) -> KeyRing {
        KeyRing::parse(text).unwrap()
    }

    /// What another program that derives has to come to. The keys were made with Python's hmac, by the
    /// words of RFC 5869.
    #[test]
    fn a_host_s_key_is_derived_from_its_name_and_the_number() {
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
    fn the_table_of_lookups() {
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
    fn a_host_without_a_line_is_unknown_where_there_is_no_master() {
        let ring = ring(&format!("key a 3 {HEX}"));
        assert!(!ring.is_empty());
        assert!(ring.find("a", 3).is_some() && ring.find("b", 3).is_none());
        assert!(KeyRing::default().is_empty());
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line_and_without_the_secret() {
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
    fn a_node_s_file_is_what_was_issued() {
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
    fn nothing_that_is_printed_holds_a_key() {
        let ring = ring(&format!("master 1 {HEX}\nkey a 3 {HEX}"));
        let key = ring.newest("a").unwrap();
        let text = format!("{ring:?} {key:?} {:?}", ring.find("a", 3));
        assert!(!text.contains("0011") && !text.contains("17, 34"), "{text}");
        assert!(!text.contains(&key.issued()[4..12]), "{text}");
    }
}
