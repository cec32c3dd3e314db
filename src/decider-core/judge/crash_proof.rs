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
pub(crate) const SIGN_DELAY: Duration = seconds(6);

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

    /// Returns the newest crash that the BMC has logged after the marked entry. Its age is the age that the log showed,
    /// plus the time since the log was read.
    pub(crate) fn crash(&self, reading: &Finished<BmcLog>, timer: Timer) -> Option<HostCrash> {
        let (kind, age) = reading.result.as_ref().ok()?.crash_since(&self.log)?;
        let age = age.saturating_add(timer.age(reading.at));
        Some(HostCrash { kind, age })
    }
}

impl Case {
    /// Returns the crash that the BMC has recorded, if it explains the host's current silence.
    ///
    /// The crash must be the last thing known of the host. If a heartbeat, a ping reply or a Nova report came more than
    /// `SIGN_DELAY` after it, the host has run again since, and its guests may be running too.
    pub(crate) fn proven_crash(&self) -> Option<CrashKind> {
        let crash = self.crash?;
        if !self.host.is_silent() || self.host.answers_pings() {
            return None;
        }
        let signs = self.last_signs().into_iter().chain(self.failure_began_at());
        let last_sign_age = signs.map(|at| self.timer().observed_for(at)).min()?;
        let is_crash_after_last_sign = crash.age <= last_sign_age + SIGN_DELAY;
        is_crash_after_last_sign.then_some(crash.kind)
    }
}
