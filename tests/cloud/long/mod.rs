//! Long cloud tests, each of which takes about ten minutes.

mod access;
mod busy_volumes;
mod contract;
mod contract_steps;
mod converged;
mod credentials;
mod dead_bmc;
mod disks;
mod doctor;
mod drain;
mod duplicates;
mod guests;
mod kolla;
mod lost_evacuations;
mod moved_volumes;
mod old_credential;
mod operations;
mod outlets;
mod power;
mod queued;
mod rights;
mod runbooks;
mod shared_directory;
mod speed;
mod tenant;
mod upgrade;
