//! Creates the Ceph user with which the decider, the failover daemon, blocklists failed hosts.
//!
//! The user's key and the monitors' addresses go in a login file. The decider reads that file, so the operator does not
//! need to list the cluster in the devices file, which configures fencing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_model::Secret;
use ha_support::text::printable;

use super::ceph::{Cluster, PROGRAM};
use super::ceph_maps as maps;
use super::process::{self, Deadline, Invocation};

/// The name of the login file, which lies beside the devices file.
pub const FILE_NAME: &str = "ceph_login.conf";

/// The name of the login file's cluster in `ceph` levels.
pub(super) const CLUSTER_NAME: &str = "main";

pub const USER: &str = "client.compute-ha";

/// The only commands that the user may run. It has no access to any data.
const ALLOWED_COMMANDS: [&str; 6] = [
    "osd blocklist",
    "osd dump",
    "mon dump",
    "mds metadata",
    "sessions",
    "get_command_descriptions",
];

const CLIENT_ADVICE: &str =
    "if the key cannot be read, install a ceph-common that is as new as the cluster";

const TIMEOUT: Duration = Duration::from_secs(30);

/// Why the decider's login could not be created.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("{0}; {CLIENT_ADVICE}")]
    AdminLogin(CommandError),
    #[error("ceph mon dump: unexpected output")]
    MonitorMap,
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("{USER} cannot log in: {why}; {CLIENT_ADVICE}")]
    UserLogin { why: String },
}

/// A failed `ceph` command, with the last line of its error output or the reason why it did not run.
#[derive(Debug, thiserror::Error)]
#[error("{PROGRAM} {name}: {why}")]
pub struct CommandError {
    name: String,
    why: String,
}

/// A Ceph cluster, reached with an administrator's `ceph.conf`.
pub struct CephAdmin {
    config: PathBuf,
    mon_host: String,
}

impl CephAdmin {
    /// Reads the monitors' addresses, which also tests the login.
    pub async fn connect(config: &Path) -> Result<CephAdmin, LoginError> {
        let output = run_as_admin(config, &["mon", "dump", "--format=json"]).await;
        let output = output.map_err(LoginError::AdminLogin)?;
        let monitors = maps::parse_monitor_addresses(&output).ok_or(LoginError::MonitorMap)?;
        let addresses: Vec<String> = monitors.iter().map(ToString::to_string).collect();
        Ok(CephAdmin {
            config: config.to_owned(),
            mon_host: addresses.join(","),
        })
    }

    /// Creates the user or resets its capabilities, keeping its key, and tries its login. Returns the text of the login
    /// file.
    pub async fn create_login(&self) -> Result<Secret, LoginError> {
        let caps = ALLOWED_COMMANDS
            .map(|command| format!("allow command \"{command}\""))
            .join(", ");
        let key = run_as_admin(&self.config, &["auth", "get-or-create-key", USER]).await?;
        run_as_admin(&self.config, &["auth", "caps", USER, "mon", &caps]).await?;
        self.try_login(key.trim()).await?;
        Ok(Secret::new(format!(
            "# Written by `compute-ha setup`.\n[{USER}]\nmon_host = {}\nkey = {}\n",
            self.mon_host,
            key.trim()
        )))
    }

    /// Logs in as the decider does. The new key may be of a type that this host's client cannot read, even though it
    /// reads the administrator's.
    async fn try_login(&self, key: &str) -> Result<(), LoginError> {
        let key = Secret::new(key.to_owned());
        let cluster = Cluster::new(
            CLUSTER_NAME.to_owned(),
            self.mon_host.clone(),
            USER.to_owned(),
            key,
        );
        let result = cluster
            .run(&["mon", "dump"], Deadline::after(TIMEOUT))
            .await;
        result.map(drop).map_err(|why| LoginError::UserLogin {
            why: why.to_string(),
        })
    }
}

/// Runs `ceph` with the administrator's `ceph.conf`, and returns its standard output.
async fn run_as_admin(config: &Path, command: &[&str]) -> Result<String, CommandError> {
    let option = format!("--conf={}", config.display());
    let invocation = Invocation {
        program: PROGRAM,
        arguments: [&[option.as_str()], command].concat(),
        ..Invocation::default()
    };
    let why = match process::run(&invocation, Deadline::after(TIMEOUT)).await {
        Ok(output) if output.code == Some(0) => return Ok(output.stdout),
        Ok(output) => printable(output.stderr.trim().lines().last().unwrap_or("no output")),
        Err(error) => error.to_string(),
    };
    // Name the command without its arguments, as in `auth caps`.
    let words: Vec<&str> = command.iter().copied().take(2).collect();
    let name = words.join(" ");
    Err(CommandError { name, why })
}
