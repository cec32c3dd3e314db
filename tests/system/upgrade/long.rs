//! Upgrades with the real programs of the latest release, built from the git history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::databases::interrupt_migration;
use super::{connection, wait_for_rows};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, releases, run, wait_for};

/// The directory with one build's programs.
struct Build(PathBuf);

impl Build {
    fn current() -> Self {
        Build(program("compute-ha").parent().unwrap().to_owned())
    }

    fn latest_release() -> Self {
        Build(releases::latest_programs())
    }

    fn command(&self, program: &str, config: &Path) -> Command {
        let mut command = Command::new(self.0.join(program));
        command.arg("--config-file").arg(config);
        command
    }

    fn dbsync(&self, site: &Loopback, lines: &str) {
        run(self
            .command("ceilometer-collector-ha", &site.collector_config(lines))
            .arg("dbsync"));
    }

    fn collector(&self, site: &Loopback, lines: &str) -> Process {
        let mut command = self.command("ceilometer-collector-ha", &site.collector_config(lines));
        let process = Process::start(&mut command, &site.path("collector.log"));
        site.wait_for_health(Daemon::Collector);
        process
    }

    fn agent(&self, site: &Loopback, lines: &str) -> Process {
        let config = site.agent_config();
        fs::write(&config, fs::read_to_string(&config).unwrap() + lines).unwrap();
        Process::start(
            &mut self.command("ceilometer-polling-ha", &config),
            &site.path("agent.log"),
        )
    }
}

#[track_caller]
fn wait_for_more_readings(site: &Loopback) {
    let before = site.readings("stored");
    wait_for("more readings", || {
        (site.readings("stored") > before + 20).then_some(())
    });
}

#[track_caller]
fn wait_for_storage(scratch: &Scratch, expected: &[&str]) {
    let query = "SELECT verdict, quality, fit_for_fencing FROM ha_present WHERE meter = 'storage_connectivity'";
    wait_for_rows(scratch, query, expected);
}

/// Starts this build beside a running collector of the latest release. Each gets the readings of the other's agent.
fn upgrade_to_this_build(scratch: &Scratch) {
    let old = Build::latest_release();
    let new = Build::current();
    let first = Loopback::new();
    let second = Loopback::new();
    let lines = connection(scratch);
    old.dbsync(&first, &lines);
    let old_collector = old.collector(&first, &lines);
    let new_agent = new.agent(&first, "");
    wait_for_more_readings(&first);

    let _new_collector =
        new.collector(&second, &format!("{lines}\n[DEFAULT]\nhost = controller-2"));
    let old_agent = old.agent(&second, "[DEFAULT]\nhost = node-2\n");
    wait_for_more_readings(&second);

    // The schema is unchanged, so the old collector goes on storing.
    wait_for_more_readings(&first);
    wait_for_storage(scratch, &["up|shared_secret|1"; 2]);

    old_collector.kill();
    let _replacement = new.collector(&first, &lines);
    wait_for_storage(scratch, &["up|shared_secret|1"; 2]);
    for site in [&first, &second] {
        wait_for_more_readings(site);
        assert_eq!(site.refused_messages(), 0);
    }

    // Each host reports to only one collector, and each collector must detect the silence of its own host.
    new_agent.kill();
    old_agent.kill();
    wait_for_rows(scratch, "SELECT state FROM ha_host", &["silent"; 2]);
}

on_each_engine! {
    async fn the_latest_releases_agents_and_collectors_outlast_an_upgrade(scratch: Scratch) {
        upgrade_to_this_build(&scratch);
    }
}

#[tokio::test]
async fn a_migration_resumes_after_any_statement_on_mariadb() {
    // The migration from release 0.2 includes those from all later ones.
    for release in ["0.1", "0.2"] {
        interrupt_migration(release, true).await;
    }
}
