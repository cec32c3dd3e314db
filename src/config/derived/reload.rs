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

impl Draft {
    /// Returns the options whose value differs in `new`. Only options that this program uses and whose reload behaviour
    /// is `reload` are compared.
    fn changed_options(&self, new: &Draft, reload: Reload) -> Vec<&'static OptionSpec> {
        let differ = |spec: &&OptionSpec| {
            spec.reload == reload
                && new.scope.uses(&spec.title())
                && self.normalised(spec).ok() != new.normalised(spec).ok()
        };
        OPTIONS.iter().filter(differ).collect()
    }
}

impl Loaded {
    /// Compares this newly loaded configuration with `running`, and returns the effective configuration and the
    /// changes. Options that need a restart keep their running values.
    pub fn after(self, running: &Draft) -> Result<(Self, Change), Problems> {
        let mut draft = self.texts;
        let pending = running.changed_options(&draft, Reload::Restart);
        for spec in &pending {
            let running_values = running.raw_values(spec).to_vec();
            draft.merged.set(spec, running_values);
        }
        let live = running.changed_options(&draft, Reload::Live);
        running.host_name.clone_into(&mut draft.host_name);
        // Validate again, because old and new values are now mixed. The warnings and the list of set options still
        // describe the new files.
        let loaded = Loaded {
            warnings: self.warnings,
            options: self.options,
            ..draft.validate()?
        };
        let titles = |specs: Vec<&OptionSpec>| specs.into_iter().map(OptionSpec::title).collect();
        let change = Change {
            live: titles(live),
            pending: titles(pending),
        };
        Ok((loaded, change))
    }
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
