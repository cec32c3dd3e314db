//! Tests the decider daemon: evidence, lease, configuration, and faults that must not cause fencing.

mod configuration;
pub(crate) mod evidence;
mod filtered_icmp;
mod lifecycle;
mod observe;
mod restraint;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::{program, wait_for_value};

/// Writes the configuration of a decider that uses `database` and serves HTTP at the site's address.
fn configure(site: &Loopback, database: &Path, lines: &str) {
    let (host, address) = (site.ip, site.http_address(Daemon::Decider));
    let text = format!(
        "[DEFAULT]\nhost = ctl-{host}\nstate_path = /nonexistent\n[database]\nconnection = sqlite:///{}\n\
         [decider]\nhttp_listen = {address}\n{lines}\n",
        database.display()
    );
    fs::write(site.path("decider.conf"), text).unwrap();
}

/// Builds a `compute-ha` command with these arguments and the site's decider configuration.
fn compute_ha(site: &Loopback, arguments: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.args(arguments.split(' '));
    command.arg("--config-file").arg(site.path("decider.conf"));
    command
}

fn start(site: &Loopback) -> Process {
    let process = Process::start(&mut compute_ha(site, "decide"), &site.path("decider.log"));
    site.wait_for_health(Daemon::Decider);
    process
}

#[track_caller]
fn wait_for_metric(site: &Loopback, series: &str, value: u64) {
    wait_for_value(series, &value, || site.metric(Daemon::Decider, series));
}
