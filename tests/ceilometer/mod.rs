//! Runs Ceilometer's own code for comparison: `verify.py` signs and verifies, and `instances.py` discovers instances.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ha_model::Secret;

/// The top folder of the repository. The tests of crates below it also include this module.
fn repository() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders
        .find(|folder| folder.join("Cargo.lock").exists())
        .unwrap()
}

/// The secret that the script signs and verifies with.
pub(crate) fn secret() -> Secret {
    Secret::new("a secret of the tests")
}

/// Returns a Python interpreter with Ceilometer installed: `CEILOMETER_HA_TEST_PYTHON`, or the virtual environment that
/// `scripts/install-test-parts` creates.
pub(crate) fn python() -> Result<PathBuf, String> {
    let python = std::env::var_os("CEILOMETER_HA_TEST_PYTHON").map_or_else(
        || repository().join("target/test-venv/bin/python"),
        PathBuf::from,
    );
    if python.exists() {
        return Ok(python);
    }
    Err(format!(
        "there is no {}: run scripts/install-test-parts, or set CEILOMETER_HA_TEST_PYTHON to a \
         Python that has ceilometer and msgpack",
        python.display()
    ))
}

/// Runs `verify.py` with the given arguments and standard input, and parses its JSON output.
pub(crate) fn run(arguments: &[&str], input: &str) -> Result<serde_json::Value, String> {
    run_script("verify.py", arguments, input)
}

/// Runs a script in this directory with the given arguments and standard input, and parses its JSON output.
pub(crate) fn run_script(
    name: &str,
    arguments: &[&str],
    input: &str,
) -> Result<serde_json::Value, String> {
    let directory = repository().join("tests/ceilometer");
    let mut child = Command::new(python()?)
        .arg(directory.join(name))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cannot start {name}: {error}"))?;
    // The scripts read all input before writing any output, so this cannot deadlock.
    let mut stdin = child.stdin.take().ok_or(format!("{name} has no input"))?;
    stdin
        .write_all(input.as_bytes())
        .map_err(|error| format!("cannot write to {name}: {error}"))?;
    drop(stdin);
    let output = child
        .wait_with_output()
        .map_err(|error| format!("cannot read from {name}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{name} ended with {}", output.status));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("invalid output of {name}: {error}"))
}

/// Formats bytes as hex.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
