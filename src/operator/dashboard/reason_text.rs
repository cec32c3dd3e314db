//! Translates the findings of the coverage report, and the blockers that sum them up.
//!
//! The decider writes them in English, with names and errors from other systems. Another language has a summary and a
//! remedy for each code, and shows the English message after the summary.
//!
//! Pure: no I/O and no clock.

use maud::{Html, html};

use super::context::Context;
use super::layout::with_code;

pub(super) fn message(cx: Context, code: &str, english: &str) -> Html {
    let summary = cx.language.code("finding", code, "");
    html! {
        @if summary.is_empty() {
            (with_code(english))
        } @else {
            (summary) " " span .faint lang="en" { (with_code(english)) }
        }
    }
}

pub(super) fn remedy(cx: Context, code: &str, english: &str) -> String {
    cx.language.code("fix", code, english)
}
