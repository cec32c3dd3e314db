//! Powers hosts off and on through the standard fence agents, and blocklists them in Ceph.
//!
//! It may not decide whether a host is fenced, or use the database or OpenStack.
//!
//! [`DevicesFile::load`] reads and validates the devices file. [`Fencer::new`] matches the file's hosts to the host
//! names that the compute agents report. The resulting [`Fencer`] runs the decider's requests.
#![forbid(unsafe_code)]

mod agent;
mod bmc_log;
mod catalog;
mod ceph;
mod ceph_clients;
pub mod ceph_login;
mod ceph_maps;
mod conflicts;
mod device;
mod fencer;
mod file;
mod import;
mod ipmi;
mod kdump;
mod options;
mod parse;
mod problem;
mod process;
mod redfish;
pub mod secret_file;
mod secrets;
mod system_uuid;
mod yaml;

pub use self::ceph::CHECK_REUSE;
pub use self::ceph_clients::CephClient;
pub use self::fencer::Fencer;
pub use self::file::DevicesFile;
pub use self::import::{Import, Imported};
pub use self::problem::{LoadError, Problem};
pub use self::secret_file::DECIDER;
