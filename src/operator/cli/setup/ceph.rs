//! The Ceph step of `compute-ha setup`: creates the decider's Ceph user, and writes its login file.

use std::path::{Path, PathBuf};

use ha_app::output::print_line;
use ha_app::{ConfigArgs, DaemonError};
use ha_fence::ceph_login::{CephAdmin, FILE_NAME, USER};
use ha_fence::secret_file;
use ha_support::text::printable;

use super::failed;

pub(super) struct Step {
    admin: CephAdmin,
    path: PathBuf,
}

impl Step {
    /// Checks the administrator's login and the output, and changes nothing. The login file goes beside `output`, or
    /// else beside the fence devices file.
    pub(super) async fn check(
        config: &ConfigArgs,
        ceph_conf: &Path,
        output: Option<&Path>,
    ) -> Result<Step, DaemonError> {
        let neighbour = match output {
            Some(path) => Some(path.to_owned()),
            None => {
                crate::cli::decider_settings(config)?
                    .decider
                    .fence_devices_file
            }
        };
        let unset = || failed("[decider] fence_devices_file is empty; set it or use --output");
        let path = neighbour.ok_or_else(unset)?.with_file_name(FILE_NAME);
        secret_file::check_writable(&path)
            .map_err(|error| failed(format!("cannot write {}: {error}", path.display())))?;
        let admin = CephAdmin::connect(ceph_conf).await.map_err(failed)?;
        Ok(Step { admin, path })
    }

    pub(super) async fn run(&self, is_dry_run: bool) -> Result<(), DaemonError> {
        let shown = printable(&self.path.to_string_lossy());
        if is_dry_run {
            return print_line!(
                "would create or update the Ceph user {USER}, and write it to {shown}"
            );
        }
        let login = self.admin.create_login().await.map_err(failed)?;
        if secret_file::read(&self.path).is_ok_and(|file| file.text == login.expose()) {
            return print_line!("unchanged: the Ceph login in {shown} is current");
        }
        secret_file::write(&self.path, login.expose())
            .map_err(|error| failed(format!("cannot write {shown}: {error}")))?;
        print_line!("changed: copy {shown} to each decider's host, and reload the deciders")
    }
}
