//! Tests that a typo in any option or section of `ceilometer_ha.conf` is reported with its line and the correct name. A
//! sample of the typos also runs through a real program.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_config::lookup;
use ha_config::options::OPTIONS;
use ha_config::{ConfigText, Problem, Scope, foreign, load};

const FILE: &str = "/etc/ha/ha.conf";

/// Generates single-keystroke typos: an omitted, transposed, replaced, inserted or wrong-case letter, or a hyphen for
/// an underscore.
fn typos(word: &str) -> BTreeSet<String> {
    let letters: Vec<char> = word.chars().collect();
    let join = |letters: Vec<char>| letters.into_iter().collect::<String>();
    let mut typos = BTreeSet::new();
    for at in 0..letters.len() {
        let with = |c: char| {
            let mut other = letters.clone();
            other[at] = c;
            join(other)
        };
        let mut shorter = letters.clone();
        shorter.remove(at);
        typos.insert(join(shorter));
        typos.insert(with(neighbour(letters[at])));
        typos.insert(with(if letters[at].is_ascii_uppercase() {
            letters[at].to_ascii_lowercase()
        } else {
            letters[at].to_ascii_uppercase()
        }));
        if letters[at] == '_' {
            typos.insert(with('-'));
        }
        for extra in [letters[at], 'x'] {
            let mut longer = letters.clone();
            longer.insert(at, extra);
            typos.insert(join(longer));
        }
        if at > 0 {
            let mut swapped = letters.clone();
            swapped.swap(at - 1, at);
            typos.insert(join(swapped));
        }
    }
    typos.insert(format!("{word}s"));
    typos.insert(word.to_uppercase());
    typos.insert(word.replace('_', "-"));
    typos.remove(word);
    typos.retain(|typo| !typo.is_empty());
    typos
}

/// Returns the next key on a QWERTY keyboard.
fn neighbour(letter: char) -> char {
    let row = "qwertyuiopasdfghjklzxcvbnm";
    let at = row.find(letter.to_ascii_lowercase());
    at.and_then(|at| row.chars().nth((at + 1) % row.len()))
        .unwrap_or('o')
}

/// Returns the section and name of every option, including deprecated names.
fn names() -> Vec<(&'static str, &'static str)> {
    OPTIONS
        .iter()
        .flat_map(|spec| {
            let own = std::iter::once((spec.group, spec.name));
            own.chain(spec.deprecated.iter().copied())
        })
        .collect()
}

fn is_known(group: &str, name: &str) -> bool {
    lookup::find_by_any_name(group, name).is_some() || foreign::is_option(group, name)
}

fn sections() -> BTreeSet<&'static str> {
    OPTIONS.iter().map(|spec| spec.group).collect()
}

fn is_known_section(name: &str) -> bool {
    foreign::is_section(name)
        || names()
            .iter()
            .any(|(group, _)| lookup::same_group(group, name))
}

fn problems(text: &str, environment: &[(String, String)]) -> Vec<Problem> {
    let file = ConfigText {
        path: PathBuf::from(FILE),
        text: text.to_owned(),
    };
    match load(Scope::Everything, &[file], environment, "n", false) {
        Ok(loaded) => loaded.warnings,
        Err(problems) => problems.iter().cloned().collect(),
    }
}

/// Whether a problem's message contains `word` as a whole word.
fn names_word(problem: &Problem, word: &str) -> bool {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    problem.message.split(is_separator).any(|part| part == word)
}

/// Asserts that a problem on this line of the file mentions `word`.
fn assert_found(problems: &[Problem], line: usize, word: &str, typed: &str) {
    let here: Vec<&Problem> = problems
        .iter()
        .filter(|problem| {
            problem.line == Some(line) && problem.file.as_deref() == Some(Path::new(FILE))
        })
        .collect();
    assert!(
        here.iter().any(|problem| names_word(problem, word)),
        "{typed:?} for {word:?}: {here:?}"
    );
}

/// Whether the typo is itself an option of another section. `host_key_file` is such a typo of `host_keys_file`, so the
/// message suggests the other section and not a corrected name.
fn is_of_another_section(typo: &str) -> bool {
    typo == "host_key_file"
}

#[test]
fn removed_return_options_are_reported_with_what_applies_instead() {
    let text = "[decider]\nauto_recover_after = 0\nreturn_stranded_after = 60\n";
    let problems = problems(text, &[]);
    assert_found(&problems, 2, "return_fenced_after", "auto_recover_after");
    assert_found(&problems, 3, "maintenance", "return_stranded_after");
}

#[test]
fn option_name_typo_gets_the_correct_suggestion() {
    let mut tried = 0;
    let mut undetectable = Vec::new();
    for (group, name) in names() {
        let mut text = format!("[{group}]\n");
        let (known, unknown): (Vec<String>, Vec<String>) = typos(name)
            .into_iter()
            .partition(|typo| is_known(group, typo) || is_of_another_section(typo));
        undetectable.extend(known);
        for typo in &unknown {
            text.push_str(&format!("{typo} = 1\n"));
        }
        let problems = problems(&text, &[]);
        for (index, typo) in unknown.iter().enumerate() {
            assert_found(&problems, index + 2, name, typo);
            tried += 1;
        }
    }
    assert!(tried > 5000, "{tried}");
    // Typos that are themselves valid names cannot be detected.
    undetectable.sort();
    undetectable.dedup();
    assert_eq!(
        undetectable,
        [
            "host_key_file",
            "logdir",
            "logfile",
            "rabbit_host",
            "rabbit_hosts",
            "username"
        ]
    );
}

#[test]
fn variable_name_typo_gets_the_correct_suggestion() {
    for spec in OPTIONS {
        let typos: Vec<String> = typos(spec.name)
            .into_iter()
            .map(|typo| typo.to_lowercase().replace('-', "_"))
            .filter(|typo| !is_known(spec.group, typo) && *typo != spec.name)
            .filter(|typo| !is_of_another_section(typo))
            .collect();
        let variables: Vec<(String, String)> = typos
            .iter()
            .map(|typo| {
                let name = format!("OS_{}__{typo}", spec.group).to_uppercase();
                (name, "1".to_owned())
            })
            .collect();
        let problems = problems("", &variables);
        for (variable, _) in &variables {
            let found = problems.iter().any(|problem| {
                problem.option.as_deref() == Some(variable) && names_word(problem, spec.name)
            });
            assert!(found, "{variable}: {problems:?}");
        }
    }
}

#[test]
fn section_name_typo_gets_the_correct_suggestion() {
    let mut tried = 0;
    for section in sections() {
        let typos: Vec<String> = typos(section)
            .into_iter()
            .filter(|typo| !is_known_section(typo))
            .collect();
        let text: String = typos.iter().map(|typo| format!("[{typo}]\n")).collect();
        let problems = problems(&text, &[]);
        for (index, typo) in typos.iter().enumerate() {
            assert_found(&problems, index + 1, section, typo);
            tried += 1;
        }
    }
    assert!(tried > 400, "{tried}");
}

#[test]
fn malformed_header_gets_the_correct_suggestion() {
    for section in sections() {
        let broken = [
            format!("[{section}"),
            format!("{section}]"),
            format!("({section}]"),
            format!("[{section})"),
            format!("[{section}}}"),
            format!("[[{section}]"),
            format!("[{section}]]"),
            format!("[{section}] # why"),
            format!("[ {section} ]"),
            format!("[{section}];"),
        ];
        let text = broken.join("\n");
        let problems = problems(&text, &[]);
        for (index, header) in broken.iter().enumerate() {
            assert_found(&problems, index + 1, section, header);
        }
    }
}

#[test]
fn options_after_a_malformed_header_are_not_added_to_the_previous_section() {
    for header in ["[database", "database]"] {
        let text = format!("[publisher]\n{header}\ntelemetry_secret = 1\n");
        let file = ConfigText {
            path: PathBuf::from(FILE),
            text,
        };
        let problems = load(Scope::Everything, &[file], &[], "n", false).unwrap_err();
        assert_eq!(problems.iter().count(), 1, "{header}: {problems}");
    }
}

#[test]
fn misplaced_option_is_reported_with_its_correct_section() {
    for group in sections() {
        let misplaced: Vec<_> = OPTIONS
            .iter()
            .filter(|spec| !is_known(group, spec.name))
            .collect();
        let mut text = format!("[{group}]\n");
        for spec in &misplaced {
            text.push_str(&format!("{} = 1\n", spec.name));
        }
        let problems = problems(&text, &[]);
        for (index, spec) in misplaced.iter().enumerate() {
            let found = problems.iter().any(|problem| {
                problem.line == Some(index + 2) && problem.message.contains(&spec.title())
            });
            assert!(found, "{} in [{group}]: {problems:?}", spec.title());
        }
    }
}

#[test]
fn line_without_a_separator_gets_the_correct_suggestion() {
    for (group, name) in names() {
        let text = format!("[{group}]\n{name} 1\n");
        assert_found(&problems(&text, &[]), 2, name, name);
    }
}

#[test]
fn check_config_reports_typos_with_file_line_and_suggestion() {
    let directory = tempfile::tempdir().unwrap();
    let pipeline = directory.path().join("pipeline_ha.yaml");
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("pipeline_ha.yaml");
    std::fs::copy(sample, pipeline).unwrap();
    let file = directory.path().join("ha.conf");
    let mut text = String::new();
    let mut expected = Vec::new();
    for (number, spec) in OPTIONS.iter().enumerate() {
        let typos: Vec<String> = typos(spec.name)
            .into_iter()
            .filter(|typo| !is_known(spec.group, typo))
            .collect();
        text.push_str(&format!("[{}]\n", spec.group));
        text.push_str(&format!("{} = 1\n", typos[number % typos.len()]));
        expected.push((2 * number + 2, spec.name));
    }
    std::fs::write(&file, text).unwrap();
    for (strict, code) in [(false, 0), (true, 2)] {
        let output = Command::new(env!("CARGO_BIN_EXE_ceilometer-polling-ha"))
            .args(["--check-config", "--config-file"])
            .arg(&file)
            .args(strict.then_some("--strict"))
            .env_clear()
            .output()
            .unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        for (line, name) in &expected {
            let place = format!("{}:{line}: ", file.display());
            let found = stderr.lines().any(|message| {
                let words = message.split(|c: char| !c.is_alphanumeric() && c != '_');
                message.contains(&place) && words.into_iter().any(|word| word == *name)
            });
            assert!(found, "{place}{name}: {stderr}");
        }
    }
}
