//! Builds the command line that applies resource and privilege limits to an external command.
//!
//! Pure: no I/O and no clock.
//!
//! `setsid`, `nice`, `setpriv` and `prlimit` each exec the next, so the result is a single process.

/// Maximum size of a file that a command writes. A plug-in that saves state between rounds needs only kilobytes; one
/// that exceeds the limit is killed by `SIGXFSZ`.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Maximum number of open files. Beyond it, `open` fails inside the command.
const OPEN_FILES_MAX: u64 = 256;

/// Maximum number of processes and threads of the command's user. Beyond this limit, `fork` fails inside the command.
/// The kernel counts all processes of that user, so the limit only protects against fork bombs.
const PROCESSES_MAX: u64 = 512;

/// Nice value of a command, so that it yields the CPU to other work, especially the agent's probes.
const NICENESS: &str = "10";

/// The privileges that a command runs with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Privileges {
    /// All of the agent's privileges.
    Kept,
    /// The agent's non-root user, without capabilities.
    WithoutCapabilities,
    /// This uid and gid, without supplementary groups. Used when the agent is root.
    OtherUser { uid: u32, gid: u32 },
}

/// Returns the wrapper command line that precedes the program. Its first element is the executable to spawn.
pub(super) fn command_prefix(privileges: Privileges, memory_bytes: u64) -> Vec<String> {
    let no_capabilities = "--no-new-privs --inh-caps=-all --ambient-caps=-all";
    let setpriv_options = match privileges {
        Privileges::Kept => String::new(),
        Privileges::WithoutCapabilities => no_capabilities.to_owned(),
        Privileges::OtherUser { uid, gid } => {
            format!(
                "{no_capabilities} --reuid={uid} --regid={gid} --clear-groups --bounding-set=-all"
            )
        }
    };
    let process_limit = if privileges == Privileges::Kept {
        String::new()
    } else {
        format!("--nproc={PROCESSES_MAX}")
    };
    // The new session distinguishes the command's processes from the agent's other children. `--pdeathsig` kills the
    // command when the spawning thread exits, and therefore when the agent dies.
    let line = format!(
        "setsid -- nice -n {NICENESS} setpriv --pdeathsig=KILL {setpriv_options} -- prlimit \
         --as={memory_bytes} --core=0 --fsize={FILE_BYTES_MAX} --nofile={OPEN_FILES_MAX} {process_limit} --"
    );
    line.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_switches_user_and_drops_all_capabilities() {
        let line = command_prefix(Privileges::OtherUser { uid: 7, gid: 8 }, 1024).join(" ");
        assert_eq!(
            line,
            "setsid -- nice -n 10 setpriv --pdeathsig=KILL --no-new-privs --inh-caps=-all --ambient-caps=-all \
             --reuid=7 --regid=8 --clear-groups --bounding-set=-all -- prlimit --as=1024 --core=0 \
             --fsize=16777216 --nofile=256 --nproc=512 --"
        );
    }

    #[test]
    fn wrapper_does_not_switch_user_for_non_root_or_kept_privileges() {
        let line = command_prefix(Privileges::WithoutCapabilities, 1024).join(" ");
        assert!(line.contains("--no-new-privs") && line.contains("--nproc="));
        assert!(!line.contains("--reuid") && !line.contains("--bounding-set"));
        let line = command_prefix(Privileges::Kept, 1024).join(" ");
        assert!(line.contains("--as=1024") && line.contains("--pdeathsig=KILL"));
        assert!(!line.contains("priv=") && !line.contains("caps") && !line.contains("nproc"));
    }
}
