//! Holds one device as its source describes it, before validation.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

/// The origin of a value that no column, key or flag holds, because the source's format implies it.
pub(super) const IMPLIED: &str = "";

/// One value of an entry. It has no `Debug`, because the value may be a password.
pub(super) struct Setting<'a> {
    /// The fence agent's option, `agent`, `host`, or one of Ironic's bridging parameters.
    pub(super) name: &'a str,
    /// The column, key or flag that holds the value, or [`IMPLIED`]. Messages to the operator name it.
    pub(super) origin: &'a str,
    pub(super) value: Cow<'a, str>,
}

/// A device as its source describes it.
pub(super) struct Entry<'a> {
    pub(super) line: usize,
    /// The value of `ip` may also be `ADDRESS:PORT`, `ADDRESS/PREFIX` or a URL.
    pub(super) settings: Vec<Setting<'a>>,
    /// The options whose real values cannot be read, such as an encrypted password, each with the reason.
    pub(super) unreadable: Vec<(&'a str, String)>,
    /// What the operator should know if the device is imported. No note quotes a value.
    pub(super) notes: Vec<String>,
    /// The number of the source's fence level. A host's devices with the same number must all be switched off.
    pub(super) level: Option<usize>,
    /// Whether IPMI 2.0 (`lanplus`) is the default. It is false for sources that configure fence agents, where the
    /// agent's own default applies.
    pub(super) defaults_to_lanplus: bool,
    /// Why the device is left out.
    pub(super) skip_reason: Option<String>,
}

impl<'a> Entry<'a> {
    pub(super) fn new(line: usize) -> Self {
        Entry {
            line,
            settings: Vec::new(),
            unreadable: Vec::new(),
            notes: Vec::new(),
            level: None,
            defaults_to_lanplus: true,
            skip_reason: None,
        }
    }

    /// Adds a value that the source has under `origin`, unless it is empty.
    pub(super) fn set(&mut self, name: &'a str, origin: &'a str, value: impl Into<Cow<'a, str>>) {
        let value = value.into();
        if !value.is_empty() {
            self.settings.push(Setting {
                name,
                origin,
                value,
            });
        }
    }

    /// Adds a value that follows from the format, unless the source has one.
    pub(super) fn set_implied(&mut self, name: &'a str, value: &'a str) {
        if self.get(name).is_none() {
            self.set(name, IMPLIED, value);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let setting = self.settings.iter().find(|setting| setting.name == name);
        setting.map(|setting| &*setting.value)
    }

    /// Leaves the device out of the import. Only the first reason is kept.
    pub(super) fn skip(&mut self, reason: impl Into<String>) {
        self.skip_reason.get_or_insert(reason.into());
    }

    /// Notes that one of the source's keys is not used.
    pub(super) fn note_ignored_key(&mut self, key: &str) {
        self.notes.push(ignored_key_note(key));
    }
}

/// The note for an ignored key. A typo can turn a password into a key, so only a key that looks like a name is quoted.
pub(super) fn ignored_key_note(key: &str) -> String {
    let is_name = |byte: u8| byte.is_ascii_lowercase() || b"_-".contains(&byte);
    if key.len() <= 64 && key.bytes().all(is_name) {
        format!("ignored {key}")
    } else {
        "ignored a key with an unusual name".to_owned()
    }
}
