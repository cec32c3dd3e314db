//! Holds the value of every option in one type.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use ha_model::Secret;

use crate::input::draft::Draft;
use crate::input::values::Values;
use crate::schema::options::{
    CatalogSettings, DeciderSettings, LearningSettings, LegacySettings, NotifySettings,
    NovaExchangeSettings, RotationSettings, Settings, SparseSettings, StorageProbeSettings,
};

/// The validated settings that the programs use. [`Settings`] is part of the released API and cannot gain fields, so
/// this type holds the remaining options and dereferences to `Settings` for the rest.
#[derive(Debug, Clone)]
pub struct AllSettings {
    /// The base settings. They are shared with the pollsters, whose public API takes this type.
    pub base: Arc<Settings>,
    pub storage_probes: StorageProbeSettings,
    /// The entries that discovery has added to `storage_server_address` although nothing on this node uses them.
    pub unused_services: BTreeSet<String>,
    /// The directory of the first configuration file.
    pub directory: PathBuf,
    pub learn_hosts: bool,
    pub sparse_history: bool,
    pub accept_legacy_agents: Option<bool>,
    pub secondary_secret: Option<Secret>,
    pub nova_control_exchange: String,
    pub catalog: CatalogSettings,
    pub decider: DeciderSettings,
    pub notify: NotifySettings,
}

impl AllSettings {
    /// Combines `base` with the remaining options. `draft` must be the validated configuration that `base` was read
    /// from.
    pub fn new(base: Settings, draft: &Draft) -> Self {
        let values = &Values::read(draft);
        AllSettings {
            base: Arc::new(base),
            storage_probes: StorageProbeSettings::read(values),
            unused_services: BTreeSet::new(),
            directory: draft.base_directory(None),
            learn_hosts: LearningSettings::read(values).learn_hosts,
            sparse_history: SparseSettings::read(values).sparse_history,
            accept_legacy_agents: LegacySettings::read(values).accept_legacy_agents,
            secondary_secret: RotationSettings::read(values).secondary_secret,
            nova_control_exchange: NovaExchangeSettings::read(values).nova_control_exchange,
            catalog: CatalogSettings::read(values),
            decider: DeciderSettings::read(values),
            notify: NotifySettings::read(values),
        }
    }
}

impl Deref for AllSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.base
    }
}
