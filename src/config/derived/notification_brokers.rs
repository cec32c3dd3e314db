//! Selects the brokers that carry Nova's notifications.
//!
//! Pure: no I/O and no clock.

use super::broker;
use crate::input::draft::Draft;
use crate::input::values::Values;
use crate::schema::options::{NotificationSettings, Settings};
use crate::types::transport::BrokerSettings;
use crate::validation::problem::Severity::{Note, Warning};
use crate::validation::problem::{Problem, Severity};

/// Maximum number of `messaging_urls`; additional URLs are ignored with a warning. Each URL needs its own connection,
/// and deployments typically list one per OpenStack service.
const URLS_MAX: usize = 32;

/// Returns the brokers listed in `messaging_urls`. The main broker, which carries samples, is put first if it is
/// configured or if the list is empty.
pub fn notification_brokers(settings: &Settings, draft: &Draft) -> Vec<BrokerSettings> {
    let (mut brokers, _) = parse_messaging_urls(draft);
    if settings.broker.is_chosen || brokers.is_empty() {
        brokers.insert(0, settings.broker.clone());
    }
    let mut distinct: Vec<BrokerSettings> = Vec::new();
    for broker in brokers {
        if !distinct.contains(&broker) {
            distinct.push(broker);
        }
    }
    distinct
}

/// Reports the URLs that will not be used.
pub(crate) fn check(settings: &Settings, values: &mut Values<'_>) {
    let option = &NotificationSettings::messaging_urls;
    let draft = values.draft;
    let is_unset = draft.setting(option).iter().all(|url| url.text.is_empty());
    if is_unset || !draft.scope.uses(&option.title()) {
        return;
    }
    if settings.collector.notification_topics.is_empty() {
        let message = "has no effect unless [collector] notification_topics is set";
        values.report(Note, option, message);
        return;
    }
    let (_, problems) = parse_messaging_urls(draft);
    values.problems.extend(problems);
}

/// Parses `messaging_urls`. An unusable URL is only a warning, because the file may be shared with a Ceilometer
/// installation that uses other messaging drivers.
fn parse_messaging_urls(draft: &Draft) -> (Vec<BrokerSettings>, Vec<Problem>) {
    let option = &NotificationSettings::messaging_urls;
    let mut brokers = Vec::new();
    let mut problems = Vec::new();
    let urls = draft.normalised(option).unwrap_or_default();
    for (index, (url, raw)) in urls.iter().zip(draft.setting(option)).enumerate() {
        let mut warn = |message: String| {
            let problem = Problem::new(Warning, message);
            problems.push(problem.set_at(Some(&raw.origin), option.title()));
        };
        if index == URLS_MAX {
            warn(format!("only the first {URLS_MAX} URLs are used"));
            break;
        }
        if url.text.is_empty() {
            continue;
        }
        // A URL's parameters override options, so each URL starts from fresh values.
        let mut values = Values::read(draft);
        values.problems.clear();
        let broker = broker::read_url(&mut values, option, &url.text);
        let is_error = |problem: &Problem| problem.severity == Severity::Error;
        if !values.problems.iter().any(is_error) {
            brokers.push(BrokerSettings {
                is_chosen: true,
                ..broker
            });
        }
        for problem in values.problems {
            let effect = if is_error(&problem) { "ignored: " } else { "" };
            warn(format!("{effect}{}", problem.message));
        }
    }
    (brokers, problems)
}
