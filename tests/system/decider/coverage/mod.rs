//! Tests `compute-ha coverage` with a real decider and database.

pub(crate) mod fleet;

use std::fs;
use std::process::Command;

use ceilometer_ha::standalone::demo::{Host, Instance, SharedCloud};
use ha_db::Database;
use ha_model::Secret;
use ha_support::clock;
use serde_json::Value as Json;

use self::fleet::{Api, Fleet, instance_id};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::{program, query, run, run_unchecked, wait_for, wait_for_value, write_private};

/// Three hosts without fence devices. At the fallback page size, listing their instances takes two pages.
const FLEET: Fleet = Fleet {
    hosts: 3,
    instances_per_host: 40,
};

struct Setup {
    decider: Option<Process>,
    _collector: Process,
    api: Api,
    site: Loopback,
}

impl Setup {
    /// Starts a collector and a decider with these options, and waits until the decider is the leader.
    fn start(options: &str) -> Setup {
        let (site, api) = (Loopback::new(), FLEET.serve());
        let collector = site.collector();
        let url = format!("sqlite:///{}", site.database().display());
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let database = Database::open(&Secret::new(url.clone())).await.unwrap();
            FLEET.report(&database).await;
            database.close().await;
        });
        write_private(&site.path("clouds.yaml"), api.clouds_yaml());
        let text = format!(
            "[DEFAULT]\nhost = ctl-1\nstate_path = /nonexistent\n[database]\nconnection = {url}\n\
             [decider]\nhttp_listen = {}\n{options}\n",
            site.http_address(Daemon::Decider)
        );
        fs::write(site.path("decider.conf"), text).unwrap();
        let mut setup = Setup {
            decider: None,
            _collector: collector,
            api,
            site,
        };
        let log = setup.site.path("decider.log");
        setup.decider = Some(Process::start(&mut setup.command("decide"), &log));
        setup.site.wait_for_health(Daemon::Decider);
        setup.wait_for_metric("decider_leader", 1);
        setup
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(program("compute-ha"));
        command
            .args(arguments.split_whitespace())
            .env("COLUMNS", "200");
        command
            .arg("--config-file")
            .arg(self.site.path("decider.conf"));
        command
    }

    #[track_caller]
    fn json(&self, arguments: &str) -> Json {
        let mut command = self.command(&format!("coverage --format json {arguments}"));
        serde_json::from_str(&run(&mut command)).unwrap()
    }

    #[track_caller]
    fn error(&self, arguments: &str) -> String {
        let output = run_unchecked(&mut self.command(arguments));
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    }

    #[track_caller]
    fn wait_for_metric(&self, series: &str, value: u64) {
        wait_for_value(series, &value, || self.site.metric(Daemon::Decider, series));
    }

    fn cloud(&self) -> SharedCloud {
        self.api.contents.lock().unwrap().cloud.clone()
    }

    fn change_first_instance(&self, change: impl FnOnce(&mut Instance)) {
        change(&mut self.cloud().lock().instances[0]);
    }

    fn fail(&self, text: &'static str, status: u16) {
        self.api.contents.lock().unwrap().fault = Some((text, status));
    }
}

const ON_REQUEST: &str = "clouds_file = clouds.yaml\nstartup_period = 300";

mod quick {
    use super::*;

    #[test]
    fn coverage_command_shows_gaps_as_table_and_json_on_sqlite() {
        let setup = Setup::start(ON_REQUEST);
        assert!(setup.error("coverage --cached").contains("no report yet"));
        setup.change_first_instance(|instance| {
            instance.name = "vault\x1b[2J".to_owned();
            instance
                .extra_specs
                .insert("hw:tpm_version".to_owned(), "2.0".to_owned());
        });
        let table = run(&mut setup.command("coverage"));
        println!("{table}");
        for expected in [
            "node-0  0 of 40     no_fence_device, vtpm",
            "node-0, node-1, node-2: no fence device is configured",
            r#""vault\u{1b}[2J" (00000000 on node-0): Nova does not evacuate an instance with a vTPM"#,
            "3 of 3 hosts are in observe mode",
            "120 instances on 3 hosts: 0 protected, 0 after approval, 120 unprotected",
        ] {
            assert!(table.contains(expected), "{expected}");
        }
        assert!(!table.contains(&instance_id(41)));
        assert!(run(&mut setup.command("coverage --cached --all")).contains(&instance_id(41)));

        let report = setup.json("--cached --host NODE-1.example.org");
        assert_eq!(report["hosts"].as_array().unwrap().len(), 1);
        let findings = report["hosts"][0]["findings"].as_array().unwrap();
        let reasons = Vec::from_iter(findings.iter().map(|it| &it["reason"]));
        assert_eq!(
            reasons,
            ["no_fence_device", "ping_only", "broker_unverified"]
        );
        assert!(report["warning"].is_null() && report["age_seconds"].as_f64() < Some(60.0));
        let unknown = setup.error("coverage --cached --host nod-1");
        assert!(unknown.contains("did you mean node-1"), "{unknown}");

        assert_eq!(setup.api.server.requests("/servers/detail").len(), 1);
        assert_eq!(
            query(&setup.site.database(), "SELECT id FROM ha_command").len(),
            1
        );
    }

    #[test]
    fn only_changed_rows_are_written_and_removed_hosts_disappear_on_sqlite() {
        let setup = Setup::start(ON_REQUEST);
        let rows = || {
            let sql = "SELECT name, updated_at FROM ha_decider_data WHERE kind = 'coverage_host' ORDER BY name";
            query(&setup.site.database(), sql)
        };
        let host = Host::new("node-9", 9, clock::utc());
        setup.cloud().lock().hosts.push(host);
        let report = setup.json("--host node-9");
        assert_eq!(report["hosts"][0]["findings"][0]["reason"], "no_agent");
        let count = rows().len();
        setup.cloud().lock().hosts.pop();
        setup.json("");
        let before = rows();
        assert_eq!(before.len(), count - 1);
        setup.change_first_instance(|instance| instance.vm_state = "paused");
        setup.json("");
        let after = rows();
        assert_ne!(after[0], before[0]);
        assert_eq!(after[1..], before[1..]);
    }

    #[test]
    fn api_failures_yield_a_partial_or_stale_report_on_sqlite() {
        let mut setup = Setup::start(ON_REQUEST);
        setup.fail("limit=1000", 504);
        assert_eq!(setup.json("")["summary"]["instances"]["unprotected"], 120);
        assert_eq!(setup.api.server.requests("/servers/detail").len(), 3);

        setup.fail("placement", 403);
        let summary = setup.json("")["summary"].take();
        assert_eq!(summary["findings"][1]["reason"], "capacity_unknown");
        assert_eq!(summary["instances"]["unprotected"], 120);

        let assert_stale = |setup: &Setup, arguments, why| {
            let report = setup.json(arguments);
            assert_eq!(report["summary"], summary);
            assert!(
                report["warning"].as_str().unwrap().contains(why),
                "{}",
                report["warning"]
            );
        };
        setup.api.contents.lock().unwrap().hides_a_host = true;
        assert_stale(&setup, "", "os-extended-server-attributes");
        setup.fail("servers", 503);
        assert_stale(&setup, "", "503");
        assert_stale(&setup, "--cached", "503");
        setup.wait_for_metric("decider_coverage_failing", 1);
        setup.decider.take().unwrap().terminate();
        assert_stale(&setup, "", "no decider is running");
        let host = &setup.json("--cached")["hosts"][0];
        assert_eq!(host["findings"][0]["reason"], "no_decider");
    }

    #[test]
    fn slow_listing_does_not_block_the_decider_and_updates_metrics_on_sqlite() {
        let setup = Setup::start("clouds_file = clouds.yaml\nmode = auto\nstartup_period = 3");
        // The API blocks while its contents are locked.
        let contents = setup.api.contents.lock().unwrap();
        let logins = || setup.api.server.requests("/auth/tokens").len();
        wait_for("the report's own login", || (logins() >= 2).then_some(()));
        let passes = || {
            let series = "decider_pass_duration_seconds_count";
            setup.site.metric(Daemon::Decider, series)
        };
        let before = passes();
        wait_for("further passes", || (passes() >= before + 4).then_some(()));
        assert!(setup.error("coverage --cached").contains("no report yet"));
        drop(contents);
        let gaps = "decider_coverage_gaps{mode=\"auto\",reason=\"no_fence_device\"}";
        setup.wait_for_metric(gaps, 120);
        let hosts = "decider_coverage_hosts{mode=\"auto\",protection=\"unprotected\"}";
        setup.wait_for_metric(hosts, 3);
    }

    #[test]
    fn coverage_command_reports_missing_credentials_on_sqlite() {
        let error = Setup::start("clouds_file =").error("coverage");
        assert!(error.contains("no OpenStack credentials"), "{error}");
    }

    #[test]
    fn the_remedy_for_an_unverified_right_is_a_new_credential_on_sqlite() {
        let setup = Setup::start(ON_REQUEST);
        setup.fail("os-volumes", 500);
        let report = setup.json("").to_string();
        let doctor =
            crate::support::diagnostics::DiagnosticReport::by(&mut setup.command("doctor"));
        let remedy = "`compute-ha setup ADMIN_FILE`";
        assert!(report.contains(remedy), "{report}");
        doctor.expect(("host", "rights"), "warn", "attach volumes", remedy);
    }
}
