//! Describes the differences between two pipelines for the reload log.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use super::{Pipeline, Source};

/// Describes each difference, sources first and then publishers.
pub fn differences(running: &Pipeline, new: &Pipeline) -> Vec<String> {
    let mut changes = added_and_removed(&describe_sources(running), &describe_sources(new));
    for source in &new.sources {
        if let Some(before) = running.sources.iter().find(|old| old.name == source.name)
            && let Some(change) = source_changes(before, source)
        {
            changes.push(change);
        }
    }
    changes.extend(added_and_removed(
        &describe_publishers(running),
        &describe_publishers(new),
    ));
    changes
}

fn describe_sources(pipeline: &Pipeline) -> BTreeSet<String> {
    let sources = pipeline.sources.iter();
    sources
        .map(|source| format!("source {}", source.name))
        .collect()
}

fn describe_publishers(pipeline: &Pipeline) -> BTreeSet<String> {
    let mut descriptions = BTreeSet::new();
    for sink in &pipeline.sinks {
        for publisher in &sink.publishers {
            let url = publisher.url();
            descriptions.insert(format!("publisher {url} of sink {}", sink.name));
        }
    }
    descriptions
}

fn added_and_removed(before: &BTreeSet<String>, after: &BTreeSet<String>) -> Vec<String> {
    let added = after.difference(before).map(|name| format!("{name} added"));
    let removed = before
        .difference(after)
        .map(|name| format!("{name} removed"));
    added.chain(removed).collect()
}

/// Describes the changed fields of a source, if any.
fn source_changes(before: &Source, after: &Source) -> Option<String> {
    let Source {
        name,
        interval,
        meters,
        resources,
        discovery,
        sinks,
    } = after;
    let parts = [
        ("interval", before.interval != *interval),
        ("meters", before.meters != *meters),
        ("resources", before.resources != *resources),
        ("discovery", before.discovery != *discovery),
        ("sinks", before.sinks != *sinks),
    ];
    let changed: Vec<&str> = parts
        .into_iter()
        .filter_map(|(part, differs)| differs.then_some(part))
        .collect();
    if changed.is_empty() {
        return None;
    }
    Some(format!("source {name} changed {}", changed.join(", ")))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn pipeline(sources: &[(&str, &str, &str)], publishers: &[&str]) -> Pipeline {
        let source = |(name, interval, meters): &(&str, &str, &str)| {
            format!(
                "    - name: {name}\n      interval: {interval}\n      meters: [{meters}]\n      sinks: [s]\n"
            )
        };
        let sources: String = sources.iter().map(source).collect();
        let text = format!(
            "sources:\n{sources}sinks:\n    - name: s\n      publishers: [{}]\n",
            publishers.join(", ")
        );
        crate::pipeline::parse(
            Path::new("p.yaml"),
            &text,
            &crate::pipeline::Against::default(),
        )
        .unwrap()
        .0
    }

    #[test]
    fn added_removed_and_changed_items_are_described() {
        let before = pipeline(&[("a", "1", "cpu"), ("b", "1", "cpu")], &["udp://h:1"]);
        assert!(differences(&before, &before).is_empty());
        let after = pipeline(&[("b", "2", "vcpus"), ("c", "1", "cpu")], &["udp://h:2"]);
        assert_eq!(
            differences(&before, &after),
            [
                "source c added",
                "source a removed",
                "source b changed interval, meters",
                "publisher udp://h:2 of sink s added",
                "publisher udp://h:1 of sink s removed",
            ]
        );
        let order = pipeline(&[("b", "1", "cpu"), ("a", "1", "cpu")], &["udp://h:1"]);
        assert!(
            differences(&before, &order).is_empty(),
            "the order of sources is irrelevant"
        );
    }
}
