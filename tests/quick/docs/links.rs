//! Checks the manual's links and paths, and the pages that the code cites.

use std::collections::BTreeSet;
use std::fs;

use super::{code_spans, documents, files_below, read, root};

/// A document without its fenced blocks.
pub(super) fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// The anchors of a document's headings, as GitHub makes them.
fn anchors(text: &str) -> BTreeSet<String> {
    prose(text)
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            let kept = heading
                .chars()
                .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
            kept.collect::<String>().replace(' ', "-")
        })
        .collect()
}

#[test]
fn links_between_documents_resolve() {
    for document in documents() {
        let text = read(&document);
        let folder = root().join(&document).parent().unwrap().to_owned();
        let targets = text
            .split("](")
            .skip(1)
            .filter_map(|after| after.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = match path {
                "" => root().join(&document),
                path => folder.join(path),
            };
            assert!(
                file.exists(),
                "{document} points to {target}, which isn't there"
            );
            assert!(
                anchor.is_empty() || anchors(&fs::read_to_string(file).unwrap()).contains(anchor),
                "{document} points to {target}, which has no such heading"
            );
        }
    }
}

#[test]
fn the_readme_links_to_every_page() {
    let readme = read("README.md");
    for page in documents().iter().filter(|page| *page != "README.md") {
        assert!(
            readme.contains(&format!("]({page})")),
            "README.md has no link to {page}"
        );
    }
}

/// Operators predict power-offs from that page, so a test must stand behind each of its cases.
#[test]
fn every_case_of_the_failover_overview_links_to_a_scenario() {
    let page = read("docs/guide/what-happens.md");
    let tables = page.split("\n\n").filter(|block| block.starts_with('|'));
    // A table's first two lines are its header.
    let cases: Vec<&str> = tables.flat_map(|table| table.lines().skip(2)).collect();
    assert!(cases.len() > 20, "found only {} cases", cases.len());
    for case in cases {
        assert!(case.contains("/tests/fixtures/scenarios/"), "{case}");
    }
}

#[test]
fn pages_cited_outside_the_manual_exist() {
    let mut files = ["src", "packaging", "scripts", "benches"]
        .map(files_below)
        .concat();
    files.extend(["ceilometer_ha.conf", "pipeline_ha.yaml", "docs/alerts.yml"].map(str::to_owned));
    let (mut cited, mut broken) = (0, Vec::new());
    for file in files {
        let bytes = fs::read(root().join(&file)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        for word in text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c)) {
            let Some(start) = word.find("docs/").filter(|_| word.contains(".md")) else {
                continue;
            };
            let target = word[start..].trim_end_matches('.');
            let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = fs::read_to_string(root().join(page));
            cited += 1;
            if !page.is_ok_and(|page| anchor.is_empty() || anchors(&page).contains(anchor)) {
                broken.push(format!("{file}: {target}"));
            }
        }
    }
    assert!(cited > 10, "found only {cited} citations");
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn repository_paths_in_the_manual_exist() {
    let folders = [
        "src/",
        "tests/",
        "docs/",
        "scripts/",
        "packaging/",
        ".config/",
        ".ci/",
    ];
    let mut missing = Vec::new();
    for document in documents() {
        let text = prose(&read(&document));
        for path in code_spans(&text).flat_map(str::split_whitespace) {
            if folders.iter().any(|folder| path.starts_with(folder)) && !root().join(path).exists()
            {
                missing.push(format!("{document}: {path}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
