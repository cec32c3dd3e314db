//! Stores the projects' names, so that no message or report has to ask Keystone.

use std::collections::BTreeMap;

use ha_decider_core::outages::Outage;
use serde::{Deserialize, Serialize};

use super::error::JournalError;
use super::handle::Journal;

/// The kind and name of the published document.
const KIND: &str = "projects";
const NAME: &str = "names";

/// Each project's name by its ID. A deleted project keeps its last name, since its outages outlive it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectNames(BTreeMap<String, String>);

impl ProjectNames {
    pub fn name(&self, id: &str) -> Option<&str> {
        self.0.get(id).map(String::as_str)
    }

    /// The project's name or, if that is unknown, its ID.
    pub fn label<'a>(&'a self, id: &'a str) -> &'a str {
        self.name(id).unwrap_or(id)
    }

    /// The names of these outages' projects.
    pub fn of(&self, outages: &[Outage]) -> ProjectNames {
        let known = outages
            .iter()
            .filter_map(|outage| self.0.get_key_value(&outage.project));
        ProjectNames(known.map(|(id, name)| (id.clone(), name.clone())).collect())
    }

    /// The IDs of the projects with this name. Keystone ignores its case, and allows it once in each domain.
    pub fn ids_of(&self, name: &str) -> Vec<&str> {
        let name = name.to_lowercase();
        let named = self.0.iter().filter(|(_, own)| own.to_lowercase() == name);
        named.map(|(id, _)| id.as_str()).collect()
    }
}

impl Journal {
    pub async fn project_names(&self) -> Result<ProjectNames, JournalError> {
        match self.published_one(KIND, NAME).await {
            Ok(document) => Ok(document.map(|(_, names)| names).unwrap_or_default()),
            Err(JournalError::NotMigrated) => Ok(ProjectNames::default()),
            Err(error) => Err(error),
        }
    }

    /// Adds these names to the stored ones. It writes only if one is new.
    pub async fn store_project_names(
        &self,
        token: u64,
        current: BTreeMap<String, String>,
    ) -> Result<(), JournalError> {
        let stored = self.project_names().await?;
        let mut names = stored.clone();
        names.0.extend(current);
        if names == stored {
            return Ok(());
        }
        self.publish(token, KIND, &[(NAME.to_owned(), names)], &[])
            .await
    }
}
