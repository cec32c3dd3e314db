//! `compute-ha import-devices`: writes the fence devices file from another tool's list of BMCs.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::Args;
use ha_app::output::print_line;
use ha_app::{ConfigArgs, DaemonError, check_config, signals};
use ha_config::{Scope, Settings};
use ha_db::Database;
use ha_fence::{DevicesFile, Import, Imported, LoadError, Problem, ceph_login, secret_file};
use ha_support::text::{counted, printable, sanitize};

const NOTHING_IMPORTED: &str = "no BMC could be imported";

/// The arguments of `compute-ha import-devices`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A CSV file with a header, one BMC address per line, an Ansible or Bifrost inventory in YAML or JSON, InstanceHA's
    /// or TripleO's fencing.yaml, or a Pacemaker CIB (cibadmin --query)
    file: PathBuf,

    /// The user for BMCs that the file gives none
    #[arg(long, value_name = "NAME")]
    username: Option<String>,

    /// A file with the password for BMCs that the file gives none
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// A further default for each BMC, such as cipher=17, agent=fence_redfish or ssl_insecure=true; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_name_value)]
    option: Vec<(String, String)>,

    /// The column of a CSV file that holds host, address, port, username, password, agent or cipher, such as
    /// 'address=iLO IP'; an empty title means none; repeatable
    #[arg(long, value_name = "NAME=TITLE", value_parser = parse_name_value)]
    column: Vec<(String, String)>,

    /// The file to write [default: [decider] fence_devices_file]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Whether each host gets the Ceph blocklist as its last fence level [default: true if ceph_login.conf lies beside
    /// the output, unless an existing output has no Ceph level]
    #[arg(long, value_name = "BOOL")]
    ceph_fence: Option<bool>,

    /// Do not ask IPMI BMCs without a cipher suite for one, for example on a machine that cannot reach them
    #[arg(long)]
    no_cipher_search: bool,

    /// Replace an existing file that differs
    #[arg(long)]
    replace: bool,

    /// Show the result, and write nothing
    #[arg(long)]
    dry_run: bool,

    /// Only check the entries of FILE; this needs no configuration and contacts no BMC
    #[arg(long)]
    validate: bool,
}

fn parse_name_value(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Runs the command.
pub fn run(config: &ConfigArgs, args: &ImportArgs) -> Result<(), DaemonError> {
    if config.check_config {
        return check_config::load(config, Scope::Operator).map(drop);
    }
    if args.validate {
        return validate(args);
    }
    // The configuration is loaded only when needed: with `--output` and a host name for every BMC, none has to exist.
    let mut loaded_settings = None;
    let output = match &args.output {
        Some(path) => path.clone(),
        None => {
            let settings = super::decider_settings(config)?;
            let path = configured_devices_file(&settings)?;
            loaded_settings = Some(settings);
            path
        }
    };
    let mut import = parse_input_file(args)?;
    let has_ceph_level = should_add_ceph_level(args, &output)?;
    if has_ceph_level {
        import.add_ceph_level();
    }
    if !args.no_cipher_search {
        let earlier = DevicesFile::load(&output).ok();
        for line in signals::runtime()?.block_on(import.find_ciphers(earlier.as_ref())) {
            print_line!("{}", sanitize(&line))?;
        }
    }
    let has_bmcs_without_host = import.needs_matching();
    if has_bmcs_without_host {
        let settings = match loaded_settings {
            Some(settings) => settings,
            None => super::decider_settings(config)?,
        };
        signals::runtime()?.block_on(match_hosts(&mut import, &settings))?;
    }
    let imported = import
        .finish()
        .map_err(|problems| invalid_input_error(args, problems))?;
    print_and_save(args, &imported, &output, has_ceph_level)
}

fn configured_devices_file(settings: &Settings) -> Result<PathBuf, DaemonError> {
    let path = settings.decider.fence_devices_file.clone();
    path.ok_or_else(|| failed("[decider] fence_devices_file is empty; set it or use --output"))
}

/// Lists the imported and the skipped BMCs, and writes the devices file to `output`.
fn print_and_save(
    args: &ImportArgs,
    imported: &Imported,
    output: &Path,
    has_ceph_level: bool,
) -> Result<(), DaemonError> {
    for line in &imported.devices {
        print_line!("{}", printable(line))?;
    }
    print_skipped(imported)?;
    if imported.devices.is_empty() {
        return Err(failed(NOTHING_IMPORTED));
    }
    if has_ceph_level {
        print_line!("each host's last level is the Ceph blocklist")?;
    }
    let outcome = save_devices_file(args, output, &imported.text)?;
    let count = counted(imported.devices.len(), "BMC");
    let skipped = imported.skipped.len();
    print_line!("{outcome} {}: {count}, {skipped} skipped", output.display())
}

/// Runs `--validate`.
fn validate(args: &ImportArgs) -> Result<(), DaemonError> {
    let import = parse_input_file(args)?;
    let is_empty = import.is_empty();
    let imported = import
        .finish()
        .map_err(|problems| invalid_input_error(args, problems))?;
    print_skipped(&imported)?;
    if is_empty {
        return Err(failed(NOTHING_IMPORTED));
    }
    print_line!("{} has no invalid entry", args.file.display())
}

/// Reads the input file, and prints how it was interpreted.
fn parse_input_file(args: &ImportArgs) -> Result<Import, DaemonError> {
    let (source, _metadata) =
        secret_file::read_bytes(&args.file).map_err(read_error_for(&args.file))?;
    let import = Import::parse(source, &default_options(args)?, &args.column)
        .map_err(|problems| invalid_input_error(args, problems))?;
    // The account is a description of the file's format, and of what was used and ignored.
    for line in import.account() {
        print_line!("{}", printable(line))?;
    }
    Ok(import)
}

/// Finds the host of each BMC that has none. The BMC is asked for its machine's system UUID, which is then looked up
/// among the hosts' UUIDs in the database.
async fn match_hosts(import: &mut Import, settings: &Settings) -> Result<(), DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    let what = "reading the hosts' system UUIDs";
    let uuids = super::with_database(what, database, async |database| {
        database.system_uuids().await
    })
    .await?;
    import.match_hosts(&uuids).await;
    Ok(())
}

/// Decides whether the hosts get the Ceph blocklist as their last fence level. That level needs the file with the Ceph
/// login, in the same directory as `output`.
fn should_add_ceph_level(args: &ImportArgs, output: &Path) -> Result<bool, DaemonError> {
    let login = output.with_file_name(ceph_login::FILE_NAME);
    let has_login = login.exists();
    if let Some(is_wanted) = args.ceph_fence {
        if is_wanted && !has_login {
            return Err(failed(format!(
                "--ceph-fence needs {}; run `compute-ha setup ADMIN_FILE --ceph-conf FILE` first",
                login.display()
            )));
        }
        return Ok(is_wanted);
    }
    if !has_login {
        return Ok(false);
    }
    match DevicesFile::load(output) {
        // Importing again keeps the operator's earlier choice.
        Ok(existing) => Ok(existing.has_ceph_level()),
        // There is no valid earlier file, so use the login.
        Err(_) => Ok(true),
    }
}

/// Prints the devices that were left out.
fn print_skipped(imported: &Imported) -> Result<(), DaemonError> {
    for problem in &imported.skipped {
        print_line!("skipped {}", sanitize(&problem.to_string()))?;
    }
    Ok(())
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("importing the fence devices", cause)
}

fn invalid_input_error(args: &ImportArgs, problems: Vec<Problem>) -> DaemonError {
    failed(LoadError::Invalid {
        path: args.file.clone(),
        problems,
    })
}

fn read_error_for(path: &Path) -> impl FnOnce(io::Error) -> DaemonError {
    |source| DaemonError::Read {
        path: path.to_owned(),
        source,
    }
}

/// Collects the options for BMCs that the input gives none: `--option`, `--username` and `--password-file`.
fn default_options(args: &ImportArgs) -> Result<Vec<(String, String)>, DaemonError> {
    let mut defaults = args.option.clone();
    if defaults.iter().any(|(name, _)| Import::is_secret(name)) {
        return Err(failed(
            "--option takes no secret, since other users can see arguments; use --password-file",
        ));
    }
    if let Some(name) = &args.username {
        defaults.push(("username".to_owned(), name.clone()));
    }
    if let Some(path) = &args.password_file {
        let text = secret_file::read(path).map_err(read_error_for(path))?.text;
        defaults.push(("password".to_owned(), secret_file::secret_in(&text)));
    }
    Ok(defaults)
}

/// Writes the file. An existing file that differs is overwritten only with `--replace`. Returns the start of the
/// summary line: `unchanged`, `would write` or `wrote`.
fn save_devices_file(
    args: &ImportArgs,
    output: &Path,
    text: &str,
) -> Result<&'static str, DaemonError> {
    let shown = output.display();
    let exists = match secret_file::read(output) {
        Ok(existing) => {
            // The file holds passwords, so it must be rewritten if other users have access to it.
            let is_private = existing.exposure.is_none();
            if existing.text == text && is_private {
                return Ok("unchanged");
            }
            true
        }
        // An unreadable file counts as existing, so that it is not overwritten without `--replace`.
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    if exists && !args.replace {
        return Err(failed(format!(
            "{shown} exists and differs; use --replace or --output"
        )));
    }
    let (outcome, result) = if args.dry_run {
        ("would write", secret_file::check_writable(output))
    } else {
        ("wrote", secret_file::write(output, text))
    };
    result.map_err(|error| failed(format!("cannot write {shown}: {error}")))?;
    Ok(outcome)
}
