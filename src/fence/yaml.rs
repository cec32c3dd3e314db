//! Reads our devices file, or another program's list of devices, as YAML.
//!
//! Pure: no I/O and no clock.

use ha_support::yaml::{self, Rules};
pub(super) use ha_support::yaml::{Entry, Node, Value};

use super::problem::Problem;

/// Maximum size of a devices file after alias expansion; 10,000 hosts need about 10 MB.
const DEVICES_FILE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of an imported file after alias expansion, which allows about 800,000 keys and values.
const IMPORTED_BYTES_MAX: usize = 32 << 20;

/// Maximum number of items in one list or mapping of an imported file.
pub(super) const IMPORTED_ITEMS_MAX: usize = 50_000;

pub(super) fn read(text: &str) -> Result<Node, Problem> {
    let rules = Rules {
        bytes_max: DEVICES_FILE_BYTES_MAX,
        items_max: usize::MAX,
        allows_tags: false,
        is_verbatim: true,
    };
    yaml::read(text, rules).map_err(|problem| Problem::at(problem.line, problem.message))
}

pub(super) fn read_imported(text: &str) -> Result<Vec<Node>, Problem> {
    let rules = Rules {
        bytes_max: IMPORTED_BYTES_MAX,
        items_max: IMPORTED_ITEMS_MAX,
        allows_tags: true,
        is_verbatim: true,
    };
    yaml::read_documents(text, rules).map_err(|problem| Problem::at(problem.line, problem.message))
}
