//! Lists the projects' names in Keystone.

use std::collections::BTreeMap;

use ha_decider_core::Failure;
use ha_openstack::client::Call;

use super::compute::Nova;
use super::failure::request_failure;
use super::records;

impl Nova {
    /// Returns each project's name by its ID.
    pub async fn project_names(&self) -> Result<BTreeMap<String, String>, Failure> {
        let keystone = self.client.for_service("identity", "v3");
        let call = Call::get(&["projects"], &[]);
        let page = keystone.call(&call).await.map_err(request_failure)?;
        let projects = records::items(&page, "projects")?.iter();
        let names = projects.filter_map(|project| {
            let text = |field: &str| Some(project.get(field)?.as_str()?.to_owned());
            text("id").zip(text("name"))
        });
        Ok(names.collect())
    }
}
