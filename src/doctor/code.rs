//! Defines the code of a finding. A code is a stable name for one exact result, such as `ntp_off`, with its severity
//! and its remedy. The catalogue of all codes is in `codes/`.
//!
//! Findings were first released with only a check and a subject, such as `clock` and `this machine`. Those fields are a
//! stable interface, so each code also gives their values.
//!
//! Pure: no I/O and no clock.

use super::Check;

/// What a finding means for the verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Pass,
    Warn,
    Fail,
    /// A fault that stops a failover. It fails if failover is enabled, and warns otherwise.
    Blocks,
    /// The check could not run. It warns.
    Unchecked,
    /// The check could not run, so failover cannot be confirmed to work. It fails if failover is enabled.
    Unconfirmed,
}

/// One entry of the catalogue.
#[derive(Debug, Clone, Copy)]
pub struct Code {
    /// The stable name in JSON output.
    pub name: &'static str,
    /// The value of the finding's `check` field. Several codes share one check.
    pub check: Check,
    /// The default value of the finding's `subject` field. A finding about one item, such as an address, replaces it.
    pub subject: &'static str,
    /// The word under which the table shows the finding. Empty if that is the check's name.
    pub area: &'static str,
    pub severity: Severity,
    /// What to do. Words in capitals are placeholders. Empty for a pass.
    pub remedy: &'static str,
}

/// Declares codes as constants of [`Code`], so that a program contains only the texts that it uses.
///
/// An invocation starts with the name of a list that only tests use. Then come groups of the form `Check "subject" in
/// "area" { ... }`, where `in "area"` is optional. Each entry of a group has the form `name: Severity, "remedy";`,
/// where the remedy is optional. An entry needs a one-line doc comment, which is its meaning in the manual.
macro_rules! catalogue {
    ($list:ident: $($check:ident $subject:literal $(in $area:literal)? {
        $(#[doc = $meaning:literal] $name:ident: $severity:ident $(, $remedy:literal)?;)+
    })+) => {
        catalogue!(@codes $list: $($check $subject, concat!("" $(, $area)?), {
            $($meaning $name $severity concat!("" $(, $remedy)?);)+
        })+);
    };
    // The internal rule. The first rule has replaced each omitted area and remedy with an empty string.
    (@codes $list:ident: $($check:ident $subject:literal, $area:expr, {
        $($meaning:literal $name:ident $severity:ident $remedy:expr;)+
    })+) => {
        #[allow(non_upper_case_globals)] // A code has the same spelling in Rust and in JSON.
        impl Code {
            $($(
                #[doc = $meaning]
                pub const $name: Code = Code {
                    name: stringify!($name),
                    check: Check::$check,
                    subject: $subject,
                    area: $area,
                    severity: Severity::$severity,
                    remedy: $remedy,
                };
            )+)+

            /// These codes with their meanings.
            #[cfg(test)]
            pub(crate) const $list: &[(Code, &str)] = &[$($((Code::$name, $meaning),)+)+];
        }
    };
}
pub(super) use catalogue;
