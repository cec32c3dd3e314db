//! Interprets one survey: a host's instances in Nova, their migrations, and the agents' reports of their guests.

pub(super) mod copies;
pub(super) mod disks;
pub(super) mod host_instances;
pub(super) mod intent;
mod lookup;
pub(super) mod migrations;
pub(super) mod obstacle;
mod resizes;
pub(super) mod sampling;
pub(super) mod selection;
