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
use ha_support::log::or_warn;
use parking_lot::Mutex;

const POLL_EVERY: Duration = Duration::from_secs(2);
/// How long startup waits for the first database query.
const FIRST_POLL_WAIT: Duration = Duration::from_secs(1);

/// A callback that receives the configuration, with the controllers added to its observers.
type Callback = Box<dyn Fn(&Configuration) + Send>;

/// Applies the configuration again whenever the set of controllers changes.
#[derive(Clone, Default)]
pub(super) struct Controllers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The controllers that have a host key, as of the last successful poll.
    hosts: BTreeSet<String>,
    /// `None` until [`Controllers::configure`] is called.
    subscriber: Option<Subscriber>,
}

struct Subscriber {
    /// The configuration as it was loaded, without the controllers.
    configuration: Configuration,
    callback: Callback,
}

impl Controllers {
    /// Calls `callback` with the configuration, in which the controllers are added to the observers. Calls it again
    /// whenever the set of controllers changes.
    pub(super) fn configure(
        &self,
        configuration: &Configuration,
        callback: impl Fn(&Configuration) + Send + 'static,
    ) {
        let mut state = self.0.lock();
        state.subscriber = Some(Subscriber {
            configuration: configuration.clone(),
            callback: Box::new(callback),
        });
        state.notify_subscriber();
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
        if let Some(hosts) = or_warn(database.keyed_controllers().await) {
            let mut state = self.0.lock();
            if state.hosts != hosts {
                state.hosts = hosts;
                state.notify_subscriber();
            }
        }
    }
}

impl State {
    fn uses_host_keys(&self) -> bool {
        let Some(subscriber) = &self.subscriber else {
            return false;
        };
        let trust = &subscriber.configuration.settings.collector.trust;
        trust.host_keys_file.is_some()
    }

    fn notify_subscriber(&self) {
        if let Some(subscriber) = &self.subscriber {
            let extended = with_added_observers(&subscriber.configuration, &self.hosts);
            (subscriber.callback)(&extended);
        }
    }
}

/// Returns a copy of the configuration that also lists `hosts` as observers.
fn with_added_observers(configuration: &Configuration, hosts: &BTreeSet<String>) -> Configuration {
    let mut extended = configuration.clone();
    // The clone shares its settings with the original, so `make_mut` copies them before they are changed.
    let settings = Arc::make_mut(&mut extended.settings);
    let trust = &mut settings.collector.trust;
    trust.observers.extend(hosts.iter().cloned());
    extended
}
