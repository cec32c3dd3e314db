//! Checks the Debian packages: lintian, size, linked libraries, manual pages and shell completions.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::host::built;
use crate::support::run;

const PROGRAMS: [&str; 3] = [
    "ceilometer-polling-ha",
    "ceilometer-collector-ha",
    "compute-ha",
];

/// Maximum installed size of the agent package, including documentation.
const AGENT_BYTES_MAX: u64 = 12_000_000;

fn package(name: &str) -> PathBuf {
    let files = fs::read_dir(built("target/packages")).unwrap();
    let start = format!("{name}_");
    files
        .map(|file| file.unwrap().path())
        .find(|path| {
            let file = path.file_name().unwrap().to_string_lossy().into_owned();
            file.starts_with(&start) && file.ends_with(".deb")
        })
        .unwrap_or_else(|| panic!("{name} has no package"))
}

/// Extracts a package into a temporary directory.
fn unpacked(name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    run(Command::new("dpkg-deb")
        .arg("--extract")
        .arg(package(name))
        .arg(directory.path()));
    directory
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_below(&path));
        } else {
            found.push(path);
        }
    }
    found
}

/// Returns the names of a package's dependencies, in order.
fn depends(name: &str) -> Vec<String> {
    let text = run(Command::new("dpkg-deb")
        .arg("--field")
        .arg(package(name))
        .arg("Depends"));
    let alternatives = text.trim().split(", ");
    alternatives
        .filter_map(|one| one.split_whitespace().next().map(str::to_owned))
        .collect()
}

#[test]
fn lintian_reports_no_warnings() {
    let changes = files_below(&built("target/packages"))
        .into_iter()
        .find(|path| {
            path.extension()
                .is_some_and(|extension| extension == "changes")
        })
        .expect("the list of what was built");
    let mut lintian = Command::new("lintian");
    lintian.args(["--allow-root", "--fail-on=error,warning"]);
    // This tag applies only to packages that are uploaded to Debian.
    lintian.args(["--suppress-tags", "initial-upload-closes-no-bugs"]);
    let report = run(lintian.arg(changes));
    assert_eq!(report, "");
}

#[test]
fn ansible_lint_reports_no_warnings() {
    let playbook = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/ansible");
    run(Command::new("ansible-lint")
        .args(["--offline", "--strict"])
        .current_dir(playbook));
}

#[test]
fn programs_link_only_system_libraries_except_that_the_agent_links_libvirt() {
    for program in PROGRAMS {
        let files = unpacked(program);
        let binary = files.path().join("usr/bin").join(program);
        let header = run(Command::new("readelf").arg("--dynamic").arg(&binary));
        let linked: Vec<&str> = header
            .lines()
            .filter(|line| line.contains("(NEEDED)"))
            .filter_map(|line| line.split(['[', ']']).nth(1))
            .collect();
        assert!(linked.contains(&"libc.so.6"), "{program}: {linked:?}");
        let others = linked.iter().filter(|library| {
            let toolchain = ["libc.so", "libm.so", "libgcc_s.so", "ld-linux"];
            !toolchain.iter().any(|start| library.starts_with(start))
        });
        let expected: &[&str] = match program {
            "ceilometer-polling-ha" => &["libvirt.so.0"],
            _ => &[],
        };
        assert_eq!(others.copied().collect::<Vec<_>>(), expected, "{program}");
    }
}

#[test]
fn agent_package_is_small_and_has_minimal_dependencies() {
    let files = unpacked("ceilometer-polling-ha");
    let sizes = files_below(files.path())
        .into_iter()
        .map(|path| path.metadata().unwrap().len());
    let size: u64 = sizes.sum();
    println!("{size} bytes installed");
    assert!(size < AGENT_BYTES_MAX, "{size} bytes");
    let already_installed = ["ceilometer-ha-common", "libc6", "libgcc-s1", "libvirt0"];
    assert_eq!(depends("ceilometer-polling-ha"), already_installed);
    assert_eq!(depends("ceilometer-ha-common"), ["systemd"]);
}

#[test]
fn binaries_contain_no_build_machine_paths() {
    let home = std::env::var("HOME").unwrap();
    for program in PROGRAMS {
        let files = unpacked(program);
        let bytes = fs::read(files.path().join("usr/bin").join(program)).unwrap();
        for path in [env!("CARGO_MANIFEST_DIR"), &home] {
            let is_embedded = bytes
                .windows(path.len())
                .any(|part| part == path.as_bytes());
            assert!(!is_embedded, "{program} contains {path}");
        }
    }
}

#[test]
fn sbom_lists_only_linked_crates() {
    for (program, present, missing) in [
        ("ceilometer-polling-ha", ["virt", "surge-ping"], "sqlx"),
        ("ceilometer-collector-ha", ["sqlx", "lapin"], "virt"),
        ("compute-ha", ["sqlx", "clap"], "virt"),
    ] {
        let files = unpacked(program);
        let bill = files
            .path()
            .join("usr/share/doc")
            .join(program)
            .join("sbom.cdx.json.gz");
        let text = run(Command::new("gzip").arg("-dc").arg(bill));
        let bill: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(bill["bomFormat"], "CycloneDX");
        let components = bill["components"].as_array().unwrap();
        let has = |name: &str| components.iter().any(|one| one["name"] == name);
        assert!(present.into_iter().all(has) && !has(missing), "{program}");
        assert!(
            components
                .iter()
                .all(|one| one["licenses"][0]["expression"].is_string()),
            "{program}"
        );
    }
}

#[test]
fn man_pages_render_and_shell_completions_load() {
    for program in PROGRAMS {
        let files = unpacked(program);
        let at = |path: &str| files.path().join(path);
        let manuals = files_below(&at("usr/share/man"));
        for manual in &manuals {
            let text = run(Command::new("man")
                .args(["--warnings", "--local-file"])
                .arg(manual));
            assert!(text.contains("DESCRIPTION"), "{}", manual.display());
        }
        let page = at(&format!("usr/share/man/man8/{program}.8.gz"));
        assert!(manuals.contains(&page), "{manuals:?}");
        let bash = at(&format!(
            "usr/share/bash-completion/completions/{program}.bash"
        ));
        let line = format!("source {} && complete -p {program}", bash.display());
        run(Command::new("bash").args(["-euc", &line]));
        let zsh = at(&format!("usr/share/zsh/vendor-completions/_{program}"));
        let line = format!(
            "autoload -U compinit && compinit -D && source {}",
            zsh.display()
        );
        run(Command::new("zsh").args(["-ec", &line]));
        let fish = at(&format!(
            "usr/share/fish/vendor_completions.d/{program}.fish"
        ));
        let line = format!(
            "source {}; complete --do-complete '{program} --'",
            fish.display()
        );
        let offered = run(Command::new("fish").args(["--no-config", "-c", &line]));
        assert!(offered.contains("--version"), "{offered}");
    }
}
