//! Adds the *controllers*, which are the hosts that run a collector, to `[collector] observers`. That option lists the
//! hosts that may report on other hosts, so the results of the controllers' pings of compute nodes are then accepted
//! without any configuration.
//!
//! Only hosts with a host key are added, because any holder of the shared secret can impersonate a host that has no
//! key.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ha_app::Configuration;
use ha_db::Database;
use parking_lot::Mutex;

const POLL_EVERY: Duration = Duration::from_secs(2);
/// How long startup waits for the first database query.
const FIRST_POLL_WAIT: Duration = Duration::from_secs(1);

/// A callback that receives the configuration, with the controllers added to its observers.
type Apply = Box<dyn Fn(&Configuration) + Send>;

/// Applies the configuration again whenever the set of controllers changes.
#[derive(Clone, Default)]
pub(super) struct Controllers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The controllers that have a host key, as of the last successful poll.
    hosts: BTreeSet<String>,
    /// The arguments of the latest call to [`Controllers::configure`].
    current: Option<(Configuration, Apply)>,
}

impl Controllers {
    /// Calls `apply` with the configuration, in which the controllers are added to the observers. Calls it again
    /// whenever the set of controllers changes.
    pub(super) fn configure(
        &self,
        configuration: &Configuration,
        apply: impl Fn(&Configuration) + Send + 'static,
    ) {
        let mut state = self.0.lock();
        state.current = Some((configuration.clone(), Box::new(apply)));
        state.apply();
    }

    /// Polls the database once, and then in the background.
    pub(super) async fn watch(self, database: Arc<Database>) {
        let _ = tokio::time::timeout(FIRST_POLL_WAIT, self.poll(&database)).await;
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(POLL_EVERY).await;
                self.poll(&database).await;
            }
        });
    }

    /// Reads the controllers from the database, and applies the configuration again if they have changed.
    async fn poll(&self, database: &Database) {
        if !self.0.lock().uses_host_keys() {
            return;
        }
        // Errors are ignored here, because the writer already logs database errors.
        if let Ok(hosts) = database.keyed_controllers().await {
            let mut state = self.0.lock();
            if state.hosts != hosts {
                state.hosts = hosts;
                state.apply();
            }
        }
    }
}

impl State {
    fn uses_host_keys(&self) -> bool {
        let Some((configuration, _)) = &self.current else {
            return false;
        };
        configuration
            .settings
            .collector
            .trust
            .host_keys_file
            .is_some()
    }

    /// Calls the callback with a copy of the configuration that lists the controllers as observers.
    fn apply(&self) {
        if let Some((configuration, apply)) = &self.current {
            let mut extended = configuration.clone();
            let settings = Arc::make_mut(&mut extended.settings);
            let trust = &mut Arc::make_mut(&mut settings.base).collector.trust;
            trust.observers.extend(self.hosts.iter().cloned());
            apply(&extended);
        }
    }
}
