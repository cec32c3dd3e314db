//! Collects the samples of one plug-in run and enforces their limits, for any output format.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use crate::model::{Metadata, MeterType, Volume};

/// The most samples of one round. The output's own limit allows more of the shortest ones; what is
/// beyond is refused, and counted.
pub(super) const ITEMS_MAX: usize = 1000;
/// The longest name of a meter, as the database keeps it; an item with a longer one is refused.
pub(super) const METER_CHARS_MAX: usize = 255;
/// The longest unit; an item with a longer one is refused.
pub(super) const UNIT_CHARS_MAX: usize = 32;
/// How many of the refused are told with their reasons; the others are counted.
pub(super) const TOLD_MAX: usize = 8;
/// The longest logged reason for a rejection, which may quote the plug-in's output; the rest is cut off.
pub(super) const REASON_CHARS_MAX: usize = 255;

/// What becomes one sample.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PluginItem {
    /// The meter's name: the plug-in's, or one that begins with it and a dot.
    pub(super) meter: String,
    /// Gauge, delta or cumulative.
    pub(super) kind: MeterType,
    /// The unit, empty where there is none.
    pub(super) unit: String,
    /// How much.
    pub(super) volume: Volume,
    /// Of what; None for the host.
    pub(super) resource: Option<String>,
    /// What else is known about the resource.
    pub(super) metadata: Metadata,
}

/// What one round of a plug-in yields.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PluginItems {
    /// What could be read.
    pub(super) items: Vec<PluginItem>,
    /// How many couldn't.
    pub(super) refused: u64,
    /// The first of them, each with the reason.
    pub(super) told: Vec<String>,
    seen: BTreeSet<(String, Option<String>)>,
}

impl PluginItems {
    /// Takes an item in, or counts it as refused, by the name that the plug-in gave it. One meter of one
    /// resource has one value a round.
    pub(super) fn add(&mut self, name: &str, item: Result<PluginItem, String>) {
        let key = |item: &PluginItem| (item.meter.clone(), item.resource.clone());
        let checked = match item {
            Ok(_) if self.items.len() >= ITEMS_MAX => Err("too many samples in one run".to_owned()),
            Ok(item) if !self.seen.insert(key(&item)) => {
                Err("duplicate meter and resource".to_owned())
            }
            other => other,
        };
        match checked {
            Ok(item) => self.items.push(item),
            Err(why) => self.refuse(name, &why),
        }
    }

    fn refuse(&mut self, name: &str, why: &str) {
        self.refused += 1;
        if self.told.len() < TOLD_MAX {
            let name: String = name.chars().take(METER_CHARS_MAX).collect();
            let why: String = why.chars().take(REASON_CHARS_MAX).collect();
            self.told.push(format!("{name}: {why}"));
        }
    }

    /// Nothing was found, for this reason.
    pub(super) fn nothing(why: &'static str) -> Self {
        let mut found = PluginItems::default();
        found.refuse("plug-in output", why);
        found
    }

    /// Whether it is no answer at all: there was something, and none of it could be read.
    pub(super) fn is_garbage(&self) -> bool {
        self.items.is_empty() && self.refused > 0
    }
}

/// Whether a text fits one line of at most so many characters.
pub(super) fn is_short(text: &str, chars_max: usize) -> bool {
    text.chars().count() <= chars_max && !text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(meter: &str, resource: Option<&str>) -> Result<PluginItem, String> {
        Ok(PluginItem {
            meter: meter.into(),
            kind: MeterType::Gauge,
            unit: String::new(),
            volume: Volume::Int(1),
            resource: resource.map(str::to_owned),
            metadata: Metadata::new(),
        })
    }

    #[test]
    fn one_meter_of_one_resource_counts_once() {
        let mut found = PluginItems::default();
        for (meter, resource) in [("a", None), ("a", Some("x")), ("b", None), ("a", Some("x"))] {
            found.add("x", item(meter, resource));
        }
        assert_eq!((found.items.len(), found.refused), (3, 1));
        assert_eq!(found.told, ["x: duplicate meter and resource"]);
    }

    #[test]
    fn a_round_has_so_many_samples_and_no_more() {
        let mut found = PluginItems::default();
        for number in 0..=ITEMS_MAX {
            found.add("x", item(&format!("a.{number}"), None));
        }
        assert_eq!((found.items.len(), found.refused), (ITEMS_MAX, 1));
    }

    #[test]
    fn nothing_said_is_no_garbage() {
        assert!(!PluginItems::default().is_garbage());
        assert!(PluginItems::nothing("why").is_garbage());
    }
}
