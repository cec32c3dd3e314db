//! Turns a measured clock offset into a finding.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::{About, Finding};
use crate::status::identity::CLOCK_OFF_SECONDS;
use crate::support::text::age;

impl About<'_> {
    /// Returns the finding for a clock that is `behind_seconds` behind `reference` (ahead if negative), as measured by
    /// `method`. The check fails if the offset exceeds `tolerance`, because readings with such an offset do not update
    /// the current state.
    pub fn clock(
        self,
        behind_seconds: f64,
        reference: &str,
        method: &str,
        tolerance: Option<Duration>,
    ) -> Finding {
        let skew = behind_seconds.abs();
        let amount = match skew {
            0.0..1.0 => format!("{:.0} ms", skew * 1000.0),
            _ => age(skew),
        };
        let is_ahead = behind_seconds < 0.0;
        let direction = if is_ahead { "ahead of" } else { "behind" };
        let found = format!("{amount} {direction} {reference}, measured by {method}");
        let advice = "correct the wrong clock and enable NTP; check with `timedatectl` or `chronyc \
             tracking`";
        match tolerance {
            Some(limit) if skew > limit.as_secs_f64() => {
                let limit = limit.as_secs();
                let found = format!(
                    "{found}: readings with more than {limit} s of clock skew do not \
                        update current state"
                );
                self.fail(found, advice)
            }
            _ => self.warn_if(skew > CLOCK_OFF_SECONDS, found, advice),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Check, CheckResult};
    use super::*;

    #[test]
    fn skew_warns_above_one_second_and_fails_above_the_tolerance() {
        let tolerance = Some(Duration::from_secs(300));
        for (behind, tolerance, verdict, expected) in [
            (
                0.004,
                tolerance,
                CheckResult::Pass,
                "4 ms behind c, measured by x",
            ),
            (-0.9, tolerance, CheckResult::Pass, "900 ms ahead of c"),
            (1.2, tolerance, CheckResult::Warn, "1.2 s behind c"),
            (-290.0, tolerance, CheckResult::Warn, "5 min ahead of c"),
            (
                301.0,
                tolerance,
                CheckResult::Fail,
                "more than 300 s of clock skew",
            ),
            (9000.0, None, CheckResult::Warn, "2 h behind c"),
        ] {
            let finding = Check::Clock.itself().clock(behind, "c", "x", tolerance);
            assert_eq!(finding.verdict, verdict, "{behind}");
            assert!(
                finding.found.contains(expected),
                "{behind}: {}",
                finding.found
            );
        }
    }
}
