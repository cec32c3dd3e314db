//! Measures `compute-ha import-devices` on oversized and padded files, and on ordinary ones of two sizes. A file must be
//! answered within 1 s and 200 MB, and ten times the input may take at most twelve times as long. The limits are for a
//! release build, and `CEILOMETER_HA_PROGRAMS` selects the directory of another build. Exits with 1 if one is exceeded.

// A benchmark reads the clock, and may panic on the first error.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, missing_docs)]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;
use std::{env, fs};

use nix::sys::resource::{UsageWho, getrusage};

const LIMIT_SECONDS: f64 = 1.0;
const LIMIT_MB: f64 = 200.0;
const LIMIT_RATIO: f64 = 12.0;

/// Runs of each ordinary file; the fastest is reported.
const RUNS: usize = 3;

/// Just below the size of the largest file that is read.
const FULL: usize = (16 << 20) - 4096;

const HEADER: &str = "host,address,username,password\n";
const ROW: &str = "node,192.0.2.1,fencer,secret\n";

/// A file's name, whether it is valid, and its text.
type Extreme = (&'static str, bool, fn() -> String);

const EXTREMES: [Extreme; 18] = [
    ("table of 64 MiB", false, || {
        ROW.repeat(4 * FULL / ROW.len())
    }),
    ("table of 100,000 rows", false, || table(100_000)),
    ("one row and a million empty ones", true, || {
        format!("{HEADER}{ROW}{}", ",,,\r\n".repeat(1 << 20))
    }),
    ("one row and 16 MiB of line ends", true, || {
        filled(&format!("{HEADER}{ROW}"), "\n", "")
    }),
    ("one row and 16 MiB of quoted empty rows", true, || {
        filled(&format!("{HEADER}{ROW}"), "\"\",\"\",\"\",\"\"\n", "")
    }),
    ("one row of 16 million cells", true, || {
        filled(&format!("{HEADER}{}", ROW.trim()), ",", "")
    }),
    ("a quote that is never closed", false, || {
        filled(&format!("{HEADER}\""), ROW, "")
    }),
    ("16 MiB of addresses", false, || {
        filled("", "192.0.2.1\n", "")
    }),
    ("inventory of 100,000 hosts", false, || inventory(100_000)),
    ("16 MiB of YAML values", false, || {
        filled("hosts:\n", "- a\n", "")
    }),
    ("inventory of 100,000 hosts in racks", false, || {
        let host = |n| format!("    node-{n}:\n      ipmi_address: bmc-{n}.invalid\n");
        let rack = |r| format!("rack-{r}:\n  hosts:\n{}", each(50, |n| host(r * 50 + n)));
        each(2_000, rack)
    }),
    ("Bifrost inventory of 25,000 nodes", false, || {
        bifrost(25_000)
    }),
    ("16 MiB of nested YAML lists", false, || {
        filled("hosts:\n", &format!("-\n{}", " - a\n".repeat(1000)), "")
    }),
    ("16 MiB of JSON values", false, || {
        filled("{\"hosts\": [", "1,", "1]}")
    }),
    ("16 MiB of YAML comments", false, || {
        filled("hosts:\n", "#\n", "")
    }),
    ("CIB of 25,000 devices", false, || cib(25_000)),
    ("16 MiB of XML elements", false, || {
        filled("<cib>", "<a/> ", "</cib>")
    }),
    ("16 MiB of nested XML", false, || filled("", "<a>", "")),
];

/// A format's name, and its text for a number of hosts.
type Ordinary = (&'static str, fn(usize) -> String);

const ORDINARY: [Ordinary; 5] = [
    ("table", table),
    ("table of systems at one address", systems),
    ("inventory with a group variable for each host", inventory),
    ("Bifrost inventory", bifrost),
    ("CIB with a topology", cib),
];

fn main() -> ExitCode {
    if let Some(path) = env::var_os("IMPORT_BENCH_FILE") {
        return probe(Path::new(&path));
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("source");
    let mut are_kept = true;
    let mut verdict = |is_kept: bool| {
        are_kept &= is_kept;
        if is_kept { "" } else { "  over the limit" }
    };
    for (name, is_valid, text) in EXTREMES {
        fs::write(&path, text()).unwrap();
        let (seconds, mb) = measure(&path, is_valid);
        let verdict = verdict(seconds <= LIMIT_SECONDS && mb <= LIMIT_MB);
        let outcome = if is_valid { "imported" } else { "refused" };
        println!("{name}: {outcome} in {seconds:.2} s and {mb:.0} MB{verdict}");
    }
    for (name, text) in ORDINARY {
        let [small, large] = [2_000, 20_000].map(|hosts| {
            fs::write(&path, text(hosts)).unwrap();
            let runs = (0..RUNS).map(|_| measure(&path, true));
            runs.min_by(|a, b| a.0.total_cmp(&b.0)).unwrap()
        });
        let ratio = large.0 / small.0;
        let verdict = verdict(ratio <= LIMIT_RATIO);
        println!(
            "{name}: 2,000 hosts in {:.2} s, 20,000 in {:.2} s and {:.0} MB, {ratio:.1} times as long{verdict}",
            small.0, large.0, large.1
        );
    }
    ExitCode::from(u8::from(!are_kept))
}

/// Seconds and peak megabytes of one import. A new process starts it, since the kernel reports the peak of all children.
fn measure(path: &Path, is_valid: bool) -> (f64, f64) {
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command.env("IMPORT_BENCH_FILE", path).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), is_valid, "{errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Validates one file, which contacts no BMC, and prints what `measure` returns.
fn probe(path: &Path) -> ExitCode {
    let program = match env::var_os("CEILOMETER_HA_PROGRAMS") {
        Some(directory) => Path::new(&directory).join("compute-ha"),
        None => PathBuf::from(env!("CARGO_BIN_EXE_compute-ha")),
    };
    let mut command = Command::new(program);
    command.args(["import-devices", "--validate"]).arg(path);
    let start = Instant::now();
    let status = command.stdout(Stdio::null()).status().unwrap();
    let seconds = start.elapsed().as_secs_f64();
    assert!(status.code().is_some(), "{status}");
    let kib = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap().max_rss();
    println!("[{seconds}, {}]", kib as f64 * 1024.0 / 1e6);
    ExitCode::from(u8::from(!status.success()))
}

fn filled(start: &str, unit: &str, end: &str) -> String {
    format!("{start}{}{end}", unit.repeat(FULL / unit.len()))
}

fn each(hosts: usize, text: impl Fn(usize) -> String) -> String {
    (0..hosts).map(text).collect()
}

fn table(hosts: usize) -> String {
    HEADER.to_owned()
        + &each(hosts, |n| {
            format!("node-{n},bmc-{n}.invalid,fencer,secret\n")
        })
}

fn systems(hosts: usize) -> String {
    let row =
        |n| format!("node.rack-{n},https://bmc.invalid/redfish/v1/Systems/{n},fencer,secret\n");
    HEADER.to_owned() + &each(hosts, row)
}

fn inventory(hosts: usize) -> String {
    let variables = each(hosts, |n| format!("    variable_{n}: 1\n"));
    let hosts = each(hosts, |n| {
        format!("    node-{n}:\n      ipmi_address: bmc-{n}.invalid\n")
    });
    format!(
        "all:\n  vars:\n{variables}    ipmi_username: fencer\n    ipmi_password: secret\n  hosts:\n{hosts}"
    )
}

fn bifrost(hosts: usize) -> String {
    each(hosts, |n| {
        format!(
            "node-{n}:\n  driver: ipmi\n  driver_info:\n    ipmi_address: bmc-{n}.invalid\n    ipmi_username: fencer\n    \
             ipmi_password: secret\n"
        )
    })
}

fn cib(hosts: usize) -> String {
    let resources = each(hosts, |n| {
        format!(
            "<primitive id='f{n}' class='stonith' type='fence_ipmilan'><instance_attributes id='a{n}'>\n\
             <nvpair id='i{n}' name='ip' value='bmc-{n}.invalid'/><nvpair id='u{n}' name='username' value='fencer'/>\n\
             <nvpair id='p{n}' name='password' value='secret'/></instance_attributes></primitive>\n"
        )
    });
    let levels = each(hosts, |n| {
        format!("<fencing-level id='l{n}' index='1' target='node-{n}' devices='f{n}'/>\n")
    });
    format!(
        "<cib><resources>{resources}</resources><fencing-topology>{levels}</fencing-topology></cib>"
    )
}
