//! Reads the `OS_` variables of an `openrc` script, without running it.

use super::cloud::Cloud;
use super::shell;

/// Whether the text is an `openrc` script: it sets an `OS_` variable and has no `clouds:` key.
pub(super) fn is_script(text: &str) -> bool {
    let is_assignment = |word: &str| word.starts_with("OS_") && word.contains('=');
    let sets = |line: &str| line.split_whitespace().take(3).any(is_assignment);
    let lines = || {
        text.lines()
            .filter(|line| !line.trim_start().starts_with('#'))
    };
    lines().any(sets) && !lines().any(|line| line.trim_start().starts_with("clouds:"))
}

pub(super) fn parse(text: &str) -> Result<Cloud, String> {
    let mut cloud = Cloud::of_openrc();
    for (name, (line, value)) in shell::variables(text)? {
        let Some(key) = name.strip_prefix("OS_").map(str::to_ascii_lowercase) else {
            continue;
        };
        if value.is_none() && Cloud::reads(&key) {
            return Err(format!(
                "line {line}: {name} depends on input, a command, a condition or another variable, and an openrc \
                 file is never run; write the value itself, in single quotes"
            ));
        }
        cloud.set(key, value);
    }
    Ok(cloud)
}
