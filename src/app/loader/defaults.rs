//! The built-in configuration and pipeline, for running on one machine without any files.
//!
//! They are loaded like files, under reserved names, so overrides, reloads and `--check-config` need no special case.

use std::env;
use std::io;
use std::path::{Path, PathBuf};

/// The name that stands for the built-in configuration in the list of files.
pub const CONFIG_NAME: &str = "<built-in defaults>";
const PIPELINE_NAME: &str = "<built-in pipeline>";

/// The sample `pipeline_ha.yaml`.
pub const PIPELINE: &str = include_str!("pipeline_ha.yaml");

/// The built-in text for a reserved name; `None` for any other path.
pub(super) fn text(path: &Path) -> Option<io::Result<String>> {
    match path.to_str()? {
        CONFIG_NAME => Some(builtin_configuration()),
        PIPELINE_NAME => Some(Ok(PIPELINE.to_owned())),
        _ => None,
    }
}

/// The per-user state directory of the XDG Base Directory Specification, escaped as an option value.
pub fn user_state_path() -> io::Result<String> {
    let Some(base) = xdg_state_home() else {
        return Err(io::Error::other(
            "no home directory; set XDG_STATE_HOME to an absolute path",
        ));
    };
    let path = base.join("ceilometer-ha");
    // The path also becomes part of the database URL, where `?` starts the parameters.
    let is_special = |c: char| c.is_control() || matches!(c, '?' | '\\');
    match path.to_str() {
        // In an option value, `$name` refers to another option, and `$$` is a literal dollar sign.
        Some(text) if !text.contains(is_special) => Ok(text.replace('$', "$$")),
        _ => Err(io::Error::other(format!(
            "state directory {path:?} contains an unsupported character; set XDG_STATE_HOME to another path"
        ))),
    }
}

/// Returns `$XDG_STATE_HOME`, or else `~/.local/state`. The specification says to ignore a relative path.
fn xdg_state_home() -> Option<PathBuf> {
    if let Some(path) = env::var_os("XDG_STATE_HOME").map(PathBuf::from)
        && path.is_absolute()
    {
        return Some(path);
    }
    let path = env::home_dir()?.join(".local/state");
    path.is_absolute().then_some(path)
}

/// Returns the text of the built-in configuration. It restricts the collector's UDP socket to loopback; the HTTP
/// endpoints and the publisher already use loopback by default.
fn builtin_configuration() -> io::Result<String> {
    Ok(format!(
        "[DEFAULT]\n\
         state_path = {}\n\
         pipeline_cfg_file = {PIPELINE_NAME}\n\
         [collector]\n\
         udp_address = 127.0.0.1\n\
         [decider]\n\
         clouds_file =\n\
         fence_devices_file =\n\
         stop_file = $state_path/stop\n",
        user_state_path()?
    ))
}
