//! Selects the brokers that carry Nova's notifications.
//!
//! Nova may send them to another broker than the one that carries our samples. As in Ceilometer, the repeatable option
//! `messaging_urls` lists such brokers.
//!
//! Pure: no I/O and no clock.

use super::broker;
use crate::input::draft::Draft;
use crate::input::origin::Origin;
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
    let mut brokers = parse_messaging_urls(draft).brokers;
    let is_main_broker_configured = settings.broker.is_chosen;
    if is_main_broker_configured || brokers.is_empty() {
        brokers.insert(0, settings.broker.clone());
    }
    without_duplicates(brokers)
}

fn without_duplicates(brokers: Vec<BrokerSettings>) -> Vec<BrokerSettings> {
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
    let is_unset = draft
        .raw_values(option)
        .iter()
        .all(|url| url.text.is_empty());
    if is_unset || !draft.scope.uses(&option.title()) {
        return;
    }
    if settings.collector.notification_topics.is_empty() {
        let message = "has no effect unless [collector] notification_topics is set";
        values.report(Note, option, message);
        return;
    }
    values.problems.extend(parse_messaging_urls(draft).warnings);
}

/// The result of parsing `messaging_urls`.
struct MessagingUrls {
    /// The brokers of the valid URLs.
    brokers: Vec<BrokerSettings>,
    warnings: Vec<Problem>,
}

/// Parses `messaging_urls`. An unusable URL is only a warning, because the file may be shared with a Ceilometer
/// installation that uses other messaging drivers.
fn parse_messaging_urls(draft: &Draft) -> MessagingUrls {
    let option = &NotificationSettings::messaging_urls;
    let mut brokers = Vec::new();
    let mut warnings = Vec::new();
    // The two lists are parallel. `urls` has each URL with `$name` references expanded, and `raw_urls` the file and
    // line where it is set.
    let urls = draft.resolve(option).unwrap_or_default();
    let raw_urls = draft.raw_values(option);
    for (index, (url, raw)) in urls.iter().zip(raw_urls).enumerate() {
        if index == URLS_MAX {
            let message = format!("only the first {URLS_MAX} URLs are used");
            warnings.push(warning_at(&raw.origin, message));
            break;
        }
        if url.text.is_empty() {
            continue;
        }
        let (broker, problems) = parse_url(draft, &url.text);
        let mut is_usable = true;
        for problem in problems {
            let message = if problem.severity == Severity::Error {
                is_usable = false;
                format!("ignored: {}", problem.message)
            } else {
                problem.message
            };
            warnings.push(warning_at(&raw.origin, message));
        }
        if is_usable {
            brokers.push(broker);
        }
    }
    MessagingUrls { brokers, warnings }
}

/// Parses one URL of `messaging_urls`. Returns its broker, and the problems that this URL causes.
fn parse_url(draft: &Draft, url: &str) -> (BrokerSettings, Vec<Problem>) {
    // A URL's parameters override options, so each URL starts from fresh values.
    let mut values = Values::read(draft);
    // Reading finds the problems of all other options again. Drop them, so that only those of this URL remain.
    values.problems.clear();
    let mut broker = broker::read_url(&mut values, &NotificationSettings::messaging_urls, url);
    // This broker is explicitly configured, whether or not the main one is.
    broker.is_chosen = true;
    (broker, values.problems)
}

/// Creates a warning about the `messaging_urls` value that is set at `origin`.
fn warning_at(origin: &Origin, message: String) -> Problem {
    let title = NotificationSettings::messaging_urls.title();
    Problem::new(Warning, message).about_option_from(Some(origin), title)
}
