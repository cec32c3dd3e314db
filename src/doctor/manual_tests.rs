//! Generates the tables of docs/reference/codes.md from the catalogues. `BLESS=1` rewrites them.

use std::collections::BTreeSet;
use std::fs;

use ha_decider_core::coverage::Reason;
use ha_status::ProblemCode;
use ha_status::i18n::{Language, code_name};

use super::code::{Code, Severity};

const PAGE: &str = "../../docs/reference/codes.md";

const FINDINGS: [(&str, &[(Code, &str)]); 4] = [
    ("failover", Code::FAILOVER),
    ("controller", Code::CONTROLLER),
    ("node", Code::NODE),
    ("shared", Code::SHARED),
];

fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = format!(
        "| {} |\n|{}\n",
        header.join(" | "),
        "-|".repeat(header.len())
    );
    let body: String = rows
        .map(|row| format!("| {} |\n", row.join(" | ")))
        .collect();
    head + &body
}

fn findings(codes: &[(Code, &str)]) -> String {
    let rows = codes.iter().map(|(code, meaning)| {
        let result = match code.severity {
            Severity::Pass => "pass",
            Severity::Warn | Severity::Unchecked => "warn",
            Severity::Fail => "fail",
            Severity::Blocks | Severity::Unconfirmed => "fail †",
        };
        vec![
            format!("`{}`", code.name),
            format!("`{}`", code.check),
            result.into(),
            meaning.trim().into(),
            code.remedy.into(),
        ]
    });
    table(&["Code", "Check", "Result", "Meaning", "Remedy"], rows)
}

fn problems() -> String {
    let rows = ProblemCode::ALL.iter().map(|(code, meaning)| {
        vec![
            format!("`{}`", code_name(code)),
            format!("`{}`", code_name(code.kind())),
            meaning.trim().into(),
            code.remedy(Language::English),
        ]
    });
    table(&["Code", "Kind", "Meaning", "Remedy"], rows)
}

fn reasons() -> String {
    let rows = Reason::ALL.iter().map(|reason| {
        vec![
            format!("`{reason}`"),
            format!("`{}`", reason.effect()),
            reason.remedy().into(),
        ]
    });
    table(&["Code", "Effect", "Remedy"], rows)
}

#[test]
fn the_manual_lists_every_code_as_the_catalogues_define_it() {
    let before = fs::read_to_string(PAGE).unwrap();
    let mut after = before.clone();
    let parts = FINDINGS
        .map(|(name, codes)| (name, findings(codes)))
        .into_iter();
    for (name, text) in parts.chain([("problems", problems()), ("coverage", reasons())]) {
        let mark = format!("<!-- from the code: {name} -->\n");
        let (head, rest) = after.split_once(&mark).expect(name);
        let (_, tail) = rest.split_once("<!-- end -->").expect(name);
        after = format!("{head}{mark}{text}<!-- end -->{tail}");
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(PAGE, after).unwrap();
        return;
    }
    assert!(
        before == after,
        "{PAGE} is stale: run this test with BLESS=1"
    );
}

/// `doctor` prints the codes of all catalogues in one field.
#[test]
fn no_two_catalogues_share_a_code_and_only_passes_lack_a_remedy() {
    let mut names: BTreeSet<String> = Reason::ALL.iter().map(Reason::to_string).collect();
    for (code, _) in ProblemCode::ALL {
        assert!(
            names.insert(code_name(code)),
            "{code:?} is in two catalogues"
        );
    }
    for (code, _) in FINDINGS.iter().flat_map(|(_, codes)| *codes) {
        assert!(
            names.insert(code.name.to_owned()),
            "{} is in two catalogues",
            code.name
        );
        assert_eq!(
            code.remedy.is_empty(),
            code.severity == Severity::Pass,
            "{}",
            code.name
        );
    }
}
