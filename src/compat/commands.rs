//! The released paths of `ha_operator::cli`.

pub mod events {
    pub use ha_operator::cli::events::{EventsArgs, run};
}

pub mod forget {
    pub use ha_operator::cli::forget::{ForgetArgs, run};
}

pub mod history {
    pub use ha_operator::cli::history::{
        ListArgs, Question, SamplesArgs, StatisticsArgs, meters, resources, samples, statistics,
    };
}

pub mod init {
    pub use ha_operator::cli::init::{InitArgs, run};
}

pub mod key {
    pub use ha_operator::cli::key::{Command, run};
}

pub mod listen {
    pub use ha_operator::cli::listen::{ListenArgs, run};
}

pub mod maintenance {
    pub use ha_operator::cli::maintenance::{MaintenanceArgs, run};
}

pub mod migrate_from_original {
    pub use ha_operator::cli::migrate_from_original::{MigrateArgs, run};
}

pub mod quarantine {
    pub use ha_operator::cli::quarantine::{Command, run};
}

pub mod reset_identity {
    pub use ha_operator::cli::reset_identity::{ResetArgs, run};
}

pub mod send_sample {
    pub use ha_operator::cli::send_sample::{SendArgs, run};
}

pub mod simulate_fleet {
    pub use ha_operator::cli::simulate_fleet::{FleetArgs, run};
}

pub mod status {
    pub use ha_operator::cli::status::{StatusArgs, run};
}
