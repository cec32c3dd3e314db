//! Loads the host key files, which must be accessible only to their owner.
//!
//! An agent authenticates its readings with its own host key. A collector verifies them with a key ring, which covers
//! all hosts.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ha_config::{Problem, Problems, Scope, Settings, Severity};
use ha_model::is_host_name;
use ha_support::files::{decode_text, read_bounded};
use ha_wire::keys::{HOST_KEY_BYTES_MAX, HostKey, KEYS_BYTES_MAX, KeyRing, KeysError};

use super::key_format::check_version;
use crate::DaemonError;

/// The group and other permission bits of a file mode.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

const HOST_KEY_OPTION: &str = "[publisher] host_key_file";
const KEY_RING_OPTION: &str = "[collector] host_keys_file";

/// The host keys that a daemon has loaded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    /// The agent's own host key.
    pub own: Option<HostKey>,
    /// The keys with which a collector verifies hosts.
    pub ring: KeyRing,
}

impl Keys {
    /// Loads the configured keys that this program uses. For an agent, also checks that the host name is valid and is
    /// not a generic name such as `localhost`.
    pub(crate) fn load(settings: &Settings, scope: Scope) -> Result<Self, DaemonError> {
        let mut keys = Keys::default();
        let has_agent = matches!(scope, Scope::Agent | Scope::Everything);
        let has_collector = matches!(scope, Scope::Collector | Scope::Everything);
        if has_agent {
            check_host_name(&settings.host)?;
            if let Some(path) = &settings.publisher.host_key_file {
                keys.own = Some(load_host_key(path, &settings.host)?);
            }
        }
        if has_collector && let Some(path) = &settings.collector.trust.host_keys_file {
            keys.ring = ring(path)?;
        }
        Ok(keys)
    }
}

fn check_host_name(host: &str) -> Result<(), DaemonError> {
    if is_host_name(host) {
        return Ok(());
    }
    let message = format!(
        "{host:?} is not a valid, unique host name, and collectors would reject its readings; \
         set it to this host's name in Nova"
    );
    let problem = Problem::new(Severity::Error, message);
    Err(config_error(problem.about("[DEFAULT] host")))
}

/// Loads a host key and checks that it was issued for `host`.
fn load_host_key(path: &Path, host: &str) -> Result<HostKey, DaemonError> {
    let text = read_key_file(path, HOST_KEY_OPTION, HOST_KEY_BYTES_MAX)?;
    let key = HostKey::parse(&text).map_err(|error| syntax_error(path, HOST_KEY_OPTION, error))?;
    if key.host() != host {
        let message = format!(
            "the key was issued for {:?}, but [DEFAULT] host is {host:?}",
            key.host()
        );
        return Err(file_error(path, HOST_KEY_OPTION, message));
    }
    Ok(key)
}

/// Loads a collector's key ring.
pub fn ring(path: &Path) -> Result<KeyRing, DaemonError> {
    let text = read_key_file(path, KEY_RING_OPTION, KEYS_BYTES_MAX)?;
    KeyRing::parse(&text).map_err(|error| syntax_error(path, KEY_RING_OPTION, error))
}

/// Reads a key file, and checks its type, permissions, size and format version. `option` is the option that names the
/// file, for error messages.
fn read_key_file(path: &Path, option: &str, bytes_max: usize) -> Result<String, DaemonError> {
    let read_error = |error: io::Error| {
        file_error(
            path,
            option,
            format!("failed to read the key file: {error}"),
        )
    };
    let metadata = fs::metadata(path).map_err(read_error)?;
    // Reading a FIFO could block forever.
    if !metadata.is_file() {
        return Err(file_error(path, option, "not a regular file"));
    }
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & GROUP_AND_OTHER_BITS != 0 {
        let message =
            format!("mode {mode:o} gives other users access to the key file; run chmod 600");
        return Err(file_error(path, option, message));
    }
    let bytes = read_bounded(path, bytes_max).map_err(read_error)?;
    if bytes.len() > bytes_max {
        let message = format!("the key file is too large: more than {bytes_max} bytes");
        return Err(file_error(path, option, message));
    }
    let text = decode_text(&bytes);
    check_version(&text).map_err(|error| syntax_error(path, option, error))?;
    Ok(text)
}

fn syntax_error(path: &Path, option: &str, error: KeysError) -> DaemonError {
    let problem = Problem::new(Severity::Error, error.message);
    config_error(problem.in_file(path, Some(error.line)).about(option))
}

fn file_error(path: &Path, option: &str, message: impl Into<String>) -> DaemonError {
    let problem = Problem::new(Severity::Error, message);
    config_error(problem.in_file(path, None).about(option))
}

fn config_error(problem: Problem) -> DaemonError {
    DaemonError::Config(Problems::new(vec![problem]))
}

#[cfg(test)]
mod tests {
    use ha_wire::keys::{master_line, retired_line};

    use super::*;
    use crate::key_files::{append, write_host_key, write_private_file};

    #[test]
    fn append_adds_a_whole_line_and_keeps_the_file_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        append(&path, &master_line(1, &[1; 32])).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode(&path), 0o600);
        fs::write(&path, fs::read_to_string(&path).unwrap().trim_end()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        append(&path, &master_line(2, &[2; 32])).unwrap();
        assert_eq!(mode(&path), 0o400);
        let numbers: Vec<u32> = ring(&path)
            .unwrap()
            .masters()
            .map(|(number, _)| number)
            .collect();
        assert_eq!(numbers, [1, 2]);
        assert_eq!(
            fs::read_dir(directory.path()).unwrap().count(),
            1,
            "no temporary file remains"
        );
    }

    #[test]
    fn insecure_irregular_or_oversized_key_files_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        append(&path, &master_line(1, &[1; 32])).unwrap();
        for mode in [0o640, 0o604, 0o620, 0o601] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = ring(&path).unwrap_err().to_string();
            assert!(error.contains("chmod 600"), "{mode:o}: {error}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        ring(&path).unwrap();
        assert!(ring(directory.path()).is_err(), "a directory");
        fs::write(&path, vec![b'#'; KEYS_BYTES_MAX + 1]).unwrap();
        assert!(ring(&path).unwrap_err().to_string().contains("more than"));
    }

    #[test]
    fn host_key_issued_for_another_host_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        write_private_file(&path, &HostKey::new("node-1", 3, [5; 32]).issued()).unwrap();
        assert_eq!(load_host_key(&path, "node-1").unwrap().number(), 3);
        let error = load_host_key(&path, "node-2").unwrap_err().to_string();
        assert!(
            error.contains("node-1") && error.contains("node-2"),
            "{error}"
        );
        assert!(
            write_private_file(&path, "").is_err(),
            "an existing file is not overwritten"
        );
    }

    fn private_file(content: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        file
    }

    fn released(path: &str) -> String {
        let root = env!("CARGO_MANIFEST_DIR");
        fs::read_to_string(format!("{root}/../../tests/fixtures/releases/{path}")).unwrap()
    }

    #[test]
    fn released_key_files_keep_their_keys_and_gain_only_a_comment() {
        let header = "# ceilometer-ha key file, format 1\n";
        let with_header = |text: &str| format!("{header}{}", text.trim_start_matches(header));
        let index = released("index.txt");
        let releases = index.lines().map(|line| line.split_once(' ').unwrap());
        // No key files of 0.3 are recorded.
        for (release, commit) in releases.filter(|(release, _)| *release != "0.3") {
            let ring_text = released(&format!("{commit}/host_keys"));
            let key_text = released(&format!("{commit}/node-1.key"));
            let key = load_host_key(private_file(&key_text).path(), "node-1").unwrap();
            let file = private_file(&ring_text);
            let added = [master_line(3, &[3; 32]), retired_line(3, None)];
            for line in &added {
                let keys = ring(file.path()).unwrap();
                assert_eq!(keys.find("node-1", 2).as_ref(), Some(&key), "{release}");
                assert!(keys.is_retired("node-1", 1) && keys.is_retired("node-2", 2));
                append(file.path(), line).unwrap();
            }
            assert_eq!(
                fs::read_to_string(&file).unwrap(),
                with_header(&ring_text) + &added.concat()
            );

            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("key");
            write_host_key(&path, &key).unwrap();
            assert_eq!(load_host_key(&path, "node-1").unwrap(), key);
            assert_eq!(fs::read_to_string(path).unwrap(), with_header(&key_text));
        }
    }

    #[test]
    fn a_newer_key_file_is_refused_and_left_unchanged() {
        let text = "# Ansible managed\n# ceilometer-ha key file, format 2\n";
        let file = private_file(text);
        for error in [
            ring(file.path()).unwrap_err().to_string(),
            load_host_key(file.path(), "node-1")
                .unwrap_err()
                .to_string(),
            append(file.path(), &master_line(1, &[1; 32]))
                .unwrap_err()
                .to_string(),
        ] {
            assert!(error.contains("format version 2"), "{error}");
        }
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }

    #[test]
    fn an_invalid_line_is_never_appended() {
        let text = master_line(1, &[1; 32]);
        let file = private_file(&text);
        assert!(append(file.path(), &retired_line(1, Some("node 1"))).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }

    #[test]
    fn key_files_are_read_in_any_encoding_and_line_ending() {
        let key = HostKey::new("node-1", 1, [5; 32]);
        let editors: [fn(&str) -> Vec<u8>; 5] = [
            |text| format!("# first part\n\u{feff}{text}").into(),
            |text| format!("\u{feff}{text}").replace('\n', "\r\n").into(),
            |text| format!("# comment\n{text}").replace('\n', "\r").into(),
            |text| {
                format!("\u{feff}{text}")
                    .encode_utf16()
                    .flat_map(u16::to_le_bytes)
                    .collect()
            },
            |text| [b"# cl\xe9\n", text.as_bytes()].concat(),
        ];
        for save in editors {
            assert_eq!(
                load_host_key(private_file(save(&key.issued())).path(), "node-1").unwrap(),
                key
            );
            let file = private_file(save(&format!("key {}", key.issued())));
            append(file.path(), &master_line(2, &[2; 32])).unwrap();
            let keys = ring(file.path()).unwrap();
            assert_eq!(keys.find("node-1", 1).as_ref(), Some(&key));
            assert_eq!(keys.next_number(), Some(3));
        }
    }
}
