//! Tests `ceilometer-ha-standalone --demo` the way a new user would run it.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::dashboard::{PORT, get};
use super::served::script;
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::{program, run, run_unchecked, wait_within};

/// Timeout for one step of a failover.
const STEP_LIMIT: Duration = Duration::from_secs(90);

pub(super) struct Demo {
    pub(super) url: String,
    pub(super) process: Process,
    site: Loopback,
}

impl Demo {
    pub(super) fn start(environment: &[(&str, &str)]) -> Demo {
        let site = Loopback::new();
        let address = format!("{}:{PORT}", site.ip);
        let directory = site.path("a b");
        std::fs::create_dir(&directory).unwrap();
        let mut command = Command::new(program("ceilometer-ha-standalone"));
        command.args(["--demo", &address]).env("TMPDIR", directory);
        let process = Process::start(command.envs(environment.to_vec()), &site.path("demo.log"));
        process.wait_for_log("Press Ctrl-C");
        let url = format!("http://{address}");
        Demo { url, process, site }
    }

    /// A path in the demo's private directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        let mut entries = std::fs::read_dir(self.site.path("a b")).unwrap();
        entries.next().unwrap().unwrap().path().join(name)
    }

    /// Presses a button of the banner, and returns the HTTP status.
    pub(super) fn press(&self, form: &str, site: &str) -> u16 {
        let header = format!("Sec-Fetch-Site: {site}");
        get(&format!("{}/demo", self.url), &["-d", form, "-H", &header]).0
    }

    #[track_caller]
    fn wait_for_text(&self, path: &str, text: &str) {
        wait_within(STEP_LIMIT, text, || {
            let page = get(&format!("{}{path}", self.url), &[]).1;
            page.contains(text).then_some(()).ok_or(page)
        });
    }

    pub(super) fn compute_ha(&self, arguments: &str) -> Json {
        serde_json::from_str(&self.output_of(arguments, "json")).unwrap_or_default()
    }

    /// Runs the `compute-ha` command line that the demo printed, with its subcommand replaced by `arguments`.
    pub(super) fn output_of(&self, arguments: &str, format: &str) -> String {
        let log = self.process.log();
        let line = log.lines().find_map(|line| line.strip_prefix("CLI "));
        let line = line
            .unwrap()
            .replace(" incidents", &format!(" {arguments}"));
        let line = format!(r#"compute-ha() {{ "$PROGRAM" "$@" --format {format}; }}; {line}"#);
        let mut shell = Command::new("bash");
        shell.env("PROGRAM", program("compute-ha"));
        String::from_utf8(run_unchecked(shell.args(["-c", &line])).stdout).unwrap()
    }

    #[track_caller]
    pub(super) fn wait_for_verdict(&self, host: &str, verdict: &str) {
        wait_within(STEP_LIMIT, &format!("{host} to be {verdict}"), || {
            let report = self.compute_ha(&format!("explain {host}"));
            let is_match = report["assessment"]["verdict"] == verdict;
            is_match.then_some(()).ok_or(report.to_string())
        });
    }

    /// Returns the hosts that were fenced, according to the list of incidents.
    pub(super) fn fenced_hosts(&self) -> Json {
        let list = get(&format!("{}/v1/incidents", self.url), &[]).1;
        let list: Json = serde_json::from_str(&list).unwrap();
        let incidents = list["incidents"].as_array().unwrap().iter();
        let fenced = incidents.filter(|incident| !incident["fenced_at"].is_null());
        fenced.map(|incident| incident["host"].clone()).collect()
    }
}

#[test]
fn a_booting_host_fails_no_check_and_its_waiting_guest_is_not_called_running() {
    let demo = Demo::start(&[]);
    demo.wait_for_text("/coverage", "ci-runner");
    demo.press("action=cut-power&host=compute-4", "same-origin");
    demo.wait_for_text("/hosts/compute-4", "evacuated to compute-");
    // A person has switched its outlet off, so the decider does not switch it on by itself.
    wait_within(STEP_LIMIT, "the order to be accepted", || {
        let answer = demo.output_of("recover compute-4", "table");
        answer
            .contains("will be powered on")
            .then_some(())
            .ok_or(answer)
    });
    wait_within(STEP_LIMIT, "the opted-out guest to run again", || {
        let report = demo.output_of("doctor", "json");
        assert!(!report.contains("host_dead"), "{report}");
        let events = demo.output_of("events", "json");
        let is_called_running = events
            .lines()
            .any(|line| line.contains("ci-runner") && line.contains("ran again"));
        let outages = demo.compute_ha("outages --instance ci-runner");
        let has_run_again = outages["outages"][0]["state"] == "ran_again";
        assert!(has_run_again || !is_called_running, "{events}");
        is_called_running.then_some(()).ok_or(events)
    });
}

mod quick {
    use super::*;

    #[test]
    fn fenced_host_is_shown_as_one_incident_with_its_symptoms() {
        let demo = Demo::start(&[]);
        demo.wait_for_text("/coverage", "ci-runner");
        demo.press("action=cut-power&host=compute-1", "same-origin");
        demo.wait_for_text("/hosts/compute-1", "The host is off");
        demo.wait_for_text("/hosts/compute-1", "evacuated to compute-");
        demo.wait_for_text("/hosts/compute-4", "class=\"symptoms\"");
        let page = |path: &str| get(&format!("{}{path}", demo.url), &[]).1;
        for path in ["/", "/hosts/compute-1"] {
            assert!(!page(path).contains("compute-ha forget"), "{}", page(path));
        }
        let of_host = |list: &Json| {
            let mut items = list.as_array().unwrap().iter();
            items.find(|it| it["host"] == "compute-1").unwrap().clone()
        };
        let json = |path| serde_json::from_str::<Json>(&page(path)).unwrap();
        for status in [demo.compute_ha("status"), json("/v1/fleet")] {
            let symptom = &of_host(&status["incidents"])["symptoms"][0];
            assert_eq!(symptom["host"], "compute-1", "{status}");
        }
        let row = of_host(&demo.compute_ha("coverage --cached")["hosts"]);
        assert_eq!(row["findings"][0]["reason"], "open_incident");
        demo.wait_for_text("/v1/coverage", "open_incident");
    }

    #[test]
    fn a_host_is_drained_into_maintenance_and_returned_to_service() {
        let demo = Demo::start(&[]);
        demo.wait_for_text(
            "/coverage",
            "Host failures that the other hosts have room for",
        );
        let plan = demo.compute_ha("drain compute-1 --dry-run");
        assert_eq!(
            (&plan["problem"], &plan["incident"]),
            (&Json::Null, &Json::Null)
        );
        assert_eq!(plan["plan"][2]["state"], "planned", "{plan}");

        assert_eq!(
            demo.press("action=drain&host=compute-1", "same-origin"),
            303
        );
        demo.wait_for_text("/", "Moving the instances to other hosts");
        demo.wait_for_text("/", "Instances migrated: 3 of 3");
        assert_eq!(demo.compute_ha("maintenance")[0]["host"], "compute-1");
        let drained = demo.compute_ha("drain compute-1");
        assert_eq!(drained["incident"]["state"], "drained", "{drained}");

        assert_eq!(
            demo.compute_ha("drain compute-1 --end")["host"],
            "compute-1"
        );
        demo.wait_for_text(
            &format!("/incidents/{}", drained["incident"]["id"]),
            "The drain has ended",
        );
        assert_eq!(demo.compute_ha("maintenance"), json!([]));
    }

    #[test]
    fn demo_loads_no_configuration_or_credentials_and_leaves_no_files() {
        let cloud = TcpListener::bind("127.0.0.1:0").unwrap();
        cloud.set_nonblocking(true).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let clouds_file = directory.path().join("clouds.yaml");
        let url = format!("http://{}", cloud.local_addr().unwrap());
        let text = crate::support::openstack::clouds_yaml(&url, "admin", "");
        crate::support::write_private(&clouds_file, text);
        let clouds_file = clouds_file.to_str().unwrap();
        let credentials = directory.path().join("credentials");
        std::fs::create_dir(&credentials).unwrap();
        std::fs::write(credentials.join("decider.clouds_file"), clouds_file).unwrap();

        let demo = Demo::start(&[
            ("OS_DECIDER__CLOUDS_FILE", clouds_file),
            ("OS_CLIENT_CONFIG_FILE", clouds_file),
            ("CREDENTIALS_DIRECTORY", credentials.to_str().unwrap()),
            ("http_proxy", &url),
        ]);
        demo.wait_for_text("/coverage", "ci-runner");
        demo.wait_for_text("/", "their power and Nova are simulated");
        assert!(cloud.accept().is_err(), "the demo contacted another cloud");
        assert!(demo.process.terminate().success());
        let left = std::fs::read_dir(demo.site.path("a b")).unwrap();
        assert_eq!(left.count(), 0);

        for (arguments, cause) in [
            (["--demo", "--config-file=ha.conf"], "cannot be used with"),
            (["--demo", "--config-dir=."], "cannot be used with"),
            (["--demo", "192.0.2.1:8780"], "expected a loopback address"),
        ] {
            let output =
                run_unchecked(Command::new(program("ceilometer-ha-standalone")).args(arguments));
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.code() == Some(2) && errors.contains(cause),
                "{errors}"
            );
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_browser_follows_an_incident_from_failure_to_recovery_without_a_reload() {
        let demo = Demo::start(&[]);
        run(script("incident.py").arg(&demo.url));
        assert_eq!(demo.fenced_hosts(), json!(["compute-4"]));
        run(script("openapi.py").args([&demo.url, "200:/v1/incidents/1", "200:/v1/coverage"]));
    }

    #[test]
    fn power_cut_is_fenced_but_a_stopped_agent_or_shared_outage_is_not() {
        let demo = Demo::start(&[]);
        let press = |form: &str| assert_eq!(demo.press(form, "same-origin"), 303);
        press("action=cut-all-storage");
        demo.wait_for_verdict("compute-1", "shared_storage_outage");
        demo.wait_for_text("/", "No host is fenced for this");
        demo.process.wait_for_log("simulating a storage link");

        press("action=repair");
        press("action=stop-agent&host=compute-6");
        demo.wait_for_verdict("compute-4", "healthy");
        demo.wait_for_verdict("compute-6", "agent_down");
        assert_eq!(demo.fenced_hosts(), json!([]));

        press("action=cut-power&host=compute-1");
        demo.wait_for_verdict("compute-1", "failed_powered_off");
        demo.wait_for_text("/incidents", "of 3 recovered");
        assert_eq!(demo.fenced_hosts(), json!(["compute-1"]));

        press("action=cut-storage&host=compute-3");
        demo.wait_for_verdict("compute-3", "failed_storage");

        assert_eq!(demo.press("action=repair", "cross-site"), 403);
        assert_eq!(demo.press("action=cut-power&host=../x", "same-origin"), 400);
    }
}
