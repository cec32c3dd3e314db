//! Checks the packaging files without building packages. The tests in tests/hosts install the real ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_config::options::OPTIONS;
use roxmltree::{Document, ParsingOptions};

/// The stanzas that Upstart's init(5) documents for system jobs.
const STANZAS: &[&str] = &[
    "apparmor",
    "author",
    "cgroup",
    "chdir",
    "chroot",
    "console",
    "description",
    "emits",
    "env",
    "exec",
    "expect",
    "export",
    "instance",
    "kill",
    "limit",
    "manual",
    "nice",
    "normal",
    "oom",
    "post-start",
    "post-stop",
    "pre-start",
    "pre-stop",
    "reload",
    "respawn",
    "script",
    "setgid",
    "setuid",
    "start",
    "stop",
    "task",
    "umask",
    "usage",
    "version",
];

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Upstart is not available for testing, so check against the stanzas that its last release supports.
#[test]
fn upstart_jobs_use_only_documented_stanzas() {
    for program in ["ceilometer-polling-ha", "ceilometer-collector-ha"] {
        let text = read(&format!("packaging/upstart/{program}.conf"));
        let joined = text.replace("\\\n", " ");
        let mut is_script = false;
        for line in joined.lines().map(str::trim) {
            let word = line.split_whitespace().next().unwrap_or("#");
            if is_script {
                is_script = line != "end script";
                continue;
            }
            is_script = line.ends_with("script");
            assert!(
                word.starts_with('#') || STANZAS.contains(&word),
                "{program}: {line}"
            );
        }
        assert!(!is_script, "{program}: a script without an end");
        // The daemon runs in the foreground as the process that Upstart started.
        assert!(!joined.contains("\nexpect "), "{program}");
        let exec = joined
            .lines()
            .find(|line| line.starts_with("exec "))
            .unwrap();
        assert!(
            exec.contains(&format!("--exec /usr/bin/{program} -- ")),
            "{exec}"
        );
        assert!(joined.contains("\nstart on runlevel [2345]\nstop on runlevel [!2345]\n"));
    }
}

#[test]
fn systemd_units_have_no_hard_dependencies_and_always_restart() {
    for program in [
        "ceilometer-polling-ha",
        "ceilometer-collector-ha",
        "compute-ha-decider",
    ] {
        let text = read(&format!("packaging/systemd/{program}.service"));
        for line in text.lines() {
            let option = line.split('=').next().unwrap_or_default();
            let binds = [
                "Requires",
                "Requisite",
                "BindsTo",
                "PartOf",
                "Wants",
                "RequiresMountsFor",
            ];
            assert!(!binds.contains(&option), "{program}: {line}");
        }
        assert!(
            text.contains("\nRestart=always\n") && text.contains("\nStartLimitIntervalSec=0\n")
        );
    }
}

#[test]
fn decider_unit_has_its_own_user_and_the_same_sandbox_as_the_dashboard() {
    let decider = read("packaging/systemd/compute-ha-decider.service");
    let dashboard = read("packaging/systemd/compute-ha.service");
    assert!(decider.contains("\nUser=compute-ha-decider\n"));
    let sandbox = dashboard
        .lines()
        .skip_while(|line| *line != "CapabilityBoundingSet=");
    let relaxed = sandbox.filter(|line| !decider.lines().any(|other| other == *line));
    assert_eq!(
        Vec::from_iter(relaxed),
        [
            "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX",
            "MemoryDenyWriteExecute=yes"
        ]
    );
    // No other user may join the group that reads the credentials.
    for package in ["ceilometer-ha-common", "compute-ha-decider"] {
        let users = read(&format!("packaging/debian/{package}.sysusers"));
        let mut memberships = users.lines().filter(|line| line.starts_with("m "));
        assert!(
            memberships.all(|line| !line.ends_with(" compute-ha-decider")),
            "{users}"
        );
    }
}

#[test]
fn debian_changelog_has_the_crate_version() {
    let changelog = read("packaging/debian/changelog");
    let version = format!("ceilometer-ha ({}-", env!("CARGO_PKG_VERSION"));
    assert!(changelog.starts_with(&version), "{changelog}");
}

#[test]
fn resource_agents_default_to_each_daemons_health_url() {
    for (daemon, section) in [
        ("ceilometer-polling-ha", "agent"),
        ("ceilometer-collector-ha", "collector"),
        ("compute-ha", "dashboard"),
        ("compute-ha-decider", "decider"),
    ] {
        let agent = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/ocf");
        let output = Command::new(agent.join(daemon)).arg("meta-data").output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let options = ParsingOptions {
            allow_dtd: true,
            ..ParsingOptions::default()
        };
        let xml = Document::parse_with_options(&text, options).unwrap();
        assert_eq!(xml.root_element().attribute("name"), Some(daemon));
        let url = xml.descendants().find_map(|node| node.attribute("default"));
        let listens = OPTIONS
            .iter()
            .find(|spec| spec.group == section && spec.name == "http_listen")
            .unwrap()
            .default;
        assert_eq!(url, Some(&*format!("http://{listens}/healthz")));
    }
}

#[test]
fn the_agents_packages_declare_its_lgpl_crates() {
    let (policy, copyright) = (
        read(".config/deny.toml"),
        read("packaging/debian/copyright"),
    );
    let exceptions = policy.lines().filter(|line| line.contains("LGPL"));
    let crates = Vec::from_iter(exceptions.filter_map(|line| line.split('"').nth(1)));
    assert_eq!(crates, ["virt", "virt-sys"]);
    assert!(crates.iter().all(|name| copyright.contains(name)));
    assert!(copyright.contains("\nLicense: LGPL-2.1\n"));
    let spec = read("packaging/rpm/ceilometer-ha.spec");
    let mut packages = spec.split("%package ");
    let agent = packages
        .find(|it| it.starts_with("-n ceilometer-polling-ha"))
        .unwrap();
    assert!(agent.contains("\nLicense:        Apache-2.0 AND LGPL-2.1-only\n"));
}

#[test]
fn the_rpm_spec_has_the_version_of_the_debian_packages() {
    let spec = read("packaging/rpm/ceilometer-ha.spec");
    let tag = |name: &str| {
        spec.lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap()
            .trim()
    };
    let release = tag("Release:").trim_end_matches("%{?dist}");
    let entry = format!("ceilometer-ha ({}-{release})", tag("Version:"));
    assert!(
        read("packaging/debian/changelog").starts_with(&entry),
        "{entry}"
    );
}

/// Returns the files that `cargo package` takes from a crate's folder.
fn packaged_files(folder: &Path) -> Vec<PathBuf> {
    let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
    let name = manifest
        .lines()
        .find_map(|line| line.strip_prefix("name = "));
    let output = Command::new(env!("CARGO"))
        .args(["package", "--list", "--allow-dirty", "--offline"])
        .args(["--package", name.unwrap().trim_matches('"')])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let list = String::from_utf8(output.stdout).unwrap();
    list.lines().map(|file| folder.join(file)).collect()
}

/// Returns the files that a source file embeds outside its tests. A symbolic link keeps its own path.
fn embedded_files(source: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(source).unwrap();
    let code = text.split("\nmod tests {").next().unwrap();
    ["include_str!(", "include_bytes!("]
        .into_iter()
        .flat_map(|call| code.split(call).skip(1))
        .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
        .map(|path| {
            let path = source.with_file_name(path);
            let folder = path.parent().unwrap().canonicalize().unwrap();
            folder.join(path.file_name().unwrap())
        })
        .collect()
}

#[test]
fn each_crate_contains_every_file_that_its_build_embeds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .canonicalize()
        .unwrap();
    let src = root.join("src");
    let folders = fs::read_dir(&src)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut embedded = Vec::new();
    for folder in folders
        .chain([root])
        .filter(|folder| folder.join("Cargo.toml").exists())
    {
        let packaged = packaged_files(&folder);
        assert!(packaged.contains(&folder.join("Cargo.lock")));
        let sources = packaged.iter().filter(|file| {
            file.starts_with(&src)
                && !file.starts_with(folder.join("tests"))
                && file.extension() == Some("rs".as_ref())
        });
        for file in sources.flat_map(|source| embedded_files(source)) {
            assert!(
                packaged.contains(&file),
                "{} is not packaged",
                file.display()
            );
            embedded.push(file);
        }
    }
    assert!(
        embedded
            .iter()
            .any(|file| file.ends_with("pipeline_ha.yaml"))
    );
}

#[test]
fn package_suggestions_use_each_distributions_names() {
    let directory = tempfile::tempdir().unwrap();
    let os_release = directory.path().join("os-release");
    let script = read("scripts/install-build-parts");
    let needed = script
        .lines()
        .find_map(|line| line.strip_prefix("\"$here/install-packages\" "))
        .unwrap();
    for (release, expected) in [
        (
            "ID=rocky\nID_LIKE='rhel centos fedora'",
            "dnf install gcc glibc-devel libvirt-devel make pkgconf-pkg-config\nlibvirt-devel is in the CodeReady",
        ),
        (
            "ID=opensuse-leap\nID_LIKE='suse opensuse'",
            "zypper install gcc glibc-devel libvirt-devel make pkg-config\n",
        ),
        ("ID=arch", "pacman -S gcc glibc libvirt make pkgconf\n"),
        (
            "ID=alpine",
            "apk add gcc musl-dev libvirt-dev make pkgconf\n",
        ),
        (
            "ID=gentoo",
            "Debian packages: gcc libc6-dev libvirt-dev make pkg-config\n",
        ),
    ] {
        fs::write(&os_release, release).unwrap();
        // Without a package manager on the PATH, every package counts as missing.
        let output = Command::new("/bin/bash")
            .env("PATH", directory.path())
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/scripts/suggest-packages"
            ))
            .arg(&os_release)
            .args(needed.split(' '))
            .output()
            .unwrap();
        let advice = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && advice.contains(expected),
            "{output:?}"
        );
    }
}
