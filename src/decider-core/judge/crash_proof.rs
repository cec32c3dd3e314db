//! Decides whether a crash in a BMC's log proves that a silent host's guests are already gone.
//!
//! The BMC's clock is never compared with ours, and can only reject an entry: it shows how long ago the entry was
//! written.

use std::time::Duration;

use super::case::Case;
use crate::memory::requests::Finished;
use crate::{Action, BmcLog, CrashKind, HostCrash, LogEntry, LogMark, Timer, seconds};

/// How much older than the last sign of its host a crash may appear. The signs reach the decider a few seconds late,
/// and the log's timestamps have whole seconds.
const SIGN_DELAY: Duration = seconds(6);

impl LogMark {
    /// Returns the action that reads the log from the marked entry on.
    pub(crate) fn read(&self) -> Action {
        let marked = match &self.log {
            BmcLog::Events { entries, .. } => entries.last(),
            BmcLog::BootProgress(_) => None,
        };
        Action::ReadBmcLog {
            level: self.level.clone(),
            from: marked.map_or(LogEntry::FIRST, |entry| entry.id()),
        }
    }

    /// Returns the newest crash that a reading shows after the mark.
    pub(crate) fn crash(&self, reading: &Finished<BmcLog>, timer: Timer) -> Option<HostCrash> {
        let (kind, age) = reading.result.as_ref().ok()?.crash_since(&self.log)?;
        let age = age.saturating_add(timer.age(reading.at));
        Some(HostCrash { kind, age })
    }
}

impl Case {
    /// Returns the recorded crash, unless a heartbeat, ping reply or Nova report is newer.
    pub(crate) fn proven_crash(&self) -> Option<CrashKind> {
        let crash = self.crash?;
        if !self.host.is_silent() || self.host.answers_pings() {
            return None;
        }
        let signs = self.last_signs().into_iter().chain(self.trouble_since());
        let quiet_for = signs.map(|at| self.timer().held(at)).min()?;
        // The host has run again since an older crash, so that one proves nothing.
        let follows_last_sign = crash.age <= quiet_for + SIGN_DELAY;
        follows_last_sign.then_some(crash.kind)
    }
}
