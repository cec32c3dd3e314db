//! Formats user-facing messages from the Fluent catalogues in `locales/`.
//!
//! The CLI and the JSON API use English; dashboard pages use the browser's language.
//!
//! Pure: no I/O and no clock.

use std::sync::LazyLock;

use fluent_bundle::concurrent::FluentBundle;
use fluent_bundle::{FluentArgs, FluentResource};
use serde::Serialize;

use crate::fleet::view::CodeView;

/// Maximum number of hosts, instances or other items named in a sentence. The rest are counted.
pub(crate) const NAMED_MAX: usize = 5;

/// Formats a message with arguments: `tr!(language, "fleet-hosts", count = 3)`.
#[macro_export]
macro_rules! tr {
    ($language:expr, $key:expr $(, $name:ident = $value:expr)+ $(,)?) => {{
        let mut arguments = fluent_bundle::FluentArgs::new();
        $(arguments.set(stringify!($name), $value);)+
        $language.format($key, Some(&arguments))
    }};
}
pub use tr;

type Bundle = FluentBundle<FluentResource>;

/// A language that has a catalogue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    English,
    Chinese,
}

impl Language {
    pub const ALL: [Language; 2] = [Language::English, Language::Chinese];

    /// The BCP 47 language tag.
    pub fn tag(self) -> &'static str {
        match self {
            Language::English => "en",
            Language::Chinese => "zh",
        }
    }

    /// Formats a message without arguments.
    pub fn text(self, key: &str) -> String {
        self.format(key, None)
    }

    /// Formats a message as plain text. If the key or an argument is missing, a debug build panics and a release build
    /// shows the missing name.
    pub fn format(self, key: &str, arguments: Option<&FluentArgs<'_>>) -> String {
        let text = self.lookup(key, arguments);
        debug_assert!(text.is_some(), "no {self:?} message {key}");
        text.unwrap_or_else(|| key.to_owned())
    }

    /// Translates a code whose English text is defined in Rust, and not in the catalogue. Looks up the key
    /// `GROUP-NAME`, such as `gateway-silent`, and returns `english` if the catalogue lacks it.
    pub fn code(self, group: &str, name: &str, english: &str) -> String {
        let text = self.lookup(&format!("{group}-{name}"), None);
        text.unwrap_or_else(|| english.to_owned())
    }

    /// Translates a status or reason code that an agent has reported. A code from a newer agent has no translation, so
    /// its English text is returned, such as `code 99`.
    pub fn reported(self, group: &str, code: &CodeView) -> String {
        self.code(group, code.name.as_deref().unwrap_or_default(), &code.words)
    }

    /// Joins items with the language's list separator.
    pub fn list(self, items: impl IntoIterator<Item = String>) -> String {
        let items: Vec<String> = items.into_iter().collect();
        items.join(&self.text("list-separator"))
    }

    /// Appends a clause to a sentence, after the language's clause separator.
    pub(crate) fn append_clause(self, sentence: &mut String, clause: &str) {
        sentence.push_str(&self.text("list-clauses"));
        sentence.push_str(clause);
    }

    /// Lists the first `shown` names and counts the rest: `a, b and 3 more`.
    pub fn short_list(self, names: impl Iterator<Item = String>, shown: usize) -> String {
        self.some_of(names.map(|name| (name, 1)), shown)
    }

    /// Like [`Language::short_list`], but a name can stand for several things, as a cluster does for its hosts. Each
    /// name comes with that number.
    pub(crate) fn some_of(
        self,
        mut names: impl Iterator<Item = (String, usize)>,
        shown: usize,
    ) -> String {
        let listed = self.list(names.by_ref().take(shown).map(|(name, _)| name));
        let unlisted_count: usize = names.map(|(_, count)| count).sum();
        if unlisted_count == 0 {
            listed
        } else {
            tr!(self, "list-more", names = listed, count = unlisted_count)
        }
    }

    /// Formats a message, or returns `None` if the language's catalogue lacks the key.
    fn lookup(self, key: &str, arguments: Option<&FluentArgs<'_>>) -> Option<String> {
        static ENGLISH: LazyLock<Bundle> = LazyLock::new(|| Language::English.load());
        static CHINESE: LazyLock<Bundle> = LazyLock::new(|| Language::Chinese.load());
        let bundle: &Bundle = match self {
            Language::English => &ENGLISH,
            Language::Chinese => &CHINESE,
        };
        let mut errors = Vec::new();
        let pattern = bundle.get_message(key)?.value()?;
        let text = bundle.format_pattern(pattern, arguments, &mut errors);
        debug_assert!(errors.is_empty(), "{self:?} message {key}: {errors:?}");
        Some(text.into_owned())
    }

    /// Returns the Fluent source text of the language's catalogue.
    pub fn source(self) -> &'static str {
        match self {
            Language::English => concat!(
                include_str!("../locales/en.ftl"),
                include_str!("../locales/remedies.en.ftl")
            ),
            Language::Chinese => concat!(
                include_str!("../locales/zh.ftl"),
                include_str!("../locales/remedies.zh.ftl"),
                include_str!("../locales/coverage.zh.ftl")
            ),
        }
    }

    /// Parses the language's catalogue.
    fn load(self) -> Bundle {
        let locales = self.tag().parse().into_iter().collect();
        let mut bundle = Bundle::new_concurrent(locales);
        // Disable Fluent's Unicode directional isolate characters, which would otherwise appear in terminal output and
        // JSON.
        bundle.set_use_isolating(false);
        // Errors can be ignored here, because a test checks the catalogues for syntax errors and duplicate keys.
        let resource = FluentResource::try_new(self.source().to_owned());
        bundle.add_resource_overriding(resource.unwrap_or_else(|(valid_part, _)| valid_part));
        bundle
    }
}

/// Returns the JSON name of an enum variant. Message keys use the same name.
pub fn code_name(variant: impl Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(serde_json::Value::String(name)) => name,
        _ => String::new(),
    }
}

/// [`Language::some_of`] in English.
pub fn some_of(names: impl Iterator<Item = (String, usize)>, shown: usize) -> String {
    Language::English.some_of(names, shown)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ha_model::{FailReason, GatewayStatus, instance_state_name};

    use super::*;
    use crate::{ProblemKind, Trouble};

    /// Returns each message key with the arguments that the message prints. Plural selectors are ignored, because
    /// Chinese has no plural forms.
    fn catalogue(language: Language) -> BTreeMap<String, BTreeSet<&'static str>> {
        let resource = FluentResource::try_new(language.source().to_owned()).unwrap();
        Bundle::new_concurrent(Vec::new())
            .add_resource(resource)
            .unwrap();
        let mut messages: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        let mut key = "";
        let lines = language.source().lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            // An indented line continues the previous message.
            if !line.starts_with(' ') {
                key = line.split_once(" =").unwrap().0;
            }
            let arguments = line
                .split('$')
                .skip(1)
                .filter_map(|rest| rest.split_once('}'))
                .map(|(name, _)| name.trim());
            messages
                .entry(key.to_owned())
                .or_default()
                .extend(arguments);
        }
        messages
    }

    /// The keys whose English text is defined in Rust.
    fn code_keys() -> Vec<String> {
        use Trouble::{Crashed, Failed, IoError, TwoHosts, Watchdog};
        let states = (0..).map_while(instance_state_name).chain(["unknown"]);
        let faults = [Crashed, Failed, IoError, TwoHosts, Watchdog].map(code_name);
        let kinds = ProblemKind::ALL.iter().map(code_name);
        let keys = states.map(|name| format!("instance-{name}"));
        keys.chain(GatewayStatus::ALL.map(|name| format!("gateway-{name}")))
            .chain(FailReason::ALL.map(|name| format!("failure-{name}")))
            .chain(faults.map(|name| format!("fault-{name}")))
            .chain(kinds.map(|name| format!("advice-{name}")))
            .collect()
    }

    #[test]
    fn catalogues_have_the_same_keys_and_arguments() {
        let mut english: BTreeSet<_> = catalogue(Language::English).into_iter().collect();
        english.extend(code_keys().into_iter().map(|key| (key, BTreeSet::new())));
        let mut chinese: BTreeSet<_> = catalogue(Language::Chinese).into_iter().collect();
        // The crate `operator` compares these with the decider's codes.
        chinese.retain(|(key, _)| !key.starts_with("finding-") && !key.starts_with("fix-"));
        let different: Vec<_> = english.symmetric_difference(&chinese).collect();
        assert!(different.is_empty(), "{different:?}");
    }

    #[test]
    fn every_chinese_message_is_translated() {
        for (key, names) in catalogue(Language::Chinese) {
            let arguments: FluentArgs<'_> = names.into_iter().map(|name| (name, 2)).collect();
            let text = Language::Chinese.format(&key, Some(&arguments));
            assert!(
                !text.is_ascii() || ["UUID", "libvirt"].contains(&&*text),
                "{key}: {text}"
            );
        }
    }

    #[test]
    fn arguments_are_inserted_verbatim() {
        for name in ["Fleet", "007", "{ page-fleet } { $host }"] {
            let text = tr!(Language::Chinese, "events-of-host", host = name);
            assert_eq!(text, format!("{name} 的事件"));
        }
    }
}
