//! Guards the documented Rust API of each release since 0.2. A break is a compile error in the generated file.
//!
//! `scripts/generate-api-guard` writes the file from the releases' rustdoc output.
#![allow(unused, deprecated, clippy::all, clippy::needless_pass_by_value)]
#![allow(clippy::semicolon_if_nothing_returned, unused_qualifications)]

include!("../fixtures/releases/api.rs");
