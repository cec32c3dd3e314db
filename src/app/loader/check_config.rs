//! Prints the parts of the `--check-config` report that all programs share: database, secret, logging and changed options.

use ha_config::{DatabaseSettings, Loaded, LogSettings, Scope, SetOption, Settings};

use super::files;
use crate::{ConfigArgs, DaemonError, output};

/// Loads the configuration of a command that uses the database. With `--check-config`, prints the report and returns
/// `None`, upon which the command should exit without doing its work.
pub fn load(args: &ConfigArgs, scope: Scope) -> Result<Option<Loaded>, DaemonError> {
    let loaded = files::load_settings(args, scope)?;
    if args.check_config {
        print_connection(&loaded.settings.database)?;
        print_options(&loaded.options)?;
        return Ok(None);
    }
    Ok(Some(loaded))
}

/// Prints the sections common to all daemons: secret, logging and options.
pub fn print_daemon(settings: &Settings, options: &[SetOption]) -> Result<(), DaemonError> {
    print_secret(settings)?;
    print_log(&settings.log)?;
    print_options(options)
}

/// Prints the database URL, without the password.
pub fn print_connection(settings: &DatabaseSettings) -> Result<(), DaemonError> {
    output::print_line!("database {}", settings.shown())
}

/// Prints the source of the telemetry secret.
fn print_secret(settings: &Settings) -> Result<(), DaemonError> {
    let path = settings.state_path.display();
    match settings.publisher.telemetry_secret {
        Some(_) => output::print_line!("secret from [publisher] telemetry_secret"),
        None => output::print_line!(
            "secret generated locally in {path}: [publisher] telemetry_secret is not set"
        ),
    }
}

/// Prints the log level and destinations.
pub fn print_log(settings: &LogSettings) -> Result<(), DaemonError> {
    let level = if settings.debug {
        "debug"
    } else if settings.verbose {
        "info"
    } else {
        "warning"
    };
    let json_note = if settings.use_json { " as JSON" } else { "" };
    let mut destinations: Vec<String> = Vec::new();
    if settings.use_journal {
        destinations.push("the journal".to_owned());
    }
    if let Some(facility) = &settings.syslog_facility {
        destinations.push(format!("syslog as {facility}"));
    }
    if let Some(file) = &settings.file {
        destinations.push(format!("{}{json_note}", file.display()));
    }
    // Logging falls back to stderr if no other destination is configured.
    if settings.use_stderr || destinations.is_empty() {
        destinations.push(format!("standard error{json_note}"));
    }
    output::print_line!("log at level {level} to {}", destinations.join(", "))
}

/// Prints the options that differ from their default.
pub fn print_options(options: &[SetOption]) -> Result<(), DaemonError> {
    let changed: Vec<&SetOption> = options.iter().filter(|option| !option.is_default).collect();
    if changed.is_empty() {
        return output::print_line!("every option has its default");
    }
    output::print_line!("options that differ from their default")?;
    for option in changed {
        let default = match option.spec.default {
            "" => "unset",
            text => text,
        };
        output::print_line!(
            "  {} = {}\n    default {default}, set in {}",
            option.spec.title(),
            option.shown,
            option.origin
        )?;
    }
    Ok(())
}
