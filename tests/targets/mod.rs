//! Fuzz targets: parsers of untrusted input, and the invariants that must hold for any input. They run coverage-guided
//! in `fuzz/` (see CONTRIBUTING.md), and on the stored corpus and its mutations in `tests/quick/fuzz.rs`.
//!
//! Each target accepts arbitrary bytes. Any panic in a target or in the code that it calls is a bug.

// Targets panic on failure, like tests. Not every program that includes this file runs all of them.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    dead_code,
    unreachable_pub
)]

mod ceph;
mod files;
mod frames;
mod readings;
mod replies;
mod services;
mod spool;
mod typed;

/// A fuzz target.
pub struct Target {
    /// The name for `scripts/fuzz`, which is also the name of the corpus directory.
    pub name: &'static str,
    /// Processes the input and asserts the invariants.
    pub run: fn(&[u8]),
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "datagram",
        run: readings::datagram,
    },
    Target {
        name: "frame",
        run: frames::frame,
    },
    Target {
        name: "amqp_body",
        run: readings::amqp_body,
    },
    Target {
        name: "message",
        run: readings::message,
    },
    Target {
        name: "ini",
        run: files::ini,
    },
    Target {
        name: "ceph_conf",
        run: ceph::ceph_conf,
    },
    Target {
        name: "yaml",
        run: files::yaml,
    },
    Target {
        name: "clouds",
        run: files::clouds,
    },
    Target {
        name: "devices",
        run: files::devices,
    },
    Target {
        name: "nova_xml",
        run: readings::nova_xml,
    },
    Target {
        name: "hosts_file",
        run: files::hosts_file,
    },
    Target {
        name: "replies",
        run: replies::replies,
    },
    Target {
        name: "service_replies",
        run: services::service_replies,
    },
    Target {
        name: "spool",
        run: spool::spool,
    },
    Target {
        name: "typed",
        run: typed::typed,
    },
];

/// Runs the target with this name.
pub fn run(name: &str, bytes: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).unwrap();
    (target.run)(bytes);
}
