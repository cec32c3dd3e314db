//! Checks the project rules that the compiler cannot: forbidden dependencies, purity, the layers of the decider's
//! core, where `unsafe` is allowed, ordinary Rust, and that the tests named for each invariant exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The line of a module header that declares the module pure.
const PURE_MARKER: &str = "\n//! Pure: no I/O and no clock.";

/// The crate whose files are all pure, with or without the marker.
const PURE_CRATE: &str = "src/decider-core";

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

#[test]
fn code_after_a_test_item_is_still_checked() {
    let text =
        "#[cfg(test)]\nuse a;\nuse b;\n#[cfg(test)]\nmod tests {\n    use c;\n}\n// d\nuse e;";
    assert_eq!(without_tests(text), "use b;\nuse e;");
}

#[test]
fn files_marked_pure_use_no_io_or_clock() {
    let mut pure = 0;
    for file in files_below(&root().join("src"), "rs") {
        let text = fs::read_to_string(&file).unwrap();
        assert!(
            !text.contains("//! Pure."),
            "{}: the purity marker is {PURE_MARKER:?}",
            file.display()
        );
        if !text.contains(PURE_MARKER) && !file.starts_with(root().join(PURE_CRATE)) {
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

/// The top-level modules of the decider's core in the order of its README, from the highest layer to the lowest.
fn core_layers() -> Vec<String> {
    let readme = fs::read_to_string(root().join(PURE_CRATE).join("README.md")).unwrap();
    let rows = readme.lines().filter_map(|line| line.strip_prefix("| "));
    rows.skip(1)
        .map(|row| row.split(' ').next().unwrap().to_owned())
        .collect()
}

/// Sees only paths that name a module. A re-export of `lib.rs` or a method call can still hide a dependency.
#[test]
fn no_layer_of_the_core_imports_a_higher_one() {
    let core = root().join(PURE_CRATE);
    let layers = core_layers();
    for file in files_below(&core, "rs") {
        let path = file.strip_prefix(&core).unwrap().with_extension("");
        let module = path.iter().next().unwrap().to_str().unwrap();
        if module == "lib" || module == "tests" {
            continue;
        }
        let Some(position) = layers.iter().position(|layer| layer == module) else {
            panic!("{module} is missing from the layers in {PURE_CRATE}/README.md");
        };
        let mut code = code_of(&file);
        if file.parent() == Some(core.as_path()) || file.ends_with("mod.rs") {
            code = code.replace("super::", "crate::");
        }
        for higher in &layers[..position] {
            let is_imported = code.contains(&format!("crate::{higher}::"))
                || code.contains(&format!("crate::{higher};"));
            assert!(!is_imported, "{} imports {higher}", file.display());
        }
    }
}

#[test]
fn unsafe_code_is_confined_to_the_listed_files() {
    let places = [
        "src/agent/pollsters/libvirt/sys",
        "src/agent/realtime/sys.rs",
    ];
    for file in files_below(&root().join("src"), "rs") {
        let is_allowed = places
            .iter()
            .any(|place| file.starts_with(root().join(place)));
        assert!(
            is_allowed
                || !code_of(&file)
                    .replace("forbid(unsafe_code)", "")
                    .contains("unsafe"),
            "{} has unsafe code",
            file.display()
        );
    }
}

/// Whether a formatted line has a closure argument with this name.
fn has_closure_argument(line: &str, name: &str) -> bool {
    let Some((before_last_bar, _)) = line.rsplit_once('|') else {
        return false;
    };
    // rustfmt puts spaces around the operators `|` and `||`, but not inside a closure's bars.
    before_last_bar
        .split('|')
        .skip(1)
        .filter(|between_bars| between_bars.trim() == *between_bars)
        .flat_map(|arguments| arguments.split([' ', ',', ':', '&', '(', ')']))
        .any(|word| word == name)
}

/// Returns how to rewrite a formatted line that has a dense pattern which no clippy lint finds.
fn style_advice(line: &str) -> Option<&'static str> {
    let line = line.trim();
    if line.starts_with("//") {
        return None;
    }
    let binds_tuple = line.starts_with("let (") && line.contains(") = (");
    let is_let_else = line.contains("Some(") || line.contains("Ok(");
    if binds_tuple && (line.ends_with(");") || (line.ends_with("= (") && !is_let_else)) {
        return Some("give each value its own `let`");
    }
    if line.contains(".filter(|_|") || line.contains(".take_if(|_|") {
        return Some("use `if` for a condition that ignores the value");
    }
    if has_closure_argument(line, "it") || has_closure_argument(line, "one") {
        return Some("name the closure's argument for what it is");
    }
    None
}

#[test]
fn dense_patterns_are_told_from_ordinary_code() {
    for dense in [
        "let (host, port) = (name, 22);",
        "let (host, port) = (",
        "    .filter(|_| is_due)",
        "room.take_if(|_| is_started);",
        "hosts.map(|it| it.name)",
        "hosts.any(|(_, one): &Pair| one.is_up)",
    ] {
        assert!(style_advice(dense).is_some(), "{dense}");
    }
    for ordinary in [
        "let (host, port) = split(address);",
        "let (Some(host), Some(port)) = (host, port) else {",
        "let (Some(host), Some(port)) = (",
        "hosts.map(|item| item.name)",
        "none || one || many",
        "// hosts.map(|it| it.name)",
    ] {
        assert_eq!(style_advice(ordinary), None, "{ordinary}");
    }
}

#[test]
fn source_code_has_no_dense_patterns() {
    let sources = root().join("src");
    let mut found = Vec::new();
    for file in files_below(&sources, "rs") {
        let path = file.strip_prefix(&sources).unwrap();
        // A crate's integration tests are exempt, like those of the top-level package.
        if path.iter().nth(1).is_some_and(|folder| folder == "tests") {
            continue;
        }
        let text = fs::read_to_string(&file).unwrap();
        for (number, line) in (1..).zip(text.lines()) {
            if let Some(advice) = style_advice(line) {
                found.push(format!("src/{}:{number}: {advice}", path.display()));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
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

/// The direct and indirect dependencies of one of our crates, with ours named by their folders.
fn dependencies(folder: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--edges", "normal", "--prefix", "none"])
        .current_dir(root().join("src").join(folder))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8_lossy(&output.stdout);
    let names = tree.lines().filter_map(|line| line.split(' ').next());
    names
        .map(|name| name.replace("ceilometer-ha-", ""))
        .collect()
}

#[test]
fn no_crate_has_a_forbidden_dependency() {
    for (folder, forbidden) in [
        (
            "decider-core",
            "tokio futures-core mio sqlx http hyper reqwest",
        ),
        (
            "agent",
            "db sqlx sqlx-core libsqlite3-sys openstack collector decider",
        ),
        ("collector", "agent decider virt-sys"),
        ("decider", "agent collector"),
        ("db", "status"),
        ("fence", "app"),
        // Only the agent's packages declare the licence of libvirt's bindings.
        ("operator", "virt-sys"),
    ] {
        let used = dependencies(folder);
        assert!(used.contains("model"), "{folder}: {used:?}");
        for name in forbidden.split(' ') {
            assert!(!used.contains(name), "{folder} depends on {name}");
        }
    }
}

/// `make test` would skip the unit tests of a crate that is not a default member.
#[test]
fn every_crate_is_a_default_member_and_in_architecture_md() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let architecture = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let manifests = files_below(&root().join("src"), "toml");
    assert!(!manifests.is_empty());
    for path in manifests {
        let folder = path.parent().unwrap().file_name().unwrap().display();
        assert!(
            manifest.contains(&format!("\n    \"src/{folder}\",")),
            "{folder} is not a default member"
        );
        assert!(
            architecture.contains(&format!("\n| `{folder}` |")),
            "ARCHITECTURE.md lacks {folder}"
        );
    }
}
