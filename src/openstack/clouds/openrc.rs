//! Reads the `OS_` variables of an `openrc` script, without running it.

use super::cloud::Cloud;
use super::shell::{self, Variable};

/// Whether the text is an `openrc` script: it sets an `OS_` variable and has no `clouds:` key.
pub(super) fn is_script(text: &str) -> bool {
    let lines = text.lines().map(str::trim_start);
    let mut code = lines.filter(|line| !line.starts_with('#'));
    let has_clouds_key = code.clone().any(|line| line.starts_with("clouds:"));
    !has_clouds_key && code.any(sets_os_variable)
}

/// Whether a line assigns an `OS_` variable. Up to two words, such as `declare -x`, may precede the assignment.
fn sets_os_variable(line: &str) -> bool {
    let mut words = line.split_whitespace().take(3);
    words.any(|word| word.starts_with("OS_") && word.contains('='))
}

pub(super) fn parse(text: &str) -> Result<Cloud, String> {
    let mut cloud = Cloud::for_openrc();
    for (name, Variable { line, value }) in shell::variables(text)? {
        let Some(key) = name.strip_prefix("OS_").map(str::to_ascii_lowercase) else {
            continue;
        };
        if value.is_none() && Cloud::is_used_key(&key) {
            return Err(format!(
                "line {line}: {name} depends on input, a command, a condition or another variable, and an openrc \
                 file is never run; write the value itself, in single quotes"
            ));
        }
        cloud.set(key, value);
    }
    Ok(cloud)
}
