//! Powers hosts off and on through the standard fence agents, and blocklists them in Ceph.
//!
//! [`DevicesFile::load`] reads and validates the devices file. [`Fencer::new`] matches the file's hosts to the host
//! names that the compute agents report. The resulting [`Fencer`] runs the decider's requests.

mod agent;
mod catalog;
mod ceph;
mod ceph_maps;
mod conflicts;
mod device;
mod fencer;
mod file;
mod import;
mod kdump;
mod options;
mod parse;
mod problem;
mod process;
pub(crate) mod secret_file;
mod system_uuid;
mod yaml;

pub use self::fencer::Fencer;
pub use self::file::DevicesFile;
pub use self::import::{Import, Imported};
pub use self::problem::{LoadError, Problem};
pub(crate) use self::secret_file::DECIDER;
