//! Interprets the names that people give to columns and variables.
//!
//! A name is normalized to a [`Title`], and then mapped to a setting, which is one value of a device. For example, `iLO
//! IP` becomes `iloip`. That is the BMC word `ilo` plus `ip`, so the column holds the setting `ip`. The word lists in
//! this file are separated by spaces.
//!
//! Pure: no I/O and no clock.

/// The words that mark a name as the BMC's rather than the host's. The first match wins, so `ilom` must precede `ilo`.
const BMC_WORDS: &str = "bmc ipmi redfish idrac drac ilom ilo imm xcc cimc irmc ibmc oob outofband";

/// The names of each setting, in lower case and without separators.
const SETTING_NAMES: [(&str, &str); 13] = [
    ("host", "host hostname name node"),
    (
        "ip",
        "address ip ipaddr ipaddress addr ipv4 ipv4address url",
    ),
    ("ipport", "port ipport"),
    ("username", "username user login"),
    ("password", "password passwd pass pwd"),
    ("agent", "agent protocol"),
    ("cipher", "cipher ciphersuite"),
    ("privlvl", "privlvl privlevel"),
    ("systems_uri", "systemsuri"),
    ("bridging", "bridging"),
    ("target_address", "targetaddress"),
    ("target_channel", "targetchannel"),
    ("local_address", "localaddress"),
];

/// Further names that need a BMC word, because they mean something else without one.
const NAMES_NEEDING_BMC_WORD: [(&str, &str); 3] = [
    ("systems_uri", "systemid"),
    ("target", "target"),
    ("lanplus", "lanplus"),
];

/// The names that Beaker, MAAS, Cobbler and TripleO give to the settings of a host's power device, such as
/// `power_address` and `power_user`. That device may be a PDU instead of a BMC, so these columns are never mixed with
/// the address from another column.
const POWER_NAMES: [(&str, &str); 4] = [
    ("ip", "poweraddress poweraddr powerip pmaddr"),
    ("username", "poweruser powerusername pmuser"),
    ("password", "powerpassword powerpasswd powerpass pmpassword"),
    ("agent", "powertype pmtype"),
];

/// Names that count only if the table has no better column for the setting.
const FALLBACK_NAMES: &str =
    "fqdn nodename servername computername devicename addr ipv4 ipv4address url pass pwd";

/// Words that show that an address column belongs to something other than a BMC, as in `host_ip` or `gateway_address`.
const OTHER_ADDRESS_WORDS: &str =
    "host node server os primary pdu switch gateway mask mac dns mail";

/// Parts of names that suggest that a column matters for fencing. If such a column is ignored, the operator is told so.
const FENCING_WORDS: &str = "fenc stonith pdu outlet plug power user login pass secret credential cipher priv \
    lanplus bridg target transit port status mgmt management";

/// How certain it is that a column holds its setting, from the least to the most certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Fallback,
    /// A name such as `ip` or `user`, or one such as `iLO` that does not say what it holds.
    Generic,
    /// A name such as `iLO IP` or `BMC user`.
    NamesBmc,
    /// The operator chose the column.
    Chosen,
}

/// A name in lower case, without separators.
pub(super) struct Title(String);

impl Title {
    pub(super) fn new(name: &str) -> Self {
        // NetBox starts the name of a custom field with `cf_`.
        let name = name.trim().trim_start_matches("cf_");
        let letters = name.chars().filter(|character| character.is_alphanumeric());
        Title(letters.flat_map(char::to_lowercase).collect())
    }

    /// Whether both titles are equal. An empty title matches nothing.
    pub(super) fn matches(&self, other: &Title) -> bool {
        !self.0.is_empty() && self.0 == other.0
    }

    /// The setting that a column of this name holds.
    pub(super) fn setting(&self) -> Option<(&'static str, Rank)> {
        match self.without_bmc_word() {
            Some(rest) => setting_beside_bmc_word(rest),
            None => setting_of_plain_name(&self.0),
        }
    }

    /// The setting that a column of this name holds, if the table's addresses are in one such as `power_address`.
    pub(super) fn power_setting(&self) -> Option<&'static str> {
        find_setting(&POWER_NAMES, &self.0)
    }

    /// If the name starts or ends with one of [`BMC_WORDS`], returns the rest of it. A version number after a leading
    /// word is removed too. For example, both `ilo5user` and `userbmc` yield `user`.
    fn without_bmc_word(&self) -> Option<&str> {
        for word in BMC_WORDS.split(' ') {
            if let Some(rest) = self.0.strip_prefix(word) {
                return Some(rest.trim_start_matches(|c: char| c.is_ascii_digit()));
            }
            if let Some(rest) = self.0.strip_suffix(word) {
                return Some(rest);
            }
        }
        None
    }

    /// Whether the name is only a word such as `bmc` or `ipmi`.
    pub(super) fn is_bmc_word(&self) -> bool {
        list_contains(BMC_WORDS, &self.0)
    }

    /// Whether the name has a BMC word at either end, or one of four distinctive ones anywhere. A word such as `ilo`
    /// also occurs within unrelated names, such as `failover`.
    pub(super) fn mentions_bmc(&self) -> bool {
        self.without_bmc_word().is_some() || self.contains_any("bmc ipmi redfish drac")
    }

    /// Whether the title contains any of these space-separated words.
    pub(super) fn contains_any(&self, words: &str) -> bool {
        words.split_whitespace().any(|word| self.0.contains(word))
    }

    /// Whether the name suggests a network address, whether of a BMC or of anything else.
    pub(super) fn is_address(&self) -> bool {
        if matches!(self.setting(), Some(("ip", _))) {
            return true;
        }
        let has_address_word = self.0.ends_with("ip") || self.contains_any("addr ipv4 ipv6");
        // For example, `MAC address`, `mail address` and `ownership`.
        let is_false_match = self.contains_any("mac mail ship");
        has_address_word && !is_false_match
    }

    /// Whether the name says that an address belongs to something other than a BMC.
    pub(super) fn is_of_other_device(&self) -> bool {
        let mut words = OTHER_ADDRESS_WORDS.split(' ');
        let names_other_device =
            words.any(|word| self.0.starts_with(word) || self.0.ends_with(word));
        let may_be_bmc = self.mentions_bmc() || self.contains_any("mgmt management");
        names_other_device && !may_be_bmc
    }

    /// Whether the column may matter for fencing, so that the operator should be told if it is ignored.
    pub(super) fn may_matter_for_fencing(&self) -> bool {
        let may_be_setting = self.setting().is_some() || self.is_address();
        let may_be_host = list_contains("server device computer hypervisor", &self.0);
        let mentions_fencing = self.mentions_bmc() || self.contains_any(FENCING_WORDS);
        may_be_setting || may_be_host || mentions_fencing
    }
}

/// Interprets a name without a BMC word, such as `ip` or `fqdn`.
fn setting_of_plain_name(name: &str) -> Option<(&'static str, Rank)> {
    let setting = find_setting(&SETTING_NAMES, name);
    if list_contains(FALLBACK_NAMES, name) {
        // The fallback names that are not in `SETTING_NAMES` all denote the host.
        return Some((setting.unwrap_or("host"), Rank::Fallback));
    }
    setting.map(|setting| (setting, Rank::Generic))
}

/// Interprets what remains of a name once its BMC word is removed, such as `user` from `ilouser`.
fn setting_beside_bmc_word(rest: &str) -> Option<(&'static str, Rank)> {
    match find_setting(&SETTING_NAMES, rest).or_else(|| find_setting(&NAMES_NEEDING_BMC_WORD, rest))
    {
        // `bmc_host` names the BMC, not the compute host.
        Some("host") => Some(("ip", Rank::Generic)),
        Some(setting) => Some((setting, Rank::NamesBmc)),
        // A column that is only called `BMC` or `BMC FQDN` holds its address.
        None if rest.is_empty() || rest == "fqdn" => Some(("ip", Rank::Generic)),
        None => None,
    }
}

/// The setting that has this name in the table.
fn find_setting(table: &[(&'static str, &str)], name: &str) -> Option<&'static str> {
    let (setting, _) = table.iter().find(|(_, names)| list_contains(names, name))?;
    Some(setting)
}

fn list_contains(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate == word)
}
