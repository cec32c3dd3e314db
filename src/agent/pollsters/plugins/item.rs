//! Collects the samples of one plug-in run and enforces their limits, for any output format.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_model::{Metadata, MeterType, Volume};

/// Maximum number of samples per run. Additional samples are rejected and counted. The limit on output size alone would
/// allow more samples than this.
pub(super) const ITEMS_MAX: usize = 1000;
/// Maximum length of a meter name, as limited by the database. An item with a longer name is rejected.
pub(super) const METER_CHARS_MAX: usize = 255;
/// Maximum length of a unit. An item with a longer unit is rejected.
pub(super) const UNIT_CHARS_MAX: usize = 32;
/// Maximum number of rejections whose reasons are logged. The others are only counted.
pub(super) const LOGGED_REJECTIONS_MAX: usize = 8;
/// Maximum length of a logged rejection reason, which may quote the plug-in's output. The rest is truncated.
pub(super) const REASON_CHARS_MAX: usize = 255;

/// One sample parsed from plug-in output.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PluginItem {
    /// The meter name: the plug-in's name, optionally followed by a dot and a suffix.
    pub(super) meter: String,
    /// Gauge, delta or cumulative.
    pub(super) kind: MeterType,
    /// The unit, empty where there is none.
    pub(super) unit: String,
    /// The measured value.
    pub(super) volume: Volume,
    /// The resource ID; `None` for the host.
    pub(super) resource: Option<String>,
    /// Resource metadata.
    pub(super) metadata: Metadata,
}

/// The parsed output of one plug-in run.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PluginItems {
    /// The valid items.
    pub(super) items: Vec<PluginItem>,
    /// The number of rejected items.
    pub(super) rejected_count: u64,
    /// The first rejections, each with its reason.
    pub(super) rejections: Vec<String>,
    /// The meter and resource of every accepted item, to detect duplicates.
    seen: BTreeSet<(String, Option<String>)>,
}

impl PluginItems {
    /// Adds an item, or records its rejection under `name`. Each meter and resource may occur only once per run.
    pub(super) fn add(&mut self, name: &str, item: Result<PluginItem, String>) {
        let item = match item {
            Ok(item) => item,
            Err(why) => {
                self.reject(name, &why);
                return;
            }
        };
        if self.items.len() >= ITEMS_MAX {
            self.reject(name, "too many samples in one run");
            return;
        }
        let is_new = self
            .seen
            .insert((item.meter.clone(), item.resource.clone()));
        if is_new {
            self.items.push(item);
        } else {
            self.reject(name, "duplicate meter and resource");
        }
    }

    /// Counts a rejected item, and keeps its name and the reason if it is among the first few.
    fn reject(&mut self, name: &str, why: &str) {
        self.rejected_count += 1;
        if self.rejections.len() < LOGGED_REJECTIONS_MAX {
            let name: String = name.chars().take(METER_CHARS_MAX).collect();
            let why: String = why.chars().take(REASON_CHARS_MAX).collect();
            self.rejections.push(format!("{name}: {why}"));
        }
    }

    /// Returns a result in which the whole output is rejected for this reason.
    pub(super) fn all_rejected(why: &'static str) -> Self {
        let mut items = PluginItems::default();
        items.reject("plug-in output", why);
        items
    }

    /// Whether the plug-in produced output but no valid item.
    pub(super) fn has_only_rejections(&self) -> bool {
        self.items.is_empty() && self.rejected_count > 0
    }
}

/// Whether a text has at most `chars_max` characters and no control characters.
pub(super) fn is_short_and_printable(text: &str, chars_max: usize) -> bool {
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
    fn duplicate_meter_and_resource_is_rejected() {
        let mut found = PluginItems::default();
        for (meter, resource) in [("a", None), ("a", Some("x")), ("b", None), ("a", Some("x"))] {
            found.add("x", item(meter, resource));
        }
        assert_eq!((found.items.len(), found.rejected_count), (3, 1));
        assert_eq!(found.rejections, ["x: duplicate meter and resource"]);
    }

    #[test]
    fn samples_per_run_are_limited() {
        let mut found = PluginItems::default();
        for number in 0..=ITEMS_MAX {
            found.add("x", item(&format!("a.{number}"), None));
        }
        assert_eq!((found.items.len(), found.rejected_count), (ITEMS_MAX, 1));
    }

    #[test]
    fn empty_output_is_not_garbage() {
        assert!(!PluginItems::default().has_only_rejections());
        assert!(PluginItems::all_rejected("why").has_only_rejections());
    }
}
