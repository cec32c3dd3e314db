//! Verifies a received message: its signature, per-host authentication code, sender's rights, epoch (run ID) and time.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::keys::{self, HostKey, KeyRing};
use super::legacy::LegacyHosts;
use super::origin::{self, Via};
use super::proof::{self, Claimed};
use super::{Refusal, entry, signature};
use crate::model::{Proof, Received, Secret, Standing, UtcTime, Value};

/// How many hosts' keys are kept ready, at about 500 bytes each: the one that a proof of the host was last right by, so
/// nobody fills it up without the keys. When it is full it is emptied, which costs each a derivation.
const KEYS_READY_MAX: usize = 65_536;

/// How many hosts are known to have keys of their own: far above any fleet. Of further ones the fleet's secret is
/// believed too, unless proofs by own keys are required.
const OWNERS_MAX: usize = 65_536;

/// What is asked of messages beside the signature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The keys that hosts were issued. Without any, every host may speak for every other.
    pub keys: KeyRing,
    /// Whether an observer has to prove what it says by a key of its own.
    pub require_proof: bool,
    /// Hosts that may say something about others.
    pub observers: BTreeSet<String>,
    /// Paths that are taken whatever the way.
    pub accept_paths: BTreeSet<String>,
    /// How far a reading's time may be off, and an epoch ahead; None for any time.
    pub clock_tolerance: Option<Duration>,
}

/// What messages are verified by.
#[derive(Debug, Clone)]
pub struct Verifier {
    primary: SharedSecret,
    secondary: Option<(SharedSecret, OnUse)>,
    policy: Arc<Policy>,
    owners: KeyOwners,
    accept_legacy: Option<bool>,
    legacy_hosts: LegacyHosts,
}

/// Called with the observer, if any, of each message that is signed with the secondary secret.
type OnUse = fn(Option<&str>);

/// A secret with its own cache of host keys, so that a MAC derived from one secret is never valid with the other.
#[derive(Debug, Clone)]
struct SharedSecret {
    secret: Secret,
    ready: Arc<RwLock<HashMap<String, HostKey>>>,
}

impl Verifier {
    /// Takes what is proven or signed with the secret that the fleet shares.
    pub fn new(secret: Secret) -> Self {
        Verifier::with(secret, Policy::default(), &KeyOwners::default())
    }

    /// The same, and asks more. `owners` outlive a verifier, as when the configuration is loaded again.
    pub fn with(secret: Secret, policy: Policy, owners: &KeyOwners) -> Self {
        Verifier {
            primary: SharedSecret::new(secret),
            secondary: None,
            policy: Arc::new(policy),
            owners: owners.clone(),
            accept_legacy: None,
            legacy_hosts: LegacyHosts::default(),
        }
    }

    /// Accepts agents of release 3bc7489 on all hosts, on none, or by default on `hosts`.
    pub(crate) fn accepting_legacy(self, accept: Option<bool>, hosts: &LegacyHosts) -> Self {
        Verifier {
            accept_legacy: accept,
            legacy_hosts: hosts.clone(),
            ..self
        }
    }

    /// Also accepts signatures and derived MACs of a second secret.
    pub(crate) fn with_secondary(self, secret: Option<Secret>, on_use: OnUse) -> Self {
        Verifier {
            secondary: secret.map(|secret| (SharedSecret::new(secret), on_use)),
            ..self
        }
    }

    /// The secret that signed the message.
    fn signer<K: AsRef<str>>(&self, message: &[(K, Value)]) -> Result<&SharedSecret, Refusal> {
        match (
            signature::verify(message, &self.primary.secret),
            &self.secondary,
        ) {
            (Err(Refusal::BadSignature), Some((secondary, on_use))) => {
                signature::verify(message, &secondary.secret)?;
                on_use(entry(message, "ha_observer").and_then(Value::as_str));
                Ok(secondary)
            }
            (result, _) => result.map(|()| &self.primary),
        }
    }

    /// How well the origin of a message is proven, if it is. The signature comes first: only those who know the fleet's
    /// secret can make anybody derive keys, and who is no host of ours is told from one that speaks for another. But it could
    /// as well be that of another message, cut into other entries; so who names an observer has to have a proof.
    pub(super) fn check<K: AsRef<str>>(&self, message: &[(K, Value)]) -> Result<Proof, Refusal> {
        let signer = self.signer(message)?;
        let Some(observer) = entry(message, "ha_observer") else {
            return Ok(Proof::SharedSecret);
        };
        let observer = observer.as_str().ok_or(Refusal::BadIdentity)?;
        let text = entry(message, proof::KEY).and_then(Value::as_str);
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return match self.has_own_key(observer) {
                true => Err(Refusal::NoProof),
                false => self.admit_legacy(observer),
            };
        };
        let claimed = Claimed::read(text).ok_or(Refusal::BadProof)?;
        let is_by = |key: &HostKey| claimed.is_by(key, message);
        match self.check_claim(signer, observer, claimed.number, is_by) {
            Err(Refusal::BadProof) => return self.check_legacy_claim(observer, &claimed, message),
            result => result?,
        }
        self.admit(observer, claimed.number)
    }

    /// Authenticates a compact frame, given a check of its MAC under a key. A wrong MAC under the
    /// shared key means a wrong secret, which Ceilometer's format reports as a bad signature.
    pub(super) fn check_frame(
        &self,
        observer: &str,
        number: u32,
        is_by: impl Fn(&HostKey) -> bool,
    ) -> Result<Proof, Refusal> {
        let check = |secret| match self.check_claim(secret, observer, number, &is_by) {
            Err(Refusal::BadProof) if number == keys::SHARED => Err(Refusal::BadSignature),
            result => result,
        };
        match (check(&self.primary), &self.secondary) {
            (Err(Refusal::BadSignature), Some((secondary, on_use))) => {
                check(secondary)?;
                on_use(Some(observer));
            }
            (result, _) => result?,
        }
        self.admit(observer, number)
    }

    /// Accepts a valid MAC under the key of this number, unless the host must use its own key.
    fn admit(&self, observer: &str, number: u32) -> Result<Proof, Refusal> {
        let proof = match number {
            keys::SHARED if self.has_own_key(observer) => return Err(Refusal::SharedProof),
            keys::SHARED => Proof::SharedSecret,
            number => Proof::HostKey(number),
        };
        self.legacy_hosts.remove(observer);
        Ok(proof)
    }

    fn check_legacy_claim<K: AsRef<str>>(
        &self,
        observer: &str,
        claimed: &Claimed,
        message: &[(K, Value)],
    ) -> Result<Proof, Refusal> {
        let key = self.policy.keys.find(observer, claimed.number);
        if !key.is_some_and(|key| claimed.is_legacy_by(&key, message)) {
            return Err(Refusal::BadProof);
        }
        self.owners.add([observer]);
        self.admit_legacy(observer)
    }

    fn admit_legacy(&self, observer: &str) -> Result<Proof, Refusal> {
        let is_listed = || self.legacy_hosts.contains(observer);
        let is_accepted = self.accept_legacy.unwrap_or_else(is_listed);
        is_accepted.then_some(Proof::LEGACY).ok_or(Refusal::NoProof)
    }

    fn check_claim(
        &self,
        signer: &SharedSecret,
        observer: &str,
        number: u32,
        is_by: impl Fn(&HostKey) -> bool,
    ) -> Result<(), Refusal> {
        if self.policy.keys.is_retired(observer, number) {
            return Err(Refusal::ExpiredKey);
        }
        if let Some(is_right) = signer.check_with_ready(observer, number, &is_by) {
            return is_right.then_some(()).ok_or(Refusal::BadProof);
        }
        let key = match number {
            keys::SHARED => HostKey::shared(&signer.secret, observer).ok_or(Refusal::BadProof)?,
            _ => (self.policy.keys.find(observer, number)).ok_or(Refusal::UnknownKey)?,
        };
        if !is_by(&key) {
            return Err(Refusal::BadProof);
        }
        if number != keys::SHARED {
            self.owners.add([observer]);
        }
        signer.keep_ready(key);
        Ok(())
    }

    /// Whether an observer has a key of its own, or may have one: while nobody knows who has, everybody may.
    fn has_own_key(&self, observer: &str) -> bool {
        let policy = &*self.policy;
        let is_known = policy.keys.is_empty() || self.owners.are_loaded();
        policy.require_proof || !is_known || self.owners.have(observer)
    }

    /// Whether a message that was read may say what it says, by the way it came.
    pub(crate) fn check_origin(&self, received: &Received, via: Via<'_>) -> Result<(), Refusal> {
        let Some(identity) = &received.identity else {
            return Ok(());
        };
        // Of other names nobody knows which meter a database takes them for.
        let mut name = received.meter.name.bytes();
        if !name.all(|byte| byte.is_ascii_graphic()) {
            return Err(Refusal::BadField("counter_name"));
        }
        let policy = &*self.policy;
        if !origin::is_the_way(received.path.as_deref(), via, &policy.accept_paths) {
            return Err(Refusal::OtherPath);
        }
        let is_held = policy.require_proof || !policy.keys.is_empty();
        if is_held && !origin::may_say(&identity.observer, received, &policy.observers) {
            return Err(Refusal::WrongHost);
        }
        Ok(())
    }

    /// Whether [`Verifier::judge`] would leave a reading of this epoch and time live.
    pub(crate) fn is_live(&self, epoch: u64, at: UtcTime, now: UtcTime) -> bool {
        self.policy.clock_tolerance.is_none_or(|tolerance| {
            !is_ahead(epoch, now, tolerance) && standing(at, now, tolerance) == Standing::Live
        })
    }

    /// Judges an epoch and a time by our clock, before anything is stored.
    ///
    /// An epoch ahead of it is refused: nothing that its agent says later, once its clock is right, would be newer. A
    /// reading whose time is too far from ours is no word about now, and taken for what it is. What is none already
    /// stays so, whatever its time.
    pub fn judge(&self, received: &mut Received, now: UtcTime) -> Result<(), Refusal> {
        let Some(tolerance) = self.policy.clock_tolerance else {
            return Ok(());
        };
        let epoch = received.identity.as_ref().map(|identity| identity.epoch);
        if is_ahead(epoch.unwrap_or(0), now, tolerance) {
            received.evidence.standing = Standing::Future;
            return Err(Refusal::EpochAhead);
        }
        if let (Some(_), Some(at), Standing::Live) =
            (epoch, received.timestamp, received.evidence.standing)
        {
            received.evidence.standing = standing(at, now, tolerance);
        }
        Ok(())
    }
}

impl SharedSecret {
    fn new(secret: Secret) -> Self {
        SharedSecret {
            secret,
            ready: Arc::default(),
        }
    }

    /// Whether the claim is right, if its key is at hand.
    fn check_with_ready(
        &self,
        observer: &str,
        number: u32,
        is_by: impl Fn(&HostKey) -> bool,
    ) -> Option<bool> {
        let ready = self.ready.read();
        let key = ready.get(observer)?;
        (key.number() == number).then(|| is_by(key))
    }

    fn keep_ready(&self, key: HostKey) {
        let mut ready = self.ready.write();
        if ready.len() >= KEYS_READY_MAX {
            ready.clear();
        }
        ready.insert(key.host().to_owned(), key);
    }
}

fn is_ahead(epoch: u64, now: UtcTime, tolerance: Duration) -> bool {
    u128::from(epoch.saturating_sub(now.unix_millis())) > tolerance.as_millis()
}

fn standing(at: UtcTime, now: UtcTime, tolerance: Duration) -> Standing {
    let off = at.unix_micros().saturating_sub(now.unix_micros());
    match u128::from(off.unsigned_abs()) > tolerance.as_micros() {
        false => Standing::Live,
        true if off > 0 => Standing::Future,
        true => Standing::Ancient,
    }
}

/// The hosts that proved themselves by keys of their own once: from then on they have to. Their names are compared as
/// databases compare them at most, without letter case.
#[derive(Debug, Clone, Default)]
pub struct KeyOwners(Arc<Mutex<Owners>>);

#[derive(Debug, Default)]
struct Owners {
    hosts: HashSet<String>,
    /// Whether those are among them that proved themselves before this start, or to another collector.
    are_loaded: bool,
}

impl KeyOwners {
    /// These are all that are known so far.
    pub fn load<'h>(&self, hosts: impl IntoIterator<Item = &'h str>) {
        self.add(hosts);
        self.0.lock().are_loaded = true;
    }

    /// Whether those are known that were before.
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

    fn have(&self, host: &str) -> bool {
        let hosts = &self.0.lock().hosts;
        !hosts.is_empty() && hosts.contains(&host.to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verifier(keys: &str) -> Verifier {
        let policy = Policy {
            keys: KeyRing::parse(keys).unwrap(),
            ..Policy::default()
        };
        Verifier::with(Secret::new("s"), policy, &KeyOwners::default())
    }

    fn proved(host: &str, number: u32, secret: [u8; 32]) -> Vec<(&'static str, Value)> {
        let mut message = vec![("ha_observer", Value::from(host))];
        let proof = proof::make(&message, &HostKey::new(host, number, secret));
        message.push((proof::KEY, proof.into()));
        let signature = signature::sign(&message, &Secret::new("s"));
        message.push((signature::KEY, signature.into()));
        message
    }

    fn hex(byte: u8) -> String {
        format!("{byte:02x}").repeat(32)
    }

    #[test]
    fn a_proof_under_a_wrong_key_makes_nobody_s_key_ready_and_nobody_proven() {
        let verifier = verifier(&format!("master 1 {}", hex(1)));
        for host in ["a", "b", "c"] {
            let message = proved(host, 1, [2; 32]);
            assert_eq!(verifier.check(&message), Err(Refusal::BadProof));
            assert!(!verifier.owners.have(host));
        }
        assert!(verifier.primary.ready.read().is_empty());
    }

    /// A message as release 3bc7489 sends it, with or without host key 1.
    fn legacy(host: &str, key: Option<[u8; 32]>) -> Vec<(&'static str, Value)> {
        let observer = Value::from(host);
        let proof = key.map_or(String::new(), |key| {
            let mac = HostKey::new(host, 1, key).mac();
            let mac = crate::wire::legacy::digest(vec![("ha_observer", &observer)], mac);
            let sum = hmac::Mac::finalize(mac).into_bytes();
            format!("1:{}", base16ct::lower::encode_string(&sum))
        });
        let mut message = vec![("ha_observer", observer), (proof::KEY, proof.into())];
        let signature = signature::sign(&message, &Secret::new("s"));
        message.push((signature::KEY, signature.into()));
        message
    }

    #[test]
    fn the_option_overrides_the_list_of_legacy_hosts() {
        let hosts = LegacyHosts::default();
        hosts.load(&["listed".to_owned()]);
        let (accepted, refused) = (Ok(Proof::LEGACY), Err(Refusal::NoProof));
        for (option, expected) in [
            (None, [accepted, refused]),
            (Some(true), [accepted, accepted]),
            (Some(false), [refused, refused]),
        ] {
            let verifier = Verifier::new(Secret::new("s")).accepting_legacy(option, &hosts);
            let found = ["listed", "other"].map(|host| verifier.check(&legacy(host, None)));
            assert_eq!(found, expected, "{option:?}");
        }
    }

    #[test]
    fn a_legacy_host_needs_its_key_and_is_accepted_until_it_authenticates() {
        let (hosts, listed) = (LegacyHosts::default(), ["a".to_owned()]);
        hosts.load(&listed);
        let verifier = verifier(&format!("key a 1 {}", hex(1))).accepting_legacy(None, &hosts);
        verifier.owners.load(["a"]);
        let check = |key| verifier.check(&legacy("a", key));
        assert_eq!(check(None), Err(Refusal::NoProof));
        assert_eq!(check(Some([2; 32])), Err(Refusal::BadProof));
        assert_eq!(check(Some([1; 32])), Ok(Proof::LEGACY));

        assert!(verifier.check(&proved("a", 1, [1; 32])).is_ok());
        // The database has not recorded the authentication yet.
        hosts.load(&listed);
        assert_eq!(check(Some([1; 32])), Err(Refusal::NoProof));
    }

    #[test]
    fn the_mac_must_derive_from_the_secret_that_signed() {
        let verifier =
            Verifier::new(Secret::new("new")).with_secondary(Some(Secret::new("old")), |_| {});
        for (signer, prover, expected) in [
            ("new", "new", Ok(Proof::SharedSecret)),
            ("old", "old", Ok(Proof::SharedSecret)),
            ("new", "old", Err(Refusal::BadProof)),
            ("old", "new", Err(Refusal::BadProof)),
            ("other", "new", Err(Refusal::BadSignature)),
        ] {
            let mut message = vec![("ha_observer", Value::from("a"))];
            let key = HostKey::shared(&Secret::new(prover), "a").unwrap();
            message.push((proof::KEY, proof::make(&message, &key).into()));
            let signature = signature::sign(&message, &Secret::new(signer));
            message.push((signature::KEY, signature.into()));
            assert_eq!(verifier.check(&message), expected, "{signer} {prover}");
        }
    }

    #[test]
    fn keys_are_kept_ready_within_bounds() {
        let keys: String = (1..=6)
            .map(|number| format!("key a {number} {}\n", hex(number)))
            .collect();
        let verifier = verifier(&keys);
        for _ in 0..2 {
            for number in 1..=6 {
                let message = proved("a", u32::from(number), [number; 32]);
                let proof = Proof::HostKey(number.into());
                assert_eq!(verifier.check(&message), Ok(proof));
            }
        }
        assert_eq!(verifier.primary.ready.read().len(), 1);
        for number in 0..KEYS_READY_MAX {
            verifier
                .primary
                .keep_ready(HostKey::new(&format!("h{number}"), 1, [0; 32]));
        }
        assert!(verifier.primary.ready.read().len() <= KEYS_READY_MAX);
    }

    #[test]
    fn more_hosts_than_a_fleet_has_are_not_remembered() {
        let owners = KeyOwners::default();
        let hosts: Vec<String> = (0..=OWNERS_MAX)
            .map(|number| format!("h{number}"))
            .collect();
        owners.load(hosts.iter().map(String::as_str));
        assert!(owners.have("H0") && !owners.have(&format!("h{OWNERS_MAX}")));
    }
}
