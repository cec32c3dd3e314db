//! Checks the project rules that the compiler cannot: import tiers, purity, where `unsafe` is
//! allowed, and that the tests named for each invariant exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The tier of each module of the library, as ARCHITECTURE.md draws them.
const TIERS: &[(&str, u8)] = &[
    ("model", 0),
    ("clock", 1),
    ("log", 1),
    ("metrics", 1),
    ("config", 1),
    ("wire", 1),
    ("pipeline", 1),
    ("query", 1),
    ("status", 1),
    ("decider", 1),
    ("broker", 2),
    ("fence", 2),
    ("openstack", 2),
    ("notify", 3),
    ("pollsters", 3),
    ("publisher", 3),
    ("receiver", 3),
    ("storage", 3),
    ("web", 4),
    ("program", 5),
    ("agent", 6),
    ("collector", 6),
    ("decide", 6),
    ("commands", 7),
    ("dashboard", 7),
    ("doctor", 7),
    ("demo", 8),
    ("standalone", 8),
];

/// The line of a module header that declares the module pure.
const PURE_MARKER: &str = "\n//! Pure: no I/O and no clock.";

/// What a file that calls itself pure may not touch. `std::net` has addresses as well as sockets,
/// so sockets are named one by one.
const IMPURE: &[&str] = &[
    "std::fs",
    "io::stdin",
    "io::stdout",
    "io::stderr",
    "std::process",
    "std::env::",
    "std::thread",
    "tokio::",
    "nix::sys",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "ToSocketAddrs",
    "clock::",
    "sqlx::",
    "async fn",
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn files_below(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_below(&path, extension));
        } else if path.extension().is_some_and(|is| is == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// The file without its tests and without its comments, which may mention anything.
fn code_of(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    let lines = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The library's modules with their files.
fn modules() -> Vec<(&'static str, u8, PathBuf)> {
    let src = root().join("src");
    let mut all = Vec::new();
    for (module, tier) in TIERS {
        let folder = src.join(module);
        let files = if folder.is_dir() {
            files_below(&folder, "rs")
        } else {
            vec![src.join(format!("{module}.rs"))]
        };
        all.extend(files.into_iter().map(|file| (*module, *tier, file)));
    }
    all
}

#[test]
fn every_module_has_a_tier() {
    let lib = code_of(&root().join("src/lib.rs"));
    let declared: BTreeSet<&str> = lib
        .lines()
        .filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'))
        .collect();
    let known: BTreeSet<&str> = TIERS.iter().map(|(module, _)| *module).collect();
    assert_eq!(declared, known);
}

#[test]
fn imports_go_only_down_the_tiers() {
    for (module, tier, file) in modules() {
        let code = code_of(&file);
        for (other, its_tier) in TIERS {
            // Modules of tier 1 are pure and may know each other; those of tier 3 meet above them.
            let is_allowed = *other == module || its_tier < &tier || (tier == 1 && *its_tier == 1);
            let is_used = code.contains(&format!("crate::{other}::"))
                || code.contains(&format!("crate::{other};"));
            assert!(
                is_allowed || !is_used,
                "{} (tier {tier}) uses {other} (tier {its_tier})",
                file.display()
            );
        }
    }
}

/// The files of the same folder that a file imports from.
fn imports(file: &Path, files: &BTreeSet<String>) -> BTreeSet<String> {
    let code = code_of(file);
    let uses = code.split("use super::").skip(1);
    let uses = uses.filter_map(|text| text.split(';').next());
    let mut names = BTreeSet::new();
    for used in uses {
        // `a::{b, c}` is of a alone, `{a::{b, c}, d::e}` is of a and d.
        let (mut depth, mut name) = (i32::from(!used.starts_with('{')), String::new());
        for letter in used.chars().chain([',']) {
            match letter {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth <= 1 => {
                    let first = name.trim().split("::").next();
                    names.extend(first.map(str::to_owned));
                    name.clear();
                }
                letter => name.push(letter),
            }
        }
    }
    names.intersection(files).cloned().collect()
}

#[test]
fn files_of_a_folder_import_each_other_in_no_circle() {
    let folders: BTreeSet<PathBuf> = modules()
        .into_iter()
        .filter_map(|(_, _, file)| Some(file.parent()?.to_owned()))
        .collect();
    let mut circles = Vec::new();
    for folder in folders {
        let files = fs::read_dir(&folder).unwrap();
        let names = files.map(|file| file.unwrap().path().with_extension(""));
        let names = names.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned());
        let names: BTreeSet<String> = names.filter(|name| name != "mod").collect();
        let of = |name: &String| {
            let file = folder.join(name).with_extension("rs");
            let imports = if file.exists() {
                imports(&file, &names)
            } else {
                BTreeSet::new()
            };
            (name.clone(), imports)
        };
        let mut left: BTreeMap<String, BTreeSet<String>> = names.iter().map(of).collect();
        // Whoever imports none of those that are left, or is imported by none, is in no circle.
        loop {
            let imported: BTreeSet<String> = left.values().flatten().cloned().collect();
            let there: BTreeSet<String> = left.keys().cloned().collect();
            left.retain(|name, imports| imported.contains(name) && !imports.is_disjoint(&there));
            if left.len() == there.len() {
                break;
            }
        }
        circles.extend(left.into_keys().map(|name| folder.join(name)));
    }
    let allowed = ["notifier", "target"].map(|name| root().join("src/config/pipeline").join(name));
    assert_eq!(circles, allowed);
}

#[test]
fn pure_files_are_pure() {
    let mut pure = 0;
    for (_, _, file) in modules() {
        let text = fs::read_to_string(&file).unwrap();
        assert!(
            !text.contains("//! Pure."),
            "{}: the purity marker is {PURE_MARKER:?}",
            file.display()
        );
        if !text.contains(PURE_MARKER) {
            continue;
        }
        pure += 1;
        let code = code_of(&file);
        for word in IMPURE {
            assert!(
                !code.contains(word),
                "{} calls itself pure and has {word}",
                file.display()
            );
        }
    }
    assert!(
        pure > 30,
        "only {pure} files call themselves pure: has the marker changed?"
    );
}

#[test]
fn only_calls_that_no_crate_makes_safe_are_unsafe() {
    let places = [
        "src/agent/pollsters/libvirt/sys",
        "src/agent/realtime/sys.rs",
        "src/collector/socket_activation.rs",
    ];
    for file in files_below(&root().join("src"), "rs") {
        let may_be = places
            .iter()
            .any(|place| file.starts_with(root().join(place)));
        assert!(
            may_be || !code_of(&file).contains("unsafe"),
            "{} has unsafe code",
            file.display()
        );
    }
}

#[test]
fn every_invariant_names_existing_tests() {
    let document = "docs/development/invariants.md";
    let text = fs::read_to_string(root().join(document)).unwrap();
    let mut names = Vec::new();
    for row in text.lines().filter(|line| line.starts_with("| ")).skip(1) {
        let tests = row.rsplit('|').nth(1).unwrap();
        assert!(tests.contains('`'), "no test for {row}");
        names.extend(tests.split('`').skip(1).step_by(2));
    }
    assert!(names.len() >= 45, "{document} names {} tests", names.len());
    let mut code = String::new();
    for folder in ["src", "tests"] {
        for file in files_below(&root().join(folder), "rs") {
            code += &fs::read_to_string(file).unwrap();
        }
    }
    for name in names {
        let name = name.rsplit("::").next().unwrap();
        assert!(
            code.contains(&format!("fn {name}(")) || code.contains(&format!("    {name}: ")),
            "{document} names the test {name}, which doesn't exist"
        );
    }
}
