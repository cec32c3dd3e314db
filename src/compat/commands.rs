//! The released paths of `operator::cli`.

pub mod events {
    pub use crate::operator::cli::events::{EventsArgs, run};
}

pub mod forget {
    pub use crate::operator::cli::forget::{ForgetArgs, run};
}

pub mod history {
    pub use crate::operator::cli::history::{
        ListArgs, Question, SamplesArgs, StatisticsArgs, meters, resources, samples, statistics,
    };
}

pub mod init {
    pub use crate::operator::cli::init::{InitArgs, run};
}

pub mod key {
    pub use crate::operator::cli::key::{Command, run};
}

pub mod listen {
    pub use crate::operator::cli::listen::{ListenArgs, run};
}

pub mod maintenance {
    pub use crate::operator::cli::maintenance::{MaintenanceArgs, run};
}

pub mod migrate_from_original {
    pub use crate::operator::cli::migrate_from_original::{MigrateArgs, run};
}

pub mod quarantine {
    pub use crate::operator::cli::quarantine::{Command, run};
}

pub mod reset_identity {
    pub use crate::operator::cli::reset_identity::{ResetArgs, run};
}

pub mod send_sample {
    pub use crate::operator::cli::send_sample::{SendArgs, run};
}

pub mod simulate_fleet {
    pub use crate::operator::cli::simulate_fleet::{FleetArgs, run};
}

pub mod status {
    pub use crate::operator::cli::status::{StatusArgs, run};
}
