//! Checks the project rules that the compiler cannot: import order and cycles, purity, where `unsafe` is allowed, and
//! that the tests named for each invariant exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The top-level modules that belong to one daemon. They never import each other.
const DAEMONS: [&str; 3] = ["agent", "collector", "failover"];

/// The line of a module header that declares the module pure.
const PURE_MARKER: &str = "\n//! Pure: no I/O and no clock.";

/// The crate whose files are all pure, with or without the marker.
const PURE_MODULE: &str = "decider-core";

/// Identifiers that a pure file must not use. Socket types are listed individually, because `std::net` also contains
/// the address types, which are allowed.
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
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Removes comments and `#[cfg(test)]` items from formatted source code.
fn without_tests(text: &str) -> String {
    let mut code = Vec::new();
    let mut lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    while let Some(line) = lines.next() {
        let Some(indent) = line.strip_suffix("#[cfg(test)]") else {
            code.push(line);
            continue;
        };
        // The item ends at the next line that has the same indentation and does not open a block.
        lines.find(|line| {
            let rest = line.strip_prefix(indent).unwrap_or_default();
            !rest.starts_with(' ') && rest.ends_with([';', '}', ','])
        });
    }
    code.join("\n")
}

fn code_of(path: &Path) -> String {
    without_tests(&fs::read_to_string(path).unwrap())
}

/// The source files with their paths below `src`, except files that hold only tests.
fn modules() -> Vec<(Vec<String>, PathBuf)> {
    let src = root().join("src");
    let module = |file: PathBuf| {
        let name = file.strip_prefix(&src).unwrap().to_str().unwrap();
        let name = name
            .trim_end_matches(".rs")
            .trim_end_matches("/mod")
            .trim_end_matches("/lib");
        let is_test = name.ends_with("tests")
            || name.contains("safety_checks")
            || name.starts_with("decider-sim");
        let is_module = name != "lib" && !name.starts_with("bin/") && !is_test;
        let path = name.split('/').map(str::to_owned).collect();
        is_module.then_some((path, file))
    };
    let files = files_below(&src, "rs").into_iter();
    files.filter_map(module).collect()
}

/// Returns the paths in a module's code that start with `crate` or `super`. The paths are made absolute, and `use`
/// groups are expanded.
fn imports(module: &[String], code: &str) -> Vec<Vec<String>> {
    let starts = code
        .match_indices("crate::")
        .chain(code.match_indices("super::"));
    // The files of a crate below `src` have that crate's folder as their root.
    let is_in_crate = root()
        .join("src")
        .join(&module[0])
        .join("Cargo.toml")
        .exists();
    let mut paths = Vec::new();
    for (start, _) in starts.filter(|(start, _)| !code[..*start].ends_with("::")) {
        let (mut path, mut groups, mut name) = (module.to_vec(), Vec::new(), String::new());
        let mut previous = ' ';
        for letter in code[start..].chars().chain([';']) {
            if letter.is_alphanumeric() || letter == '_' {
                name.push(letter);
                previous = letter;
                continue;
            }
            match std::mem::take(&mut name).as_str() {
                "crate" => path.truncate(usize::from(is_in_crate)),
                "super" => drop(path.pop()),
                "" | "self" => {}
                name => path.push(name.to_owned()),
            }
            match (letter, groups.last()) {
                (':', _) | (' ' | '\n', Some(_)) => {}
                ('{', _) if previous == ':' => groups.push(path.len()),
                (',' | '}', Some(&length)) => {
                    paths.push(path.clone());
                    path.truncate(length);
                    groups.truncate(groups.len() - usize::from(letter == '}'));
                }
                _ => break,
            }
            previous = letter;
        }
        paths.push(path);
    }
    paths
}

/// Maps each module to the sibling modules that it or its submodules import. Each sibling is paired with a file that
/// contains the import.
fn sibling_imports() -> BTreeMap<String, BTreeMap<String, PathBuf>> {
    let modules = modules();
    let known = BTreeSet::from_iter(modules.iter().map(|(module, _)| module.join("::")));
    let mut graph: BTreeMap<String, BTreeMap<String, PathBuf>> = BTreeMap::new();
    for (module, file) in &modules {
        for path in imports(module, &code_of(file)) {
            let Some(depth) = module.iter().zip(&path).position(|(a, b)| a != b) else {
                continue;
            };
            let (from, to) = (module[..=depth].join("::"), path[..=depth].join("::"));
            // At the top level, a name that is not a known module is a re-export from `compat`, so it counts too.
            if depth == 0 || known.contains(&to) {
                graph.entry(from).or_default().insert(to, file.clone());
            }
        }
    }
    graph
}

/// The top-level modules, in the order of `lib.rs`.
fn top_level_modules() -> Vec<String> {
    let lib = code_of(&root().join("src/lib.rs"));
    let declared = lib.lines().filter_map(|line| {
        let name = line.trim_start_matches("pub ").strip_prefix("mod ")?;
        Some(name.strip_suffix(';')?.to_owned())
    });
    declared.collect()
}

#[test]
fn code_after_a_test_item_is_still_checked() {
    let text =
        "#[cfg(test)]\nuse a;\nuse b;\n#[cfg(test)]\nmod tests {\n    use c;\n}\n// d\nuse e;";
    assert_eq!(without_tests(text), "use b;\nuse e;");
}

#[test]
fn imports_are_found_in_groups_and_expressions() {
    let module = ["a", "b"].map(str::to_owned);
    let code = "use super::{c::{D, E}, f};\nlet x = crate::g::H { i };\nsuper::super::j::k()";
    let found = BTreeSet::from_iter(imports(&module, code).iter().map(|path| path.join("::")));
    for path in ["a::c::D", "a::c::E", "a::f", "g::H", "j::k"] {
        assert!(found.contains(path), "{path} is not in {found:?}");
    }
}

#[test]
fn module_table_in_architecture_md_matches_the_source_tree() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `"));
    let mut mapped = Vec::new();
    for (module, description) in rows.map(|row| row.split_once('`').unwrap()) {
        mapped.push(module);
        for part in description.split('`').skip(1).step_by(2) {
            let path = root().join("src").join(module).join(part);
            let exists = path.is_dir() || path.with_extension("rs").exists();
            assert!(exists, "{module} has no submodule {part}");
        }
    }
    assert_eq!(mapped, top_level_modules());
}

#[test]
fn top_level_modules_import_only_modules_declared_before_them() {
    let (order, graph) = (top_level_modules(), sibling_imports());
    assert!(
        graph["standalone"].contains_key("agent"),
        "no imports found"
    );
    for (position, module) in order.iter().enumerate() {
        for (other, file) in graph.get(module).into_iter().flatten() {
            let are_daemons = [module, other]
                .iter()
                .all(|it| DAEMONS.contains(&it.as_str()));
            let is_allowed = order[..position].contains(other) && !are_daemons;
            assert!(is_allowed, "{} imports {other}", file.display());
        }
    }
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    let mut graph = sibling_imports();
    // Repeatedly remove modules that cannot be part of a cycle: those that import no remaining module, and those that
    // no remaining module imports.
    loop {
        let remaining = BTreeSet::from_iter(graph.keys().cloned());
        let imported = BTreeSet::from_iter(graph.values().flat_map(|it| it.keys().cloned()));
        graph.retain(|module, imports| {
            imports.retain(|other, _| remaining.contains(other));
            imported.contains(module) && !imports.is_empty()
        });
        if graph.len() == remaining.len() {
            break;
        }
    }
    assert!(graph.is_empty(), "import cycles: {graph:#?}");
}

#[test]
fn files_marked_pure_use_no_io_or_clock() {
    let mut pure = 0;
    for (module, file) in modules() {
        let text = fs::read_to_string(&file).unwrap();
        assert!(
            !text.contains("//! Pure."),
            "{}: the purity marker is {PURE_MARKER:?}",
            file.display()
        );
        if !text.contains(PURE_MARKER) && !module.join("::").starts_with(PURE_MODULE) {
            continue;
        }
        pure += 1;
        let code = code_of(&file);
        for word in IMPURE {
            assert!(
                !code.contains(word),
                "{} is marked pure but uses {word}",
                file.display()
            );
        }
    }
    assert!(
        pure > 30,
        "only {pure} files are marked pure: has the marker changed?"
    );
}

#[test]
fn unsafe_code_is_confined_to_the_listed_files() {
    let places = [
        "src/agent/pollsters/libvirt/sys",
        "src/agent/realtime/sys.rs",
        "src/collector/socket_activation.rs",
    ];
    for file in files_below(&root().join("src"), "rs") {
        let is_allowed = places
            .iter()
            .any(|place| file.starts_with(root().join(place)));
        assert!(
            is_allowed || !code_of(&file).contains("unsafe"),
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

#[test]
fn the_deciders_core_depends_on_no_runtime_database_or_http_crate() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--edges", "normal", "--prefix", "none"]);
    let output = cargo
        .args(["--package", "ceilometer-ha-decider-core"])
        .current_dir(root())
        .output()
        .unwrap();
    let tree = String::from_utf8_lossy(&output.stdout);
    let crates = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    assert!(crates.contains("ceilometer-ha-model"), "{output:?}");
    for name in [
        "tokio",
        "futures-core",
        "mio",
        "sqlx",
        "http",
        "hyper",
        "reqwest",
    ] {
        assert!(!crates.contains(name), "the core depends on {name}");
    }
}
