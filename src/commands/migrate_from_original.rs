//! `compute-ha migrate-from-original`: converts the files of the patched Ceilometer that this project replaces.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::config_files::{self, CONFIGURATION, PIPELINE};
use crate::config::{
    self, ConfigText, DatabaseSettings, Loaded, Problem, Purpose, SetOption, Settings,
};
use crate::log::Chain;
use crate::pipeline::{self, Against};
use crate::program::{ConfigArgs, DaemonError, files, output, signals};
use crate::storage::{Database, StoreError};

const AGENT: &str = "ceilometer-polling-ha";
const COLLECTOR: &str = "ceilometer-collector-ha";

/// What the original's code did, where its files don't say otherwise.
const MEANING: &str = "[compute]\nping_ratio_meaning = success\n";
/// Ceilometer's port, where the original's collector named none.
const PORT: &str = "[collector]\nudp_port = 4952\n";
/// The same for a secret that everybody may know: the hosts that aren't migrated yet have it as well.
const WEAK: &str = "[publisher]\nallow_weak_secret = true\n";

/// Why the new file has options that the original didn't know.
const ADDED: &[(&str, &str)] = &[
    (
        "ping_ratio_meaning",
        "The original compared ping_loss_ratio with the fraction of ANSWERED probes, despite its name.",
    ),
    (
        "allow_weak_secret",
        "This telemetry_secret is empty or publicly known. Remove this line when all hosts have a new one.",
    ),
];

/// The interval of the shipped pipeline.
const SHIPPED_INTERVAL: Duration = Duration::from_secs(1);

/// What somebody has to know who decides.
const SOONER: &str = "With `interval: 1`, storage loss is detected within three seconds; then set [database] \
     history_interval = 30 on the collectors, for HA tools that count samples";
const EVERY_READING: &str = "[database] history_interval is not set, so a database taken over from Ceilometer \
     keeps every reading. Set it to 30 to keep one sample per meter every 30 s";
const NO_USER_METADATA: &str = "[DEFAULT] reserved_metadata_keys has no effect, because libvirt has no user \
     metadata. If your HA tooling needs a node's cluster, set [compute] cluster";

/// What to read beside the configuration, and where to write.
#[derive(Debug, clap::Args)]
pub struct MigrateArgs {
    /// Original pipeline file. Default: pipeline_cfg_file of the original configuration
    #[arg(long, value_name = "FILE")]
    pipeline: Option<PathBuf>,

    /// Original upstart job. The configuration files that it names are read instead of --config-file
    #[arg(long, value_name = "FILE")]
    upstart_job: Option<PathBuf>,

    /// Write ceilometer_ha.conf and pipeline_ha.yaml to this directory; never overwrites. Default: dry run
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

/// Says what becomes of the original, and writes it if that was asked for.
pub fn run(config: &ConfigArgs, args: &MigrateArgs) -> Result<(), DaemonError> {
    let texts = files::texts(&with_job(config, args)?)?;
    let mut purpose = Purpose::Agent;
    let mut old = load(&texts, purpose, config.strict)?;
    if old.settings.compute.storage_server_address.is_empty() {
        purpose = Purpose::Collector;
        old = load(&texts, purpose, config.strict)?;
    }
    let kept = kept(&old.options);
    let (path, text) = (PathBuf::from(CONFIGURATION), configuration(&kept));
    let mut written = vec![(CONFIGURATION, text.clone())];
    let new = config::load(purpose, &[ConfigText { path, text }], &[], "", false)
        .map_err(DaemonError::Config)?;
    tell_options(&kept, &old, &new)?;

    let mut decide: Vec<String> = new.warnings.iter().map(Problem::to_string).collect();
    let mut daemons = Vec::new();
    let has = |name| kept.iter().any(|option| option.spec.name == name);
    if purpose == Purpose::Collector || has("connection") {
        daemons.push(COLLECTOR);
        tell("database", [ask_database(&old.settings.database)?])?;
        if !has("history_interval") {
            decide.push(EVERY_READING.to_owned());
        }
    }
    if purpose == Purpose::Agent {
        daemons.push(AGENT);
        let (file, interval) = read_pipeline(&old.settings, args)?;
        let (path, every) = (file.path.display(), interval.as_secs_f64());
        tell("pipeline", [format!("{path} needs no changes")])?;
        written.push((PIPELINE, file.text));
        if interval > SHIPPED_INTERVAL {
            decide.push(format!("{PIPELINE} polls every {every} s. {SOONER}"));
        }
        if has("reserved_metadata_keys") {
            decide.push(NO_USER_METADATA.to_owned());
        }
    }
    tell("to review", decide)?;
    match &args.output {
        Some(folder) if !config.check_config => {
            config_files::create(folder, &written)?;
            tell_next(folder, &daemons, args)
        }
        _ => output::say!(
            "nothing was written; use --output DIR to write the files and list the next steps"
        ),
    }
}

/// Which options the new file has and the old one had.
fn tell_options(kept: &[&SetOption], old: &Loaded, new: &Loaded) -> Result<(), DaemonError> {
    let (added, same): (Vec<&SetOption>, Vec<&SetOption>) =
        kept.iter().partition(|option| why(option).is_some());
    let shown = |option: &SetOption| format!("{} = {}", option.spec.title(), option.shown);
    let explained = |option| format!("{}. {}", shown(option), why(option).unwrap_or_default());
    let is_left = |old: &&Problem| !new.warnings.iter().any(|new| new.message == old.message);
    let corrected = old.warnings.iter().filter(is_left);
    let title = "unchanged (defaults not shown)";
    tell(title, same.into_iter().map(shown))?;
    tell("added", added.into_iter().map(explained))?;
    tell("corrected or removed", corrected.map(Problem::to_string))
}

/// The configuration's files, which an upstart job may name.
fn with_job(config: &ConfigArgs, args: &MigrateArgs) -> Result<ConfigArgs, DaemonError> {
    let mut config = config.clone();
    if let Some(job) = &args.upstart_job {
        let named = config_files(&files::read(job)?.text);
        if !named.is_empty() {
            config.config_file = named;
        }
    }
    Ok(config)
}

/// What stands behind each `--config-file` of a job, with a blank or a `=` between them.
fn config_files(job: &str) -> Vec<PathBuf> {
    let lines = job.lines().filter(|line| !line.trim().starts_with('#'));
    let words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'']));
    let mut words = words.filter(|word| !word.is_empty());
    let mut files = Vec::new();
    while words.any(|word| word == "--config-file") {
        files.extend(words.next().map(PathBuf::from));
    }
    files
}

/// Reads the original's files as the original did.
fn load(texts: &[ConfigText], purpose: Purpose, strict: bool) -> Result<Loaded, DaemonError> {
    let above = |text: String| {
        // Relative paths start where the first file is.
        let path = texts.first().map(|first| first.path.clone());
        let path = path.unwrap_or_default();
        let files = [&[ConfigText { path, text }], texts].concat();
        config::load(purpose, &files, &[], "", strict)
    };
    let meaning = match purpose {
        Purpose::Collector => format!("{MEANING}{PORT}"),
        _ => MEANING.to_owned(),
    };
    above(meaning.clone())
        .or_else(|_| above(meaning + WEAK))
        .map_err(DaemonError::Config)
}

/// The options that the new file has.
fn kept(options: &[SetOption]) -> Vec<&SetOption> {
    let has_ratio = options
        .iter()
        .any(|option| option.spec.name == "ping_loss_ratio" && !option.is_default);
    let is_kept = |option: &&SetOption| match option.spec.name {
        // The new one lies beside the new file, under its default name.
        "pipeline_cfg_file" => false,
        // At the default ratio both meanings are the same.
        "ping_ratio_meaning" => has_ratio,
        // That a broker is named has an effect, whatever its name is.
        _ => !option.is_default || option.spec.group == "oslo_messaging_rabbit",
    };
    options.iter().filter(is_kept).collect()
}

fn why(option: &SetOption) -> Option<&'static str> {
    let added = ADDED.iter().find(|(name, _)| *name == option.spec.name);
    added.map(|(_, why)| *why)
}

/// The text of the new file.
fn configuration(options: &[&SetOption]) -> String {
    let mut text = "# Options not listed here use their defaults.\n".to_owned();
    let mut group = "";
    for option in options {
        if option.spec.group != group {
            group = option.spec.group;
            text += &format!("\n[{group}]\n");
        }
        if let Some(why) = why(option) {
            text += &format!("# {why}\n");
        }
        let value = option.value.expose().replace('$', "$$");
        // Blanks and quotes at its ends belong to the value only within another pair of quotes.
        let is_bare = value.trim() == value && !value.starts_with(['"', '\'']);
        let quote = if is_bare { "" } else { "\"" };
        text += &format!("{} = {quote}{value}{quote}\n", option.spec.name);
    }
    text
}

/// The original's pipeline, which works as it is, and its shortest interval.
fn read_pipeline(
    settings: &Settings,
    args: &MigrateArgs,
) -> Result<(ConfigText, Duration), DaemonError> {
    let path = args.pipeline.as_ref();
    let file = files::read(path.unwrap_or(&settings.pipeline_cfg_file))?;
    let against = Against {
        topic: settings.publisher_notifier.metering_topic.clone(),
        collectors: settings.publisher.collectors.clone(),
        ..Against::default()
    };
    // What is odd about it is for the agent to say, which knows the meters.
    let (pipeline, _) =
        pipeline::parse(&file.path, &file.text, &against).map_err(DaemonError::Config)?;
    let intervals = pipeline.sources.iter().map(|source| source.interval);
    let shortest = intervals.min().unwrap_or_default();
    Ok((file, shortest))
}

/// Whether the database can be taken over, as far as can be seen without a change.
fn ask_database(settings: &DatabaseSettings) -> Result<String, DaemonError> {
    let opened = signals::runtime()?.block_on(async {
        let database = Database::open_read_only(&settings.connection).await?;
        database.close().await;
        Ok(())
    });
    let found = match opened {
        Ok(()) => "already has the ceilometer-ha schema".to_owned(),
        Err(StoreError::NoSchema(_)) => {
            "reachable; dbsync will keep its data and add the ceilometer-ha tables".to_owned()
        }
        Err(error) => Chain(&error).to_string(),
    };
    Ok(format!("{}: {found}", settings.shown()))
}

/// Shows a part of the plan, unless there is nothing in it.
fn tell(title: &str, lines: impl IntoIterator<Item = String>) -> Result<(), DaemonError> {
    let lines: String = lines
        .into_iter()
        .map(|line| format!("  {line}\n"))
        .collect();
    match lines.is_empty() {
        true => Ok(()),
        false => output::write(&format!("{title}\n{lines}")),
    }
}

/// Says what is left to do, by the commands.
fn tell_next(folder: &Path, daemons: &[&str], args: &MigrateArgs) -> Result<(), DaemonError> {
    for daemon in daemons {
        let job = PathBuf::from(format!("/etc/init/{daemon}.conf"));
        let job = args.upstart_job.as_ref().unwrap_or(&job);
        let mut lines = vec![
            format!(
                "stop the original service and disable it: echo manual > {}",
                job.with_extension("override").display()
            ),
            format!(
                "install -b -g ceilometer-ha -m 640 {}/* /etc/ceilometer",
                folder.display()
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
        tell(&format!("next steps on each {daemon} host"), lines)?;
    }
    Ok(())
}
