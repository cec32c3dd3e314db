//! Builds the command line that applies resource and privilege limits to an external command.
//!
//! Pure: no I/O and no clock.
//!
//! `setsid`, `nice`, `setpriv` and `prlimit` each exec the next, so the result is a single process.

/// The most bytes that a file may have which a command writes. A plug-in that keeps a note of its last
/// round needs kilobytes; one that writes more is killed by SIGXFSZ.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The most files that a command may have open. What would be the next fails inside the command.
const OPEN_FILES_MAX: u64 = 256;

/// The most processes and threads that the user of a command may have before the command can't start
/// another. It counts all that user's processes, so that it is for fork bombs and for nothing finer;
/// inside the command, the next fork fails.
const PROCESSES_MAX: u64 = 512;

/// How much a command steps back for others, the agent's probes above all, when the CPU is short.
const NICENESS: &str = "10";

/// Whose privileges a command has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Privileges {
    /// The agent's, all of them.
    Kept,
    /// The agent's, which is not root, without its capabilities.
    WithoutCapabilities,
    /// Those of this user and this group, by their numbers, and nobody else's; the agent is root.
    Of(u32, u32),
}

/// Everything before the program itself. The first word is what is started.
pub(super) fn before(privileges: Privileges, memory_bytes: u64) -> Vec<String> {
    let (mut fewer, mut processes) = (String::new(), String::new());
    if privileges != Privileges::Kept {
        fewer.push_str("--no-new-privs --inh-caps=-all --ambient-caps=-all");
        processes = format!("--nproc={PROCESSES_MAX}");
    }
    if let Privileges::Of(uid, gid) = privileges {
        fewer += &format!(" --reuid={uid} --regid={gid} --clear-groups --bounding-set=-all");
    }
    // A session of its own is what tells its processes from the agent's other children later. The kernel kills it when
    // the thread that started it goes, and with it when the agent dies.
    let words = format!(
        "setsid -- nice -n {NICENESS} setpriv --pdeathsig=KILL {fewer} -- prlimit \
         --as={memory_bytes} --core=0 --fsize={FILE_BYTES_MAX} --nofile={OPEN_FILES_MAX} {processes} --"
    );
    words.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_becomes_the_other_user_and_loses_everything() {
        let words = before(Privileges::Of(7, 8), 1024).join(" ");
        assert_eq!(
            words,
            "setsid -- nice -n 10 setpriv --pdeathsig=KILL --no-new-privs --inh-caps=-all --ambient-caps=-all \
             --reuid=7 --regid=8 --clear-groups --bounding-set=-all -- prlimit --as=1024 --core=0 \
             --fsize=16777216 --nofile=256 --nproc=512 --"
        );
    }

    #[test]
    fn only_root_can_change_users_and_kept_privileges_are_kept() {
        let words = before(Privileges::WithoutCapabilities, 1024).join(" ");
        assert!(words.contains("--no-new-privs") && words.contains("--nproc="));
        assert!(!words.contains("--reuid") && !words.contains("--bounding-set"));
        let words = before(Privileges::Kept, 1024).join(" ");
        assert!(words.contains("--as=1024") && words.contains("--pdeathsig=KILL"));
        assert!(!words.contains("priv=") && !words.contains("caps") && !words.contains("nproc"));
    }
}
