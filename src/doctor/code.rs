//! Defines [`Code`], which identifies one outcome of a diagnostic check, and the macro that declares codes.
//!
//! The codes themselves are declared in `codes/`.
//!
//! Pure: no I/O and no clock.

use super::Check;

/// Determines whether a finding is reported as a pass, a warning or a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The checked item works.
    Pass,
    /// The checked item works, but is at risk.
    Warn,
    /// The checked item does not work.
    Fail,
    /// A fault that would stop a failover. Reported as a failure if failover is enabled, and otherwise as a warning.
    Blocks,
    /// The check could not run. Reported as a warning.
    Unchecked,
    /// The check could not run, and failover cannot be confirmed to work without it. Reported as a failure if failover
    /// is enabled, and otherwise as a warning.
    Unconfirmed,
}

/// One possible outcome of a check.
#[derive(Debug, Clone, Copy)]
pub struct Code {
    /// The stable name in JSON output, such as `ntp_off`.
    pub name: &'static str,
    /// The check that reports this code, such as [`Check::Clock`]. Several codes share one check.
    pub check: Check,
    /// What was examined, such as `this machine`. A finding about one item, such as an address, replaces it.
    pub subject: &'static str,
    /// The label of the finding in the text report, such as `fencing`. If it is empty, the check's name is used.
    pub area: &'static str,
    /// How serious the outcome is.
    pub severity: Severity,
    /// What the operator should do. Words in capitals, such as `FILE`, are placeholders. Empty for a pass.
    pub remedy: &'static str,
}

/// Declares codes as associated constants of [`Code`]. Unlike with a table, a program then contains only the texts of
/// the codes that it uses.
///
/// # Example
///
/// ```text
/// catalogue! {
///     list: SHARED;
///
///     check: Clock, subject: "this machine", area: "" {
///         /// NTP synchronizes the clock.
///         ntp_ok: Pass;
///         /// NTP does not synchronize the clock.
///         ntp_off: Warn, "install an NTP client";
///     }
/// }
/// ```
///
/// This defines `Code::ntp_ok` and `Code::ntp_off`. Each entry gives a name, a severity and, unless it is a pass, a
/// remedy. Its doc comment must be a single line, and becomes the code's description in the manual. The test that
/// generates the manual reads the codes and their descriptions from the list, here `Code::SHARED`.
macro_rules! catalogue {
    (
        list: $list:ident;
        $(
            check: $check:ident, subject: $subject:literal, area: $area:literal {
                $(
                    #[doc = $description:literal]
                    $name:ident: $severity:ident $(, $remedy:literal)?;
                )+
            }
        )+
    ) => {
        #[allow(non_upper_case_globals)] // A code has the same spelling in Rust and in JSON.
        impl Code {
            // One constant for each entry of each group.
            $($(
                #[doc = $description]
                pub const $name: Code = Code {
                    name: stringify!($name),
                    check: Check::$check,
                    subject: $subject,
                    area: $area,
                    severity: Severity::$severity,
                    // Without a remedy, this is `concat!()`, the empty string.
                    remedy: concat!($($remedy)?),
                };
            )+)+

            /// The codes above, each with its description.
            #[cfg(test)]
            pub(crate) const $list: &[(Code, &str)] = &[
                $($( (Code::$name, $description), )+)+
            ];
        }
    };
}
pub(super) use catalogue;
