//! Compares a reloaded configuration with the running one.
//!
//! Reloadable options take their new value. The others keep the running value and are reported as
//! needing a restart.
//!
//! Pure: no I/O and no clock.

use crate::input::draft::Draft;
use crate::schema::options::OPTIONS;
use crate::schema::spec::{OptionSpec, Reload};
use crate::{Loaded, Problems};

/// The options that changed in a reload, as `[section] name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Options whose new value took effect.
    pub live: Vec<String>,
    /// Options whose new value needs a restart.
    pub pending: Vec<String>,
}

impl Loaded {
    /// Compares this newly loaded configuration with `running`, and returns the effective configuration and the
    /// changes. Options that need a restart keep their running values.
    pub fn after(self, running: &Draft) -> Result<(Self, Change), Problems> {
        // A `Draft` holds the unparsed text of each option. Start from the new texts, and restore the running ones for
        // everything that cannot change without a restart.
        let mut effective = self.texts;
        let needing_restart = changed_options(running, &effective, Reload::Restart);
        for spec in &needing_restart {
            let running_values = running.raw_values(spec).to_vec();
            effective.merged.set(spec, running_values);
        }
        // This comparison comes second, because a reloadable option may refer to a restored one, as in `$state_path/x`.
        let reloaded = changed_options(running, &effective, Reload::Live);
        // The system's host name is the default of the `host` option, which needs a restart too.
        running.host_name.clone_into(&mut effective.host_name);

        // Validate again, because old and new values are now mixed.
        let mut loaded = effective.validate()?;
        // The warnings and the list of set options describe the new files, not the mix.
        loaded.warnings = self.warnings;
        loaded.options = self.options;
        let change = Change {
            live: reloaded.into_iter().map(OptionSpec::title).collect(),
            pending: needing_restart.into_iter().map(OptionSpec::title).collect(),
        };
        Ok((loaded, change))
    }
}

/// Returns the options whose value differs between `old` and `new`, after `$name` references are expanded. Only options
/// that this program uses and whose reload behaviour is `reload` are compared.
fn changed_options(old: &Draft, new: &Draft, reload: Reload) -> Vec<&'static OptionSpec> {
    OPTIONS
        .iter()
        .filter(|spec| spec.reload == reload && new.scope.uses(&spec.title()))
        .filter(|spec| old.resolve(spec).ok() != new.resolve(spec).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigText, Scope, load};

    fn loaded(scope: Scope, text: &str) -> Loaded {
        let file = ConfigText {
            path: "/etc/ha.conf".into(),
            text: text.to_owned(),
        };
        load(scope, &[file], &[], "n", true).unwrap()
    }

    #[test]
    fn restart_only_options_keep_their_value_and_are_reported() {
        let text = "[DEFAULT]\nhost = other\ndebug = true\nlog_dir = /x\nlog_file = y\n[compute]\n\
                    ping_count = 7\nping_ratio_meaning = success\nping_loss_ratio = 0.8\n\
                    [database]\nconnection = sqlite:////tmp/x\n\
                    [publisher]\ntelemetry_secret = 0123456789abcdef\n";
        let running = loaded(Scope::Everything, "");
        let new = loaded(Scope::Everything, text);
        let (after, change) = new.after(&running.texts).unwrap();
        let expected = [
            "[DEFAULT] debug",
            "[compute] ping_loss_ratio",
            "[compute] ping_ratio_meaning",
            "[compute] ping_count",
            "[publisher] telemetry_secret",
        ];
        assert!(
            expected
                .iter()
                .all(|title| change.live.contains(&(*title).to_owned())),
            "{change:?}"
        );
        assert_eq!(change.live.len(), expected.len());
        let waiting = [
            "[DEFAULT] host",
            "[DEFAULT] log_file",
            "[DEFAULT] log_dir",
            "[database] connection",
        ];
        assert_eq!(change.pending, waiting);
        let settings = &after.settings;
        assert_eq!(settings.host, running.settings.host);
        assert_eq!(settings.log.file, None);
        assert_eq!(settings.database, running.settings.database);
        assert!(settings.log.debug);
        assert_eq!(settings.compute.ping_count, 7);

        let agent = loaded(Scope::Agent, text);
        let (_, change) = agent.after(&loaded(Scope::Agent, "").texts).unwrap();
        assert!(
            change
                .pending
                .iter()
                .all(|title| !title.contains("database"))
        );

        let again = loaded(Scope::Everything, text);
        let (_, change) = again.after(&after.texts).unwrap();
        assert_eq!(
            (change.live.len(), change.pending.len()),
            (0, waiting.len())
        );
    }
}
