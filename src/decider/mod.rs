//! Decides when to fence a host and evacuate its instances.
//!
//! Pure: no I/O and no clock.

mod actions;
mod case;
mod cloud;
mod codes;
mod commands;
mod facts;
mod policy;
mod records;
mod report;

use std::time::Duration;

pub use self::actions::*;
pub use self::case::Case;
pub use self::cloud::*;
pub use self::commands::*;
pub use self::facts::*;
pub use self::policy::{Mode, Policy};
pub use self::records::*;
pub use self::report::*;

/// How long one [`Action::AwaitKdump`] listens.
pub const KDUMP_WAIT: Duration = Duration::from_secs(60);
