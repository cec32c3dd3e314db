//! Verifies a received message: its signature, per-host authentication code, sender's rights, epoch (run ID) and time.
//!
//! A message has up to two layers of authentication. Ceilometer's signature uses the secret that the whole fleet
//! shares. The message authentication code (MAC, called "proof" in identifiers) uses the key of the reporter, which is
//! the host that took the reading. That key is either derived from the shared secret, in which case it has the number
//! 0, or issued to that host alone. A host that has used an issued key is a key owner, and may no longer use the
//! derived key, which any other host could compute.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ha_model::{Proof, Received, Secret, Standing, UtcTime, Value};
use parking_lot::{Mutex, RwLock};

use super::keys::{self, HostKey, KeyRing};
use super::origin::{self, Via};
use super::proof::{self, ClaimedMac};
use super::{Refusal, entry, signature};

/// Maximum number of cached host keys, at about 500 bytes each. A key is cached only after a MAC has been verified with
/// it, so a sender without valid keys cannot fill the cache. A full cache is cleared, which costs one key derivation
/// per host.
const KEY_CACHE_MAX: usize = 65_536;

/// Maximum number of hosts remembered as having their own key, far more than any fleet has. Hosts beyond this limit may
/// still authenticate with the shared secret, unless host keys are required.
const OWNERS_MAX: usize = 65_536;

/// The checks that a message must pass besides the signature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerifierRules {
    /// The issued host keys. If there are none, every host may report on every other host.
    pub keys: KeyRing,
    /// Whether every reporter must authenticate with its own host key.
    pub require_proof: bool,
    /// Hosts that may report external probes of other hosts.
    pub observers: BTreeSet<String>,
    /// Paths that are accepted on any address or topic.
    pub accept_paths: BTreeSet<String>,
    /// How far a reading's timestamp may differ from the collector's clock, and how far its epoch may lie in the
    /// future. `None` disables both checks.
    pub clock_tolerance: Option<Duration>,
}

/// Verifies messages against the shared secrets and a [`VerifierRules`].
#[derive(Debug, Clone)]
pub struct Verifier {
    /// The fleet's shared secret.
    primary: SharedSecret,
    /// A second shared secret that is also accepted, with the callback that reports its use.
    secondary: Option<(SharedSecret, OnUse)>,
    rules: Arc<VerifierRules>,
    /// The hosts that are known to have their own key.
    key_owners: KeyOwners,
}

/// Called with the reporter, if any, of each message that is signed with the secondary secret.
type OnUse = fn(Option<&str>);

/// A shared secret and the cache of host keys derived from it. The primary and secondary secrets have separate caches,
/// so that a MAC derived from one secret is never valid with the other.
#[derive(Debug, Clone)]
struct SharedSecret {
    secret: Secret,
    key_cache: Arc<RwLock<HashMap<String, HostKey>>>,
}

impl Verifier {
    /// Creates a verifier that accepts signatures and MACs based on the fleet's shared secret.
    pub fn new(secret: Secret) -> Self {
        Verifier::with(secret, VerifierRules::default(), &KeyOwners::default())
    }

    /// Creates a verifier that also enforces `policy`. `owners` is shared so that it survives a configuration reload.
    pub fn with(secret: Secret, policy: VerifierRules, owners: &KeyOwners) -> Self {
        Verifier {
            primary: SharedSecret::new(secret),
            secondary: None,
            rules: Arc::new(policy),
            key_owners: owners.clone(),
        }
    }

    /// Also accepts signatures and derived MACs of a second secret.
    pub fn with_secondary(self, secret: Option<Secret>, on_use: OnUse) -> Self {
        Verifier {
            secondary: secret.map(|secret| (SharedSecret::new(secret), on_use)),
            ..self
        }
    }

    /// Verifies Ceilometer's signature with the primary secret, and then with the secondary one. Returns the secret
    /// that signed the message.
    fn verify_signature<K: AsRef<str>>(
        &self,
        message: &[(K, Value)],
    ) -> Result<&SharedSecret, Refusal> {
        let primary_result = signature::verify(message, &self.primary.secret);
        if primary_result == Err(Refusal::BadSignature)
            && let Some((secondary, on_use)) = &self.secondary
        {
            signature::verify(message, &secondary.secret)?;
            on_use(entry(message, "ha_observer").and_then(Value::as_str));
            return Ok(secondary);
        }
        primary_result?;
        Ok(&self.primary)
    }

    /// Authenticates a message and returns how it was authenticated.
    ///
    /// The signature is checked first, for two reasons. Only senders with the shared secret can then trigger key
    /// derivation. And a sender without the secret can be distinguished from a host that impersonates another host.
    ///
    /// A message that names a reporter must also have a MAC, because a signature remains valid if the boundaries
    /// between a message's entries are moved.
    pub(super) fn authenticate_message<K: AsRef<str>>(
        &self,
        message: &[(K, Value)],
    ) -> Result<Proof, Refusal> {
        let shared_secret = self.verify_signature(message)?;
        // A plain Ceilometer message names no reporter, and has only the signature.
        let Some(reporter) = entry(message, "ha_observer") else {
            return Ok(Proof::SharedSecret);
        };
        let reporter = reporter.as_str().ok_or(Refusal::BadIdentity)?;
        let claimed = match entry(message, proof::KEY).and_then(Value::as_str) {
            None | Some("") => return Err(Refusal::NoProof),
            Some(text) => ClaimedMac::parse(text).ok_or(Refusal::BadProof)?,
        };
        let is_valid_for = |key: &HostKey| claimed.is_valid_for(key, message);
        self.verify_mac(shared_secret, reporter, claimed.key_number, is_valid_for)?;
        self.accept_key(reporter, claimed.key_number)
    }

    /// Authenticates a compact frame, which has a MAC but no Ceilometer signature. `number` is the key number in the
    /// frame's header, and `is_valid_for` checks the frame's MAC against a key.
    pub(super) fn authenticate_frame(
        &self,
        reporter: &str,
        number: u32,
        is_valid_for: impl Fn(&HostKey) -> bool,
    ) -> Result<Proof, Refusal> {
        let primary_result = self.verify_frame_mac(&self.primary, reporter, number, &is_valid_for);
        if primary_result == Err(Refusal::BadSignature)
            && let Some((secondary, on_use)) = &self.secondary
        {
            self.verify_frame_mac(secondary, reporter, number, &is_valid_for)?;
            on_use(Some(reporter));
        } else {
            primary_result?;
        }
        self.accept_key(reporter, number)
    }

    /// Like [`Verifier::verify_mac`], but reports a wrong MAC under the derived key as a bad signature. The sender then
    /// has the wrong shared secret, and that mistake should give the same error in both wire formats.
    fn verify_frame_mac(
        &self,
        shared_secret: &SharedSecret,
        reporter: &str,
        number: u32,
        is_valid_for: impl Fn(&HostKey) -> bool,
    ) -> Result<(), Refusal> {
        match self.verify_mac(shared_secret, reporter, number, is_valid_for) {
            Err(Refusal::BadProof) if number == keys::SHARED_KEY_NUMBER => {
                Err(Refusal::BadSignature)
            }
            result => result,
        }
    }

    /// Accepts a host whose MAC was verified with the key of this number. The derived key is refused if the host must
    /// use its own key.
    fn accept_key(&self, reporter: &str, number: u32) -> Result<Proof, Refusal> {
        match number {
            keys::SHARED_KEY_NUMBER if self.must_use_host_key(reporter) => {
                Err(Refusal::SharedProof)
            }
            keys::SHARED_KEY_NUMBER => Ok(Proof::SharedSecret),
            number => Ok(Proof::HostKey(number)),
        }
    }

    /// Verifies a MAC with the reporter's key of this number. On success, the key is cached, and the reporter is
    /// remembered as a key owner if the key was issued to it.
    fn verify_mac(
        &self,
        shared_secret: &SharedSecret,
        reporter: &str,
        number: u32,
        is_valid_for: impl Fn(&HostKey) -> bool,
    ) -> Result<(), Refusal> {
        if self.rules.keys.is_retired(reporter, number) {
            return Err(Refusal::ExpiredKey);
        }
        match shared_secret.check_with_cached_key(reporter, number, &is_valid_for) {
            CacheCheck::Valid => return Ok(()),
            CacheCheck::Invalid => return Err(Refusal::BadProof),
            CacheCheck::NotCached => {}
        }
        let key = if number == keys::SHARED_KEY_NUMBER {
            HostKey::shared(&shared_secret.secret, reporter).ok_or(Refusal::BadProof)?
        } else {
            let issued = self.rules.keys.find(reporter, number);
            issued.ok_or(Refusal::UnknownKey)?
        };
        if !is_valid_for(&key) {
            return Err(Refusal::BadProof);
        }
        // Remember nothing about the sender until its MAC has been verified.
        if number != keys::SHARED_KEY_NUMBER {
            self.key_owners.add([reporter]);
        }
        shared_secret.cache_key(key);
        Ok(())
    }

    /// Whether a reporter must use an issued host key instead of the shared secret. This is the case if the
    /// configuration requires host keys, or if the reporter is known to own one. While keys have been issued but the
    /// list of owners has not been loaded from the database, any host might be an owner, so every host is treated as
    /// one.
    fn must_use_host_key(&self, reporter: &str) -> bool {
        let rules = &*self.rules;
        let are_owners_unknown = !rules.keys.is_empty() && !self.key_owners.are_loaded();
        rules.require_proof || are_owners_unknown || self.key_owners.contains_host(reporter)
    }

    /// Checks that a decoded message arrived on its declared path and that its sender is authorised to report it.
    pub fn check_origin(&self, received: &Received, via: Via<'_>) -> Result<(), Refusal> {
        // A plain Ceilometer message names neither a sender nor a path.
        let Some(identity) = &received.identity else {
            return Ok(());
        };
        // Allow only printable ASCII in meter names. With other characters, a database's collation could treat the name
        // as equal to the name of a protected meter.
        let name = &received.meter.name;
        if !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Refusal::BadField("counter_name"));
        }
        let rules = &*self.rules;
        if !origin::path_matches(received.path.as_deref(), via, &rules.accept_paths) {
            return Err(Refusal::OtherPath);
        }
        // Without host keys, any host can authenticate as any other, so restricting its reports would gain nothing.
        let uses_host_keys = rules.require_proof || !rules.keys.is_empty();
        if uses_host_keys && !origin::may_report(&identity.reporter, received, &rules.observers) {
            return Err(Refusal::WrongHost);
        }
        Ok(())
    }

    /// Whether [`Verifier::judge`] would classify a reading with this epoch and timestamp as live.
    pub fn is_live(&self, epoch: u64, at: UtcTime, now: UtcTime) -> bool {
        self.rules.clock_tolerance.is_none_or(|tolerance| {
            !is_epoch_in_future(epoch, now, tolerance)
                && classify_timestamp(at, now, tolerance) == Standing::Live
        })
    }

    /// Checks a reading's epoch and timestamp against the collector's clock, before anything is stored.
    ///
    /// The epoch is the time at which the agent started, and readings are ordered by it. An epoch in the future is
    /// rejected, because after the agent's clock is corrected, its new readings would sort before the readings of that
    /// epoch.
    ///
    /// A reading's standing determines whether it may update the current state, which only a live reading does. If the
    /// timestamp is outside the tolerance, the standing changes from live to future or ancient. Any other standing is
    /// left unchanged by the timestamp check.
    pub fn judge(&self, received: &mut Received, now: UtcTime) -> Result<(), Refusal> {
        let Some(tolerance) = self.rules.clock_tolerance else {
            return Ok(());
        };
        // A plain Ceilometer message has no epoch, and never updates the current state.
        let Some(identity) = &received.identity else {
            return Ok(());
        };
        if is_epoch_in_future(identity.epoch, now, tolerance) {
            received.evidence.standing = Standing::Future;
            return Err(Refusal::EpochAhead);
        }
        if received.evidence.standing == Standing::Live
            && let Some(at) = received.timestamp
        {
            received.evidence.standing = classify_timestamp(at, now, tolerance);
        }
        Ok(())
    }
}

/// The result of checking a MAC with a cached key.
enum CacheCheck {
    Valid,
    Invalid,
    NotCached,
}

impl SharedSecret {
    fn new(secret: Secret) -> Self {
        SharedSecret {
            secret,
            key_cache: Arc::default(),
        }
    }

    /// Verifies the MAC with a cached key, if the cache holds the reporter's key of this number.
    fn check_with_cached_key(
        &self,
        reporter: &str,
        number: u32,
        is_valid_for: impl Fn(&HostKey) -> bool,
    ) -> CacheCheck {
        let key_cache = self.key_cache.read();
        let Some(key) = key_cache.get(reporter).filter(|key| key.number() == number) else {
            return CacheCheck::NotCached;
        };
        if is_valid_for(key) {
            CacheCheck::Valid
        } else {
            CacheCheck::Invalid
        }
    }

    fn cache_key(&self, key: HostKey) {
        let mut key_cache = self.key_cache.write();
        if key_cache.len() >= KEY_CACHE_MAX {
            key_cache.clear();
        }
        key_cache.insert(key.host().to_owned(), key);
    }
}

/// Whether an epoch, which is the agent's start in Unix milliseconds, is more than `tolerance` in the future.
fn is_epoch_in_future(epoch: u64, now: UtcTime, tolerance: Duration) -> bool {
    let millis_ahead = epoch.saturating_sub(now.unix_millis());
    u128::from(millis_ahead) > tolerance.as_millis()
}

/// Classifies a timestamp as live if it is within `tolerance` of `now`, and otherwise as future or ancient.
fn classify_timestamp(at: UtcTime, now: UtcTime, tolerance: Duration) -> Standing {
    let offset_micros = at.unix_micros().saturating_sub(now.unix_micros());
    if u128::from(offset_micros.unsigned_abs()) <= tolerance.as_micros() {
        Standing::Live
    } else if offset_micros > 0 {
        Standing::Future
    } else {
        Standing::Ancient
    }
}

/// The hosts that have authenticated with their own key and must therefore keep using a host key. Names are compared
/// case-insensitively, because some database collations also ignore case.
#[derive(Debug, Clone, Default)]
pub struct KeyOwners(Arc<Mutex<Owners>>);

#[derive(Debug, Default)]
struct Owners {
    hosts: HashSet<String>,
    /// Whether the key owners recorded in the database have been added. These include hosts that authenticated before
    /// this process started, and hosts that authenticated with another collector.
    are_loaded: bool,
}

impl KeyOwners {
    /// Adds the key owners recorded in the database and marks the set as loaded.
    pub fn load<'h>(&self, hosts: impl IntoIterator<Item = &'h str>) {
        self.add(hosts);
        self.0.lock().are_loaded = true;
    }

    /// Whether the key owners recorded in the database have been loaded.
    pub fn are_loaded(&self) -> bool {
        self.0.lock().are_loaded
    }

    fn add<'h>(&self, hosts: impl IntoIterator<Item = &'h str>) {
        let mut owners = self.0.lock();
        for host in hosts {
            if owners.hosts.len() < OWNERS_MAX {
                owners.hosts.insert(host.to_ascii_lowercase());
            }
        }
    }

    fn contains_host(&self, host: &str) -> bool {
        let hosts = &self.0.lock().hosts;
        // The first test avoids allocating the lower-case name in a fleet without host keys.
        !hosts.is_empty() && hosts.contains(&host.to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verifier(keys: &str) -> Verifier {
        let policy = VerifierRules {
            keys: KeyRing::parse(keys).unwrap(),
            ..VerifierRules::default()
        };
        Verifier::with(Secret::new("s"), policy, &KeyOwners::default())
    }

    fn authenticated(host: &str, number: u32, secret: [u8; 32]) -> Vec<(&'static str, Value)> {
        let mut message = vec![("ha_observer", Value::from(host))];
        let proof = proof::compute_entry(&message, &HostKey::new(host, number, secret));
        message.push((proof::KEY, proof.into()));
        let signature = signature::sign(&message, &Secret::new("s"));
        message.push((signature::KEY, signature.into()));
        message
    }

    fn hex(byte: u8) -> String {
        format!("{byte:02x}").repeat(32)
    }

    #[test]
    fn invalid_mac_caches_no_key_and_records_no_key_owner() {
        let verifier = verifier(&format!("master 1 {}", hex(1)));
        for host in ["a", "b", "c"] {
            let message = authenticated(host, 1, [2; 32]);
            assert_eq!(
                verifier.authenticate_message(&message),
                Err(Refusal::BadProof)
            );
            assert!(!verifier.key_owners.contains_host(host));
        }
        assert!(verifier.primary.key_cache.read().is_empty());
    }

    #[test]
    fn a_signed_message_that_names_a_host_is_refused_without_a_mac() {
        for mac in [None, Some((proof::KEY, Value::from("")))] {
            let mut message = vec![("ha_observer", Value::from("a"))];
            message.extend(mac);
            let signature = signature::sign(&message, &Secret::new("s"));
            message.push((signature::KEY, signature.into()));
            let result = Verifier::new(Secret::new("s")).authenticate_message(&message);
            assert_eq!(result, Err(Refusal::NoProof));
        }
    }

    #[test]
    fn mac_and_signature_must_use_the_same_secret() {
        let verifier =
            Verifier::new(Secret::new("new")).with_secondary(Some(Secret::new("old")), |_| {});
        for (signer, mac_secret, expected) in [
            ("new", "new", Ok(Proof::SharedSecret)),
            ("old", "old", Ok(Proof::SharedSecret)),
            ("new", "old", Err(Refusal::BadProof)),
            ("old", "new", Err(Refusal::BadProof)),
            ("other", "new", Err(Refusal::BadSignature)),
        ] {
            let mut message = vec![("ha_observer", Value::from("a"))];
            let key = HostKey::shared(&Secret::new(mac_secret), "a").unwrap();
            message.push((proof::KEY, proof::compute_entry(&message, &key).into()));
            let signature = signature::sign(&message, &Secret::new(signer));
            message.push((signature::KEY, signature.into()));
            assert_eq!(
                verifier.authenticate_message(&message),
                expected,
                "{signer} {mac_secret}"
            );
        }
    }

    #[test]
    fn key_cache_is_bounded() {
        let keys: String = (1..=6)
            .map(|number| format!("key a {number} {}\n", hex(number)))
            .collect();
        let verifier = verifier(&keys);
        for _ in 0..2 {
            for number in 1..=6 {
                let message = authenticated("a", u32::from(number), [number; 32]);
                let proof = Proof::HostKey(number.into());
                assert_eq!(verifier.authenticate_message(&message), Ok(proof));
            }
        }
        assert_eq!(verifier.primary.key_cache.read().len(), 1);
        for number in 0..KEY_CACHE_MAX {
            verifier
                .primary
                .cache_key(HostKey::new(&format!("h{number}"), 1, [0; 32]));
        }
        assert!(verifier.primary.key_cache.read().len() <= KEY_CACHE_MAX);
    }

    #[test]
    fn key_owner_set_is_bounded_and_case_insensitive() {
        let owners = KeyOwners::default();
        let hosts: Vec<String> = (0..=OWNERS_MAX)
            .map(|number| format!("h{number}"))
            .collect();
        owners.load(hosts.iter().map(String::as_str));
        assert!(owners.contains_host("H0") && !owners.contains_host(&format!("h{OWNERS_MAX}")));
    }
}
