//! Turns a measured clock offset into a finding.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::{About, Finding};
use crate::status::identity::CLOCK_OFF_SECONDS;
use crate::status::text::age;

impl About<'_> {
    /// Its clock is so far behind `whose`, as `how` found out; below zero it is ahead. Readings that
    /// are off by more than `tolerance` move no state.
    pub fn clock(
        self,
        behind_seconds: f64,
        whose: &str,
        how: &str,
        tolerance: Option<Duration>,
    ) -> Finding {
        let off = behind_seconds.abs();
        let amount = match off {
            0.0..1.0 => format!("{:.0} ms", off * 1000.0),
            _ => age(off),
        };
        let is_ahead = behind_seconds < 0.0;
        let way = if is_ahead { "ahead of" } else { "behind" };
        let found = format!("{amount} {way} {whose}, measured by {how}");
        let mend = "correct the wrong clock and enable NTP; check with `timedatectl` or `chronyc \
             tracking`";
        match tolerance {
            Some(most) if off > most.as_secs_f64() => {
                let most = most.as_secs();
                let found = format!(
                    "{found}: readings with more than {most} s of clock skew do not \
                        update current state"
                );
                self.fail(found, mend)
            }
            _ => self.warn_if(off > CLOCK_OFF_SECONDS, found, mend),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Check, Verdict};
    use super::*;

    #[test]
    fn a_second_is_told_and_what_moves_no_state_fails() {
        let tolerance = Some(Duration::from_secs(300));
        for (behind, tolerance, verdict, words) in [
            (
                0.004,
                tolerance,
                Verdict::Pass,
                "4 ms behind c, measured by x",
            ),
            (-0.9, tolerance, Verdict::Pass, "900 ms ahead of c"),
            (1.2, tolerance, Verdict::Warn, "1.2 s behind c"),
            (-290.0, tolerance, Verdict::Warn, "5 min ahead of c"),
            (
                301.0,
                tolerance,
                Verdict::Fail,
                "more than 300 s of clock skew",
            ),
            (9000.0, None, Verdict::Warn, "2 h behind c"),
        ] {
            let finding = Check::Clock.itself().clock(behind, "c", "x", tolerance);
            assert_eq!(finding.verdict, verdict, "{behind}");
            assert!(finding.found.contains(words), "{behind}: {}", finding.found);
        }
    }
}
