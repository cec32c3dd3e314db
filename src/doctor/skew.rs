//! Turns a measured clock offset into a finding.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_status::identity::CLOCK_OFF_SECONDS;
use ha_support::text::age;

use super::{Code, Finding};

/// Judges a clock that is `behind_seconds` behind `reference` (ahead if negative), as measured by `method`. The check
/// fails if the offset exceeds `tolerance`, because readings with such an offset do not update the current state.
pub fn offset(
    behind_seconds: f64,
    reference: &str,
    method: &str,
    tolerance: Option<Duration>,
) -> Finding {
    let skew = behind_seconds.abs();
    let amount = if skew < 1.0 {
        format!("{:.0} ms", skew * 1000.0)
    } else {
        age(skew)
    };
    let is_ahead = behind_seconds < 0.0;
    let direction = if is_ahead { "ahead of" } else { "behind" };
    let found = format!("{amount} {direction} {reference}, measured by {method}");
    if let Some(limit) = tolerance
        && skew > limit.as_secs_f64()
    {
        Code::clock_wrong.found(format!(
            "{found}: readings with more than {} s of clock skew do not update current state",
            limit.as_secs()
        ))
    } else if skew > CLOCK_OFF_SECONDS {
        Code::clock_skewed.found(found)
    } else {
        Code::clock_ok.found(found)
    }
}

#[cfg(test)]
mod tests {
    use super::super::CheckResult;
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
            let finding = offset(behind, "c", "x", tolerance);
            assert_eq!(finding.verdict, verdict, "{behind}");
            assert!(
                finding.found.contains(expected),
                "{behind}: {}",
                finding.found
            );
        }
    }
}
