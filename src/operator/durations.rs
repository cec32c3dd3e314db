//! Formats the durations that end up in reports, which need more digits than an age has.
//!
//! Pure: no I/O and no clock.

/// Formats a duration to the second, as in `95 s`, `2 min 5 s` or `1 d 2 h 3 min 4 s`.
pub(crate) fn exact(seconds: f64) -> String {
    let mut rest = seconds.max(0.0).round();
    if rest < 120.0 {
        return format!("{rest} s");
    }
    let mut parts = Vec::new();
    for (unit, length) in [("d", 86_400.0), ("h", 3600.0), ("min", 60.0), ("s", 1.0)] {
        let count = (rest / length).floor();
        rest -= count * length;
        if count > 0.0 {
            parts.push(format!("{count} {unit}"));
        }
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_durations_have_units_and_lose_no_second() {
        let texts = [-1.0, 119.4, 119.6, 125.0, 3600.0, 93_784.0].map(exact);
        assert_eq!(
            texts,
            [
                "0 s",
                "119 s",
                "2 min",
                "2 min 5 s",
                "1 h",
                "1 d 2 h 3 min 4 s"
            ]
        );
    }
}
