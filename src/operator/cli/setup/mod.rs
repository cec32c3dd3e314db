//! `compute-ha setup`: creates the decider's OpenStack user and credential, and tests its rights.
//!
//! The decider logs in with the `clouds.yaml` file that this command writes. Everything that can be checked is checked
//! before the first change. The administrator's login is only read.
//!
//! The credential is a Keystone application credential with the roles `admin` and `service`, like Nova's own user. The
//! command can be repeated: an installed credential that is still current is only tested.

mod ceph;
mod keystone;
mod verify;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ha_app::output::print_line;
use ha_app::{ConfigArgs, DaemonError, check_config, files, signals};
use ha_config::Scope;
use ha_decider::nova::{MASAKARI_SERVICE_TYPE, Nova};
use ha_fence::secret_file;
use ha_model::Secret;
use ha_openstack::{Credentials, Settings, TlsFiles, clouds};
use ha_support::log::Chain;
use ha_support::text::printable;
use serde_json::json;

use self::keystone::{Account, AdminSession, Credential, ROLES, UserSession};

/// The timeout of each OpenStack request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The name of the cloud in the written file, unless `[decider] cloud` names another.
const DEFAULT_CLOUD_NAME: &str = "compute-ha";

/// The arguments of `compute-ha setup`.
#[derive(Debug, Args)]
pub struct SetupArgs {
    /// An administrator's clouds.yaml or openrc file; nothing secret is copied from it
    #[arg(value_name = "ADMIN_FILE")]
    admin_file: PathBuf,

    /// The entry of ADMIN_FILE to use, if it has several
    #[arg(long, value_name = "NAME")]
    cloud: Option<String>,

    /// The name of the decider's user and of its project
    #[arg(long, value_name = "NAME", default_value = "compute-ha")]
    user: String,

    /// The Keystone domain of that user and project
    #[arg(long, value_name = "ID", default_value = "default")]
    domain: String,

    /// The file to write [default: [decider] clouds_file]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Create a new credential; the old one works until --prune. This revokes the decider's tokens, so do not use it
    /// during an evacuation
    #[arg(long)]
    rotate: bool,

    /// Delete the earlier credentials that were created on this host; use it once every decider has reloaded
    #[arg(long, conflicts_with = "rotate")]
    prune: bool,

    /// Has no effect; accepted for commands written for 0.7
    #[arg(long, hide = true)]
    no_access_rules: bool,

    /// Has no effect; accepted for commands written for 0.7
    #[arg(long, hide = true)]
    service_role: bool,

    /// A Ceph administrator's ceph.conf; also creates the decider's Ceph user, which shortens a failover
    #[arg(long, value_name = "FILE")]
    ceph_conf: Option<PathBuf>,

    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
pub fn run(config: &ConfigArgs, args: &SetupArgs) -> Result<(), DaemonError> {
    if config.check_config {
        return check_config::load(config, Scope::Operator).map(drop);
    }
    let (output, cloud_name) = match &args.output {
        Some(path) => (path.clone(), None),
        None => {
            let decider = super::decider_settings(config)?.decider;
            let unset = || failed("[decider] clouds_file is empty; set it or use --output");
            (decider.clouds_file.ok_or_else(unset)?, decider.cloud)
        }
    };
    let (admin, _) = clouds::load(&args.admin_file, args.cloud.as_deref()).map_err(failed)?;
    let setup = Setup {
        args,
        admin: &admin,
        output: &output,
        cloud_name: cloud_name.as_deref().unwrap_or(DEFAULT_CLOUD_NAME),
    };
    signals::runtime()?.block_on(async {
        let ceph = match &args.ceph_conf {
            Some(path) => Some(ceph::Step::check(config, path, args.output.as_deref()).await?),
            None => None,
        };
        setup.run(ceph).await
    })
}

/// The inputs of one run of the command.
struct Setup<'a> {
    args: &'a SetupArgs,
    /// The administrator's login.
    admin: &'a Settings,
    /// The decider's `clouds.yaml`, and the name of the entry in it.
    output: &'a Path,
    cloud_name: &'a str,
}

impl Setup<'_> {
    /// Keeps the installed credential if it is current. Otherwise, or with `--rotate`, creates a new one.
    async fn run(&self, ceph: Option<ceph::Step>) -> Result<(), DaemonError> {
        let args = self.args;
        check_admin_login(self.admin).await?;
        let keystone = AdminSession::new(self.admin, &args.user, &args.domain, TIMEOUT);
        let service_types = keystone.service_types().await.map_err(failed)?;
        let account = keystone.read_account().await.map_err(failed)?;
        let installed = read_installed_credential(self.output, self.cloud_name, &account)?;
        if service_types.contains(MASAKARI_SERVICE_TYPE) {
            print_line!(
                "note: this cloud runs Masakari; the hosts of its enabled segments are only observed"
            )?;
        }

        let file = self.output_name();
        if let Some((login, credential)) = installed
            && is_current(credential, &account)
            && !args.rotate
        {
            print_line!("unchanged: the credential in {file} is current")?;
            verify::test_credential(login).await?;
            self.set_up_ceph(ceph).await?;
            if args.prune {
                prune_credentials(&keystone, &account, credential, args.dry_run).await?;
            }
            return Ok(());
        }

        if args.prune {
            return Err(failed(format!(
                "{file} holds no current credential; run setup without --prune first"
            )));
        }
        secret_file::check_writable(self.output)
            .map_err(|error| failed(format!("cannot write {file}: {error}")))?;
        print_plan(args, &account, &file)?;
        if args.dry_run {
            // In a dry run, the Ceph step changes nothing either.
            return self.set_up_ceph(ceph).await;
        }
        let user = keystone
            .complete_account_and_log_in(&account)
            .await
            .map_err(failed)?;
        self.create_credential(&user, ceph).await
    }

    /// Creates a credential, tests it and writes it to the output file. If a step fails, it is deleted again.
    async fn create_credential(
        &self,
        user: &UserSession,
        ceph: Option<ceph::Step>,
    ) -> Result<(), DaemonError> {
        let file = self.output_name();
        let created = user.create_credential(&files::host_name()).await;
        let (id, secret) = created.map_err(failed)?;
        if let Err(error) = self.test_and_write(&id, secret, ceph).await {
            // Ignore a failure to print, so that the caller gets the original error.
            let _ = match user.delete_credential(&id).await {
                Ok(()) => print_line!("deleted the new credential, and did not write {file}"),
                Err(why) => print_line!(
                    "warning: the unused credential {} remains until --prune: {}",
                    printable(&id),
                    Chain(&why)
                ),
            };
            return Err(error);
        }
        if let Some(ca) = &self.admin.tls.ca {
            print_line!(
                "note: the file refers to {}, which each decider must be able to read",
                ca.display()
            )?;
        }
        print_line!("changed: copy {file} to each decider's host, and reload the deciders")
    }

    /// Tests a new credential, sets up Ceph and writes the output file. The file comes last, so that a failure leaves
    /// the installed credential in place.
    async fn test_and_write(
        &self,
        id: &str,
        secret: Secret,
        ceph: Option<ceph::Step>,
    ) -> Result<(), DaemonError> {
        let text = render_clouds_yaml(self.cloud_name, self.admin, id, secret.expose());
        // Test with what the file will hold, which includes the administrator's CA but not their client certificate.
        let login = Settings {
            credentials: Credentials::Application {
                id: id.to_owned(),
                secret,
            },
            tls: TlsFiles {
                ca: self.admin.tls.ca.clone(),
                identity: None,
            },
            ..self.admin.clone()
        };
        verify::test_credential(login).await?;
        self.set_up_ceph(ceph).await?;
        let file = self.output_name();
        secret_file::write(self.output, &text)
            .map_err(|error| failed(format!("cannot write {file}: {error}")))
    }

    /// Creates the decider's Ceph user, if `--ceph-conf` asked for it.
    async fn set_up_ceph(&self, step: Option<ceph::Step>) -> Result<(), DaemonError> {
        match step {
            Some(step) => step.run(self.args.dry_run).await,
            None => Ok(()),
        }
    }

    /// Returns the path of the output file, for use in messages.
    fn output_name(&self) -> String {
        printable(&self.output.to_string_lossy())
    }
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("setup", cause)
}

/// Tests the administrator's login by listing Nova's services.
async fn check_admin_login(admin: &Settings) -> Result<(), DaemonError> {
    let services = Nova::new(admin.clone(), TIMEOUT).services().await;
    services.map_err(|error| {
        DaemonError::failed("checking the administrator's login", error.message)
    })?;
    Ok(())
}

/// Whether an installed credential has all of [`ROLES`], and none of the access rules that releases up to 0.7 gave it.
fn is_current(credential: &Credential, account: &Account) -> bool {
    let has_roles = ROLES.iter().all(|role| credential.has_role(role));
    has_roles && account.missing_roles.is_empty() && !credential.has_access_rules()
}

/// Prints the changes that lead to a new credential in the file `file`.
fn print_plan(args: &SetupArgs, account: &Account, file: &str) -> Result<(), DaemonError> {
    let prefix = if args.dry_run { "would" } else { "will" };
    let user = printable(&args.user);
    if account.project.is_none() {
        print_line!("{prefix} create the project {user}")?;
    }
    if account.user.is_none() {
        print_line!("{prefix} create the user {user}")?;
    }
    for role in &account.missing_roles {
        let name = role.name;
        if role.id.is_none() {
            print_line!("{prefix} create the role {name}")?;
        }
        print_line!("{prefix} grant the user the role {name} in its project")?;
    }
    print_line!("{prefix} create a credential that is as powerful as Nova's own")?;
    print_line!("{prefix} write it to {file}")
}

/// Returns the login in the output file with its credential in Keystone, or `None` if the file does not exist. A file
/// with any other login is an error, so that it is never overwritten.
fn read_installed_credential<'a>(
    output: &Path,
    cloud_name: &str,
    account: &'a Account,
) -> Result<Option<(Settings, &'a Credential)>, DaemonError> {
    if output.symlink_metadata().is_err() {
        return Ok(None);
    }
    let refuse_overwrite =
        |why: String| failed(format!("{why}; move the file away or use --output"));
    let (settings, _) = clouds::load(output, Some(cloud_name))
        .map_err(|error| refuse_overwrite(error.to_string()))?;
    let credential = match &settings.credentials {
        Credentials::Application { id, .. } => account
            .credentials
            .iter()
            .find(|credential| credential.id == *id),
        _ => None,
    };
    match credential {
        Some(credential) => Ok(Some((settings, credential))),
        None => Err(refuse_overwrite(format!(
            "{} holds no valid credential of this user",
            output.display()
        ))),
    }
}

/// Deletes this host's other credentials. Those that were created on other hosts may be in use there.
async fn prune_credentials(
    keystone: &AdminSession<'_>,
    account: &Account,
    current: &Credential,
    is_dry_run: bool,
) -> Result<(), DaemonError> {
    let host = files::host_name();
    for credential in &account.credentials {
        let is_from_this_host = credential.host.as_deref() == Some(&host);
        if credential.id == current.id || !is_from_this_host {
            continue;
        }
        if !is_dry_run {
            keystone
                .delete_credential(credential)
                .await
                .map_err(failed)?;
        }
        let verb = if is_dry_run {
            "would delete"
        } else {
            "deleted"
        };
        print_line!("{verb} the credential {}", printable(&credential.id))?;
    }
    Ok(())
}

/// Renders the decider's clouds.yaml. Only the addresses and the CA are copied from the administrator's settings.
fn render_clouds_yaml(cloud_name: &str, admin: &Settings, id: &str, secret: &str) -> String {
    let ca = admin
        .tls
        .ca
        .as_deref()
        .and_then(|path| std::path::absolute(path).ok());
    let ca = ca.map(|path| path.to_string_lossy().into_owned());
    let values = [
        ("auth_type", Some("v3applicationcredential")),
        ("interface", Some(&*admin.endpoint.interface)),
        ("region_name", admin.endpoint.region.as_deref()),
        ("compute_endpoint_override", admin.endpoint.url.as_deref()),
        ("cacert", ca.as_deref()),
    ];
    // A JSON string is also a YAML string.
    let mut text = format!(
        "# Written by `compute-ha setup`.\nclouds:\n  {}:\n",
        json!(cloud_name)
    );
    for (key, value) in values {
        if let Some(value) = value {
            let _ = writeln!(text, "    {key}: {}", json!(value));
        }
    }
    let url = json!(admin.auth_url);
    let id = json!(id);
    let secret = json!(secret);
    format!(
        "{text}    auth:\n      auth_url: {url}\n      application_credential_id: {id}\n      \
         application_credential_secret: {secret}\n"
    )
}
