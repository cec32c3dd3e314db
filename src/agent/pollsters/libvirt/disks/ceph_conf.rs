//! Parses `ceph.conf` for the cluster's ID and monitors.
//!
//! Pure: no I/O and no clock.
//!
//! The syntax is that of Ceph's `ConfFile`, and the search for monitors that of `MonMap::build_initial`. Where Ceph
//! rejects a file, this parser reads what it can, because Ceph's releases differ in what they accept. The fuzz target
//! includes this file, so it uses only the standard library.

use std::collections::BTreeMap;

/// The options of a file, by section and normalised name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CephConf(BTreeMap<String, BTreeMap<String, String>>);

impl CephConf {
    /// Parses a file. Repeated sections are merged, and the last assignment wins.
    pub(super) fn parse(text: &str) -> Self {
        let byte_order_mark = '\u{feff}';
        let text = text.trim_start_matches(byte_order_mark);
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let mut conf = CephConf::default();
        let mut section = conf.0.entry("global".to_owned()).or_default();
        let mut rest = text.chars();
        while !rest.as_str().is_empty() {
            let line = read_logical_line(&mut rest);
            if let Some(heading) = line.trim_start().strip_prefix('[') {
                let name = heading.split_once(']').map_or(heading, |(name, _)| name);
                section = conf.0.entry(name.to_owned()).or_default();
            } else if let Some((key, value)) = line.split_once('=') {
                // Ceph treats spaces, hyphens and underscores in an option's name alike.
                let key = key.split_whitespace().collect::<Vec<_>>().join("_");
                section.insert(key.replace('-', "_"), value.trim().to_owned());
            }
        }
        conf
    }

    /// Returns an option's value for `client.USER`, unless it is empty.
    pub(super) fn client_option(&self, user: &str, key: &str) -> Option<&str> {
        self.first_value(&[&format!("client.{user}"), "client", "global"], key)
    }

    /// Returns the values that name the monitors of `client.USER`, each in the syntax of `mon_host`.
    pub(super) fn monitors(&self, user: &str) -> Vec<&str> {
        for key in ["mon_host_override", "mon_host"] {
            if let Some(list) = self.client_option(user, key) {
                return vec![list];
            }
        }
        self.addresses_in_monitor_sections()
    }

    /// Returns the addresses of the monitors that have a section of their own, such as `[mon.a]`.
    fn addresses_in_monitor_sections(&self) -> Vec<&str> {
        let mut addresses = Vec::new();
        let mut has_monitor_without_address = false;
        for section in self.0.keys().filter(|name| name.starts_with("mon.")) {
            // Ceph's clients read only `mon_addr`. The monitor listens on its public address, so that works too.
            let address = ["mon_addr", "public_addrv", "public_addr"]
                .into_iter()
                .find_map(|key| self.first_value(&[section.as_str()], key));
            match address {
                Some(address) => addresses.push(address),
                None => has_monitor_without_address = true,
            }
        }
        // A monitor section without an address of its own inherits `mon_addr`.
        if has_monitor_without_address {
            addresses.extend(self.first_value(&["mon", "global"], "mon_addr"));
        }
        addresses
    }

    /// Returns the value in the first section that sets the option. An empty value hides those of later sections.
    fn first_value(&self, sections: &[&str], key: &str) -> Option<&str> {
        let value = sections
            .iter()
            .find_map(|section| self.0.get(*section)?.get(key))?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }
}

/// Consumes one line and its continuations. Returns it without its comment, escapes and quotes.
fn read_logical_line(rest: &mut impl Iterator<Item = char>) -> String {
    let mut line = String::new();
    let mut open_quote = None;
    let mut is_at_value_start = false;
    while let Some(c) = rest.next() {
        match c {
            '\n' => break,
            // A backslash escapes the next character. Before a newline, it continues the line.
            '\\' => line.extend(rest.next().filter(|next| *next != '\n')),
            '#' | ';' if open_quote.is_none() => {
                // Skip the comment. A backslash does not continue it.
                rest.find(|next| *next == '\n');
                break;
            }
            '"' | '\'' if open_quote == Some(c) => open_quote = None,
            '"' | '\'' if open_quote.is_none() && is_at_value_start => open_quote = Some(c),
            _ => line.push(c),
        }
        // A quote opens only at the start of a value: after `=` and any whitespace or line continuations.
        let is_padding = c == '\\' || c.is_whitespace();
        is_at_value_start = c == '=' || (is_at_value_start && is_padding);
    }
    line
}
