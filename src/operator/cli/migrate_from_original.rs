//! `compute-ha migrate-from-original`: converts the configuration files of "the original", the patched Ceilometer that
//! this project replaces.
//!
//! The command loads the original's files with this project's parser, works out whether they configure an agent, a
//! collector or both, and writes the options that matter to a new file. Where the original behaved differently by
//! default, the new file states the old behaviour explicitly. Whatever cannot be converted safely is printed under "to
//! review"; the `NOTE_` constants hold those texts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_app::{ConfigArgs, DaemonError, files, output, signals};
use ha_config::pipeline::{self, Against, DEFAULT_UDP_PORT, KnownMeters, Pipeline, Publisher};
use ha_config::{ConfigText, DatabaseSettings, Loaded, Problem, Scope, SetOption, Settings};
use ha_db::{Database, StoreError};
use ha_model::Secret;
use ha_support::log::Chain;

use super::config_files::{self, CONFIGURATION, PIPELINE};
use super::upstart_job::{Job, Source};

const AGENT: &str = "ceilometer-polling-ha";
const COLLECTOR: &str = "ceilometer-collector-ha";

/// The default for the option `host` when files are loaded here. The conversion must not depend on this machine.
const NO_HOST_NAME: &str = "";
/// Loads files without `--strict`, so that warnings do not become errors.
const LENIENT: bool = false;

/// Despite its name, the original compared `ping_loss_ratio` with the share of pings that were answered, not lost. This
/// setting keeps that meaning. It applies unless the original's files set the option themselves.
const ORIGINAL_RATIO_MEANING: &str = "[compute]\nping_ratio_meaning = success\n";
/// Ceilometer's default port, applied if the original collector configured none.
const ORIGINAL_PORT_DEFAULT: &str = "[collector]\nudp_port = 4952\n";
/// Allows a publicly known secret. Such a secret must stay in use as long as hosts that are not yet migrated use it.
const ALLOW_WEAK_SECRET: &str = "[publisher]\nallow_weak_secret = true\n";
/// Ceilometer's default secret, applied if the original's files set none.
const ORIGINAL_SECRET_DEFAULT: &str =
    "[publisher]\ntelemetry_secret = change this for valid signing\n";

/// Options that the migration adds, each with its explanation.
const ADDED_OPTIONS: &[(&str, &str)] = &[
    (
        "ping_ratio_meaning",
        "The original compared ping_loss_ratio with the fraction of ANSWERED probes, despite its name.",
    ),
    (
        "allow_weak_secret",
        "This telemetry_secret is empty or publicly known. Remove this line when all hosts have a new one.",
    ),
];

/// The polling interval of the shipped pipeline.
const SHIPPED_INTERVAL: Duration = Duration::from_secs(1);

/// Advice for the operator when the original pipeline polls more slowly than the shipped one.
const INTERVAL_ADVICE: &str = "With `interval: 1`, storage loss is detected within three seconds; then set [database] \
     history_interval = 30 on the collectors, for HA tools that count samples";
const NOTE_EVERY_READING: &str = "[database] history_interval is not set, so a database taken over from Ceilometer \
     keeps every reading. Set it to 30 to keep one sample per meter every 30 s";
const NOTE_NO_USER_METADATA: &str = "[DEFAULT] reserved_metadata_keys has no effect, because libvirt has no user \
     metadata. If your HA tooling needs a node's cluster, set [compute] cluster";

const NOTE_DEFAULT_SECRET: &str = "[publisher] telemetry_secret was not set, so the new file has Ceilometer's \
     default, with which the original signed. Replace it on all hosts after the migration";
const NOTE_EMPTY_SECRET: &str = "[publisher] telemetry_secret is empty, which turned signing off. Signing is now \
     required: set the same secret on all hosts, old and new, or the new collector rejects every sample";
const NOTE_NO_TOPIC: &str = "[publisher_notifier] metering_topic is not set. The original's default was metering and \
     the new one is metering_ha; while old and new hosts share a broker, set the same topic on all of them";
const NOTE_NO_GATEWAYS: &str =
    "[compute] storage_server_address is empty, so this node cannot detect a storage outage";
const NOTE_OTHER_PORT: &str = "a udp:// publisher sends to port 4952. If its URL has no port, the original used \
     [collector] udp_port instead; add that port to the URL";
const NOTE_DEFAULT_PIPELINE: &str = "[DEFAULT] pipeline_cfg_file is not set. Ceilometer's default is pipeline.yaml; \
     if the original used that file, pass it with --pipeline";

/// The arguments of `compute-ha migrate-from-original`.
#[derive(Debug, clap::Args)]
pub struct MigrateArgs {
    /// Original pipeline file. Default: pipeline_cfg_file of the original configuration
    #[arg(long, value_name = "FILE")]
    pipeline: Option<PathBuf>,

    /// Original upstart job. Its configuration files are read instead of --config-file, and its other options are
    /// converted
    #[arg(long, value_name = "FILE")]
    upstart_job: Option<PathBuf>,

    /// Write ceilometer_ha.conf and pipeline_ha.yaml to this directory; never overwrites. Default: dry run
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

/// The daemons that the original's files configure. A host can run both.
#[derive(Clone, Copy)]
struct Roles {
    is_agent: bool,
    is_collector: bool,
}

impl Roles {
    /// Infers the roles from the options and from the daemon that the upstart job starts, if that is known.
    fn infer(as_written: &Loaded, job_scope: Option<Scope>) -> Self {
        let is_agent = match job_scope {
            Some(Scope::Agent) => true,
            Some(Scope::Collector) => false,
            // Only an agent pings storage gateways.
            _ => has_gateways(as_written),
        };
        let has_database =
            find_option(as_written, "connection").is_some_and(|option| !option.is_default);
        Roles {
            is_agent,
            // Files that do not configure an agent must be a collector's. An agent's files configure a collector too if
            // they name a database.
            is_collector: !is_agent || has_database,
        }
    }

    /// Selects the daemon whose rules the configuration is validated against.
    fn scope(self) -> Scope {
        if self.is_agent {
            Scope::Agent
        } else {
            Scope::Collector
        }
    }
}

/// The original's configuration.
struct Original {
    /// Only the options that its files set.
    as_written: Loaded,
    /// The same options on top of the original's defaults.
    effective: Loaded,
    roles: Roles,
}

impl Original {
    fn load(
        texts: &[ConfigText],
        job_scope: Option<Scope>,
        is_strict: bool,
    ) -> Result<Self, DaemonError> {
        // The first load only reads the option values. Configuration problems are reported by the second load, once it
        // is known whether the files belong to an agent or a collector.
        let no_defaults = "";
        let as_written = load_with_defaults(texts, Scope::Agent, LENIENT, no_defaults)?;
        let roles = Roles::infer(&as_written, job_scope);

        let mut defaults = String::new();
        if roles.is_collector {
            defaults += ORIGINAL_PORT_DEFAULT;
        }
        if lacks_secret(&as_written) {
            defaults += ORIGINAL_SECRET_DEFAULT;
        }
        let mut effective = load_with_defaults(texts, roles.scope(), is_strict, &defaults)?;
        // oslo.db appends its option `connection_parameters` to the database URL. Replace the URL as it was written
        // with the complete one, so that the new file has those parameters too.
        for option in &mut effective.options {
            if option.spec.name == "connection" {
                option.value = Secret::new(effective.settings.database.connection.expose());
            }
        }
        Ok(Original {
            as_written,
            effective,
            roles,
        })
    }
}

/// The result of the migration, which each step adds to.
#[derive(Default)]
struct Plan {
    /// The name and contents of each file to write.
    files: Vec<(&'static str, String)>,
    /// The daemons that replace the original's.
    daemons: Vec<&'static str>,
    /// What the operator must check by hand.
    to_review: Vec<String>,
    /// Whether any of the daemons uses RabbitMQ.
    uses_broker: bool,
}

/// Prints the migration plan and, with `--output`, writes the converted files.
pub fn run(config: &ConfigArgs, args: &MigrateArgs) -> Result<(), DaemonError> {
    let mut job = match &args.upstart_job {
        Some(path) => Job::parse(&files::read(path)?.text),
        None => Job::default(),
    };
    let texts = read_sources(config, args, &mut job)?;
    let original = Original::load(&texts, job.scope, config.strict)?;
    let kept = options_to_keep(&original.effective.options);

    // Each step prints its own sections of the plan.
    let mut plan = Plan {
        to_review: job.notes,
        ..Plan::default()
    };
    plan_configuration(&mut plan, &original, &kept)?;
    if original.roles.is_collector {
        plan_collector(&mut plan, &original, &kept)?;
    }
    if original.roles.is_agent {
        plan_agent(&mut plan, &original, &kept, args)?;
    }
    if plan.uses_broker && find_option(&original.effective, "metering_topic").is_none() {
        plan.to_review.push(NOTE_NO_TOPIC.to_owned());
    }
    print_section("to review", plan.to_review)?;

    match &args.output {
        Some(directory) if !config.check_config => {
            config_files::create(directory, &plan.files)?;
            print_next_steps(directory, &plan.daemons, args)
        }
        _ => output::print_line!(
            "nothing was written; use --output DIR to write the files and list the next steps"
        ),
    }
}

/// Plans the new configuration file with the options `kept`, and prints how it differs from the original's.
fn plan_configuration(
    plan: &mut Plan,
    original: &Original,
    kept: &[&SetOption],
) -> Result<(), DaemonError> {
    let text = render_configuration(kept);
    plan.files.push((CONFIGURATION, text.clone()));

    // Load the new file, to find the problems that remain and the values that the conversion changed.
    let path = PathBuf::from(CONFIGURATION);
    let scope = original.roles.scope();
    let new = ha_config::load(
        scope,
        &[ConfigText { path, text }],
        &[],
        NO_HOST_NAME,
        LENIENT,
    )
    .map_err(DaemonError::Config)?;
    print_options(kept, &original.effective, &new)?;

    plan.to_review
        .extend(new.warnings.iter().map(Problem::to_string));
    plan.to_review.extend(altered_value_warnings(kept, &new));
    plan.to_review
        .extend(secret_note(&original.as_written).map(str::to_owned));
    Ok(())
}

/// Plans the collector, and prints whether it can take over the database.
fn plan_collector(
    plan: &mut Plan,
    original: &Original,
    kept: &[&SetOption],
) -> Result<(), DaemonError> {
    let settings = &original.effective.settings;
    plan.daemons.push(COLLECTOR);
    plan.uses_broker |= settings.broker.is_chosen;
    print_section("database", [check_database(&settings.database)?])?;
    if !contains_option(kept, "history_interval") {
        plan.to_review.push(NOTE_EVERY_READING.to_owned());
    }
    Ok(())
}

/// Plans the agent, which gets a copy of the original's pipeline, and prints whether that pipeline has warnings.
fn plan_agent(
    plan: &mut Plan,
    original: &Original,
    kept: &[&SetOption],
    args: &MigrateArgs,
) -> Result<(), DaemonError> {
    plan.daemons.push(AGENT);
    let (file, pipeline, warnings) = read_pipeline(&original.effective.settings, args)?;
    let verdict = if warnings.is_empty() {
        "needs no changes"
    } else {
        "is copied unchanged, with the warnings below"
    };
    print_section("pipeline", [format!("{} {verdict}", file.path.display())])?;
    plan.files.push((PIPELINE, file.text));
    plan.uses_broker |=
        publishers(&pipeline).any(|publisher| matches!(publisher, Publisher::Notifier(_)));

    plan.to_review
        .extend(warnings.iter().map(Problem::to_string));
    plan.to_review
        .extend(agent_notes(args, original, &pipeline));
    if contains_option(kept, "reserved_metadata_keys") {
        plan.to_review.push(NOTE_NO_USER_METADATA.to_owned());
    }
    Ok(())
}

fn contains_option(options: &[&SetOption], name: &str) -> bool {
    options.iter().any(|option| option.spec.name == name)
}

fn lacks_secret(as_written: &Loaded) -> bool {
    find_option(as_written, "telemetry_secret").is_none()
        && find_option(as_written, "telemetry_secret_file").is_none()
}

/// Returns a note if the original's files set no signing secret, or an empty one.
fn secret_note(as_written: &Loaded) -> Option<&'static str> {
    if lacks_secret(as_written) {
        return Some(NOTE_DEFAULT_SECRET);
    }
    // This project's default value of the secret is empty.
    let is_empty =
        find_option(as_written, "telemetry_secret").is_some_and(|option| option.is_default);
    if is_empty {
        return Some(NOTE_EMPTY_SECRET);
    }
    None
}

fn has_gateways(loaded: &Loaded) -> bool {
    !loaded.settings.compute.storage_server_address.is_empty()
}

fn publishers(pipeline: &Pipeline) -> impl Iterator<Item = &Publisher> {
    pipeline.sinks.iter().flat_map(|sink| &sink.publishers)
}

/// Lists what the operator should review on an agent's host.
fn agent_notes(args: &MigrateArgs, original: &Original, pipeline: &Pipeline) -> Vec<String> {
    let as_written = &original.as_written;
    let mut notes = Vec::new();
    if !has_gateways(as_written) {
        notes.push(NOTE_NO_GATEWAYS.to_owned());
    }
    // For a `udp://` URL without a port, the original used `udp_port`, whereas the new agent uses the default port.
    let has_other_port = find_option(as_written, "udp_port").is_some()
        && as_written.settings.collector.udp_port != DEFAULT_UDP_PORT;
    let sends_to_default_port = publishers(pipeline).any(|publisher| match publisher {
        Publisher::Udp(target) => target.port == DEFAULT_UDP_PORT,
        _ => false,
    });
    if has_other_port && sends_to_default_port {
        notes.push(NOTE_OTHER_PORT.to_owned());
    }
    if args.pipeline.is_none() && find_option(&original.effective, "pipeline_cfg_file").is_none() {
        notes.push(NOTE_DEFAULT_PIPELINE.to_owned());
    }
    let intervals = pipeline.sources.iter().map(|source| source.interval);
    let shortest = intervals.min().unwrap_or_default();
    if shortest > SHIPPED_INTERVAL {
        let every = shortest.as_secs_f64();
        notes.push(format!(
            "{PIPELINE} polls every {every} s. {INTERVAL_ADVICE}"
        ));
    }
    notes
}

/// Prints which options are unchanged, added, and corrected or removed.
fn print_options(kept: &[&SetOption], old: &Loaded, new: &Loaded) -> Result<(), DaemonError> {
    let mut unchanged = Vec::new();
    let mut added = Vec::new();
    for option in kept {
        let assignment = format!("{} = {}", option.spec.title(), option.shown);
        match reason_added(option) {
            Some(why) => added.push(format!("{assignment}. {why}")),
            None => unchanged.push(assignment),
        }
    }
    // A warning about the old files counts as corrected if the new file no longer causes it.
    let mut corrected = Vec::new();
    for warning in &old.warnings {
        let remains = new
            .warnings
            .iter()
            .any(|other| other.message == warning.message);
        if !remains {
            corrected.push(warning.to_string());
        }
    }
    print_section("unchanged (defaults not shown)", unchanged)?;
    print_section("added", added)?;
    print_section("corrected or removed", corrected)
}

/// Reads the configuration files in the same order as the original daemon. A later file overrides an earlier one.
///
/// Adds a note to `job` if it is not certain which file the original daemon read.
fn read_sources(
    config: &ConfigArgs,
    args: &MigrateArgs,
    job: &mut Job,
) -> Result<Vec<ConfigText>, DaemonError> {
    let mut texts = Vec::new();

    // This command's `--config-file`, unless the upstart job has its own.
    let job_names_file = job
        .sources
        .iter()
        .any(|source| matches!(source, Source::File(_)));
    if !job_names_file {
        texts = read_paths(config, &config.config_file, &[])?;
        if args.upstart_job.is_some() {
            job.notes.push(assumed_files_note(&texts));
        }
    }
    // The job's files and directories, and then this command's `--config-dir`.
    for source in &job.sources {
        texts.extend(read_job_source(config, source)?);
    }
    texts.extend(read_paths(config, &[], &config.config_dir)?);
    // The job's other command-line options, in the form of a configuration file.
    if let Some(path) = &args.upstart_job {
        texts.push(ConfigText {
            path: path.clone(),
            text: job.overrides.clone(),
        });
    }
    Ok(texts)
}

fn assumed_files_note(texts: &[ConfigText]) -> String {
    let paths: Vec<_> = texts
        .iter()
        .map(|file| file.path.display().to_string())
        .collect();
    let paths = paths.join(", ");
    format!("the job has no --config-file, so {paths} was read; check that the original used it")
}

/// Reads a file or a directory that the upstart job names.
fn read_job_source(config: &ConfigArgs, source: &Source) -> Result<Vec<ConfigText>, DaemonError> {
    let (Source::File(path) | Source::Directory(path)) = source;
    let needs_shell_expansion = path.to_string_lossy().contains(['$', '`']);
    if needs_shell_expansion {
        let why =
            "it depends on the shell; omit --upstart-job and pass --config-file and --config-dir";
        let what = format!("resolving {} in the upstart job", path.display());
        return Err(DaemonError::failed(what, why));
    }
    match source {
        Source::File(path) => Ok(vec![files::read(path)?]),
        Source::Directory(path) => read_paths(config, &[], std::slice::from_ref(path)),
    }
}

/// Reads the files that a daemon would read with these `--config-file` and `--config-dir` arguments.
fn read_paths(
    config: &ConfigArgs,
    config_file: &[PathBuf],
    config_dir: &[PathBuf],
) -> Result<Vec<ConfigText>, DaemonError> {
    files::texts(&ConfigArgs {
        config_file: config_file.to_vec(),
        config_dir: config_dir.to_vec(),
        ..config.clone()
    })
}

fn find_option<'a>(loaded: &'a Loaded, name: &str) -> Option<&'a SetOption> {
    loaded
        .options
        .iter()
        .find(|option| option.spec.name == name)
}

/// Returns a warning for each option whose value changes when the new file is written and read back.
fn altered_value_warnings(kept: &[&SetOption], new: &Loaded) -> Vec<String> {
    let mut warnings = Vec::new();
    for old in kept {
        let title = old.spec.title();
        let is_preserved = new.options.iter().any(|reloaded| {
            reloaded.spec.title() == title && reloaded.value.expose() == old.value.expose()
        });
        if !is_preserved {
            warnings.push(format!(
                "{title} has a different value in the new file; copy it by hand"
            ));
        }
    }
    warnings
}

/// Loads the original's configuration files on top of `defaults`. `defaults` contains those default values of the
/// original that differ from this project's defaults.
fn load_with_defaults(
    texts: &[ConfigText],
    scope: Scope,
    strict: bool,
    defaults: &str,
) -> Result<Loaded, DaemonError> {
    let defaults = format!("{ORIGINAL_RATIO_MEANING}{defaults}");
    if let Ok(loaded) = load_once(texts, scope, strict, &defaults) {
        return Ok(loaded);
    }
    // The cause may be a weak secret, so try again with that allowed. `allow_weak_secret` is not set from the start,
    // because it would then end up in the new file even where the secret is strong.
    let defaults = defaults + ALLOW_WEAK_SECRET;
    load_once(texts, scope, strict, &defaults)
}

/// Loads `defaults` as if it were the first configuration file, so that `texts` override it.
fn load_once(
    texts: &[ConfigText],
    scope: Scope,
    strict: bool,
    defaults: &str,
) -> Result<Loaded, DaemonError> {
    // Relative paths are resolved against the first file's directory, so the defaults take that file's path.
    let first_path = texts.first().map(|first| first.path.clone());
    let mut files = vec![ConfigText {
        path: first_path.unwrap_or_default(),
        text: defaults.to_owned(),
    }];
    files.extend_from_slice(texts);
    ha_config::load(scope, &files, &[], NO_HOST_NAME, strict).map_err(DaemonError::Config)
}

/// Selects the options to write to the new file.
fn options_to_keep(options: &[SetOption]) -> Vec<&SetOption> {
    let has_custom_loss_ratio = options
        .iter()
        .any(|option| option.spec.name == "ping_loss_ratio" && !option.is_default);
    let is_kept = |option: &&SetOption| match option.spec.name {
        // The new pipeline is written next to the new configuration file, under its default name.
        "pipeline_cfg_file" => false,
        // With the default `ping_loss_ratio`, both values of this option behave the same, so it can be omitted.
        "ping_ratio_meaning" => has_custom_loss_ratio,
        // Setting any broker option enables the broker, even with the default value.
        _ => !option.is_default || option.spec.group == "oslo_messaging_rabbit",
    };
    options.iter().filter(is_kept).collect()
}

/// Returns why the migration adds this option, or `None` if it is not one of those that it adds.
fn reason_added(option: &SetOption) -> Option<&'static str> {
    let added = ADDED_OPTIONS
        .iter()
        .find(|(name, _)| *name == option.spec.name);
    added.map(|(_, why)| *why)
}

/// Renders the new configuration file.
fn render_configuration(options: &[&SetOption]) -> String {
    let mut text = "# Options not listed here use their defaults.\n".to_owned();
    let mut group = "";
    for option in options {
        if option.spec.group != group {
            group = option.spec.group;
            text += &format!("\n[{group}]\n");
        }
        if let Some(why) = reason_added(option) {
            text += &format!("# {why}\n");
        }
        // In a configuration file, `$` starts a reference to another option.
        let value = option.value.expose().replace('$', "$$");
        // Leading and trailing spaces or quotes are preserved only if the value is quoted.
        let is_bare = value.trim() == value && !value.starts_with(['"', '\'']);
        let quote = if is_bare { "" } else { "\"" };
        text += &format!("{} = {quote}{value}{quote}\n", option.spec.name);
    }
    text
}

/// Reads and parses the original's pipeline, and returns it with its warnings.
fn read_pipeline(
    settings: &Settings,
    args: &MigrateArgs,
) -> Result<(ConfigText, Pipeline, Vec<Problem>), DaemonError> {
    let path = args.pipeline.as_ref();
    let file = files::read(path.unwrap_or(&settings.pipeline_cfg_file))?;
    let against = Against {
        topic: settings.publisher_notifier.metering_topic.clone(),
        collectors: settings.publisher.collectors.clone(),
        // Accept any meter, because only the agent knows which meters exist. The printed next steps include the agent's
        // --check-config, which checks them.
        meters: KnownMeters::any(),
        ..Against::default()
    };
    let (pipeline, warnings) =
        pipeline::parse(&file.path, &file.text, &against).map_err(DaemonError::Config)?;
    Ok((file, pipeline, warnings))
}

/// Checks whether the database can be taken over, without writing to it, and describes the result.
fn check_database(settings: &DatabaseSettings) -> Result<String, DaemonError> {
    let opened = signals::runtime()?.block_on(async {
        let database = Database::open_read_only(&settings.connection).await?;
        database.close().await;
        Ok(())
    });
    let description = match opened {
        Ok(()) => "already has the ceilometer-ha schema".to_owned(),
        Err(StoreError::NoSchema(_)) => {
            "reachable; dbsync will keep its data and add the ceilometer-ha tables".to_owned()
        }
        Err(error) => Chain(&error).to_string(),
    };
    Ok(format!("{}: {description}", settings.shown()))
}

/// Prints one section of the plan, unless it is empty.
fn print_section(title: &str, lines: impl IntoIterator<Item = String>) -> Result<(), DaemonError> {
    let lines: String = lines
        .into_iter()
        .map(|line| format!("  {line}\n"))
        .collect();
    if lines.is_empty() {
        Ok(())
    } else {
        output::write(&format!("{title}\n{lines}"))
    }
}

/// Prints the remaining migration steps as commands.
fn print_next_steps(
    directory: &Path,
    daemons: &[&str],
    args: &MigrateArgs,
) -> Result<(), DaemonError> {
    for daemon in daemons {
        let default_job = PathBuf::from(format!("/etc/init/{daemon}.conf"));
        let job = args.upstart_job.as_ref().unwrap_or(&default_job);
        let mut lines = vec![
            format!(
                "stop the original service and disable it: echo manual > {}",
                job.with_extension("override").display()
            ),
            format!(
                "install -b -g ceilometer-ha -m 640 {}/* /etc/ceilometer",
                directory.display()
            ),
            format!("{daemon} --check-config"),
        ];
        if *daemon == COLLECTOR {
            lines.push(format!("{daemon} dbsync"));
            let why = "in a maintenance window: it copies the sample table, which can take hours";
            lines.push(format!("{daemon} dbsync --widen, {why}"));
        }
        lines.push(format!(
            "systemctl enable {daemon} && systemctl restart {daemon}"
        ));
        print_section(&format!("next steps on each {daemon} host"), lines)?;
    }
    Ok(())
}
