//! Holds one device as its source describes it, before validation.
//!
//! The source is the file that is being imported, such as a table or an Ansible inventory.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

/// One value of an entry. It has no `Debug`, because the value may be a password.
pub(super) struct Setting<'a> {
    /// The fence agent's option, `agent`, `host`, or one of Ironic's bridging parameters.
    pub(super) name: &'a str,
    /// The column, key or flag that holds the value. Empty if the format implies the value.
    pub(super) key: &'a str,
    pub(super) value: Cow<'a, str>,
}

/// A device as its source describes it.
pub(super) struct Entry<'a> {
    pub(super) line: usize,
    /// The value of `ip` may also be `ADDRESS:PORT`, `ADDRESS/PREFIX` or a URL.
    pub(super) settings: Vec<Setting<'a>>,
    /// The options whose values the source does not reveal, each with the reason.
    pub(super) withheld: Vec<(&'a str, String)>,
    /// What the operator should know if the device is imported. No note quotes a value.
    pub(super) notes: Vec<String>,
    /// The number of the source's fence level. A host's devices with the same number must all be switched off.
    pub(super) level: Option<usize>,
    /// Whether IPMI 2.0 is the default. In sources that configure fence agents, the agent's own default applies.
    pub(super) is_lanplus: bool,
    /// Why the device is left out.
    pub(super) skipped: Option<String>,
}

impl<'a> Entry<'a> {
    pub(super) fn new(line: usize) -> Self {
        Entry {
            line,
            settings: Vec::new(),
            withheld: Vec::new(),
            notes: Vec::new(),
            level: None,
            is_lanplus: true,
            skipped: None,
        }
    }

    /// Adds a value that the source has under `key`, unless it is empty.
    pub(super) fn set(&mut self, name: &'a str, key: &'a str, value: impl Into<Cow<'a, str>>) {
        let value = value.into();
        if !value.is_empty() {
            self.settings.push(Setting { name, key, value });
        }
    }

    /// Adds a value that follows from the format, unless the source has one.
    pub(super) fn imply(&mut self, name: &'a str, value: &'a str) {
        if self.get(name).is_none() {
            self.set(name, "", value);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let setting = self.settings.iter().find(|setting| setting.name == name);
        setting.map(|setting| &*setting.value)
    }

    /// Leaves the device out of the import. Only the first reason is kept.
    pub(super) fn skip(&mut self, reason: impl Into<String>) {
        self.skipped.get_or_insert(reason.into());
    }

    /// Notes that one of the source's keys is not used.
    pub(super) fn ignore(&mut self, key: &str) {
        self.notes.push(ignored(key));
    }
}

/// The note for an ignored key. A typo can turn a password into a key, so only a key that looks like a name is quoted.
pub(super) fn ignored(key: &str) -> String {
    let is_name = |byte: u8| byte.is_ascii_lowercase() || b"_-".contains(&byte);
    if key.len() <= 64 && key.bytes().all(is_name) {
        format!("ignored {key}")
    } else {
        "ignored a key with an unusual name".to_owned()
    }
}
