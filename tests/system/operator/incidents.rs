//! Tests incidents on the dashboard and in the API, using reports from the real decider logic.

use std::process::Command;
use std::time::Duration;

use ha_decider::journal::Journal;
use ha_decider_core::{Mode, Report, Write};
use ha_model::{Secret, UtcTime, Volume, meters};
use ha_support::clock;
use serde_json::{Value as Json, json};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::dashboard::get;
use super::served::{Served, collector_on};
use crate::decider::journal::cloud::Cloud;
use crate::support::loopback::{Daemon, Loopback, reading, signed};
use crate::support::process::Process;
use crate::support::store::{EPOCH, Scratch, on_each_engine, reading_of};
use crate::support::{program, wait_until};

/// Starts a dashboard. On a database engine that has user accounts, the dashboard gets a read-only account.
fn serve_read_only(scratch: &mut Scratch) -> Served {
    if scratch.is_sqlite() {
        return Served::start(&scratch.url);
    }
    scratch.server().sql(
        "CREATE USER viewer@localhost IDENTIFIED BY 'view'; GRANT SELECT ON ceilometer.* TO viewer@localhost",
    );
    let (_, server) = scratch.url.expose().split_once("@localhost").unwrap();
    Served::start(&Secret::new(format!(
        "mysql://viewer:view@localhost{server}"
    )))
}

/// Waits until an incident lists a command with this purpose, and retries that command until the decider accepts it.
#[track_caller]
fn run_offered_command(scratch: &Scratch, served: &Served, id: u64, purpose: &str) {
    served.wait_for(&format!("/v1/incidents/{id}"), "/incident/id", id);
    wait_until(&format!("{purpose} in incident {id}"), || {
        let incident = &served.json(&format!("/v1/incidents/{id}"))["incident"];
        let mut commands = incident["commands"].as_array().unwrap().iter();
        let command = commands.find(|it| it["purpose"] == purpose);
        let command = command.ok_or(incident.to_string())?["command"]
            .as_str()
            .unwrap();
        served.shows(
            &format!("/incidents/{id}"),
            &[&format!(">{command}</code>")],
        );
        compute_ha(scratch, command)
    });
}

/// Runs a command line through a shell, against the test's database.
fn compute_ha(scratch: &Scratch, command: &str) -> Result<(), String> {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("ha.conf");
    let text = format!("[database]\nconnection = {}\n", scratch.url.expose());
    std::fs::write(&config, text).unwrap();
    let line = format!(r#"compute-ha() {{ "$PROGRAM" --config-file "$CONFIG" "$@"; }}; {command}"#);
    let mut shell = Command::new("bash");
    shell
        .env("PROGRAM", program("compute-ha"))
        .env("CONFIG", &config);
    let output = shell.args(["-c", &line]).output().unwrap();
    output
        .status
        .success()
        .then_some(())
        .ok_or(format!("{output:?}"))
}

on_each_engine! {
    async fn an_incidents_page_has_the_operators_actions_in_order_with_their_authors(scratch: Scratch) {
        let cloud = Cloud::start(&scratch, Mode::Approve).await;
        let served = Served::start(&scratch.url);
        for command in [
            "maintenance node-1.example --until 1h --reason cabling",
            "maintenance node-1.example --end",
            "maintenance node-2.example --until 1h --reason unrelated",
            "pause --until 1h --reason switches",
        ] {
            compute_ha(&scratch, &format!("compute-ha {command}")).unwrap();
        }
        cloud.lose_storage(1);
        run_offered_command(&scratch, &served, 1, "confirm_identity");
        run_offered_command(&scratch, &served, 1, "approve");
        served.wait_for("/v1/incidents/1", "/incident/phase", "fencing");

        for (language, heading) in [("en", "Timeline"), ("zh", "时间线")] {
            let header = format!("Accept-Language: {language}");
            let (_, page) = get(&format!("{}/incidents/1", served.url), &["-H", &header]);
            let (_, timeline) = page.split_once(heading).unwrap();
            let places = ["cabling", "switches", "approved"].map(|part| timeline.find(part).unwrap());
            assert!(places.is_sorted() && !timeline.contains("unrelated"), "{timeline}");
            assert!(timeline.matches("root@").count() >= 5, "{timeline}");
        }
        served.shows("/events?kind=operator_action", &["cabling", "unrelated", "switches"]);
        assert!(!served.shows("/events?kind=host_fenced", &["No events"]).contains("cabling"));
    }

    async fn commands_offered_on_the_page_resolve_incidents(scratch: Scratch) {
        let mut scratch = scratch;
        let mut cloud = Cloud::start(&scratch, Mode::Approve).await;
        let served = serve_read_only(&mut scratch);
        served.shows("/", &["<strong>approve</strong>", "Leader: ctl-1"]);

        cloud.lose_storage(1);
        run_offered_command(&scratch, &served, 1, "confirm_identity");
        served.wait_for("/v1/incidents/1", "/assessment/gates/2/is_open", true);
        let held = served.wait_for("/v1/incidents/1", "/instances/0/state", "evacuable");
        assert_eq!(held["assessment"]["is_live"], true);
        let card = ["href=\"../incidents/1\"", "Incident 1 on node-1.example: storage lost", "as soon as they open: Operator"];
        served.shows("/hosts/node-1", &card);
        served.shows("/", &card[1..]);
        assert!(!served.shows("/hosts/node-2", &["node-2"]).contains("Incident 1"));
        served.shows("/incidents/1", &["1 of 5 hosts failed", "can be evacuated", "web\u{fffd}[2J\u{fffd}🔥"]);
        served.validate(&["200:/v1/incidents/1", "200:/v1/deciders"]);

        run_offered_command(&scratch, &served, 1, "approve");
        served.wait_for("/v1/incidents/1", "/incident/phase", "fencing");
        cloud.power_off(1);
        run_offered_command(&scratch, &served, 1, "confirm_off");
        let fenced = served.wait_for("/v1/incidents/1", "/incident/phase", "evacuating");
        let gates = fenced["assessment"]["gates"].as_array().unwrap();
        assert!(gates.len() == 9 && gates.iter().all(|gate| gate["is_open"] == true), "{fenced:#}");
        assert_eq!(fenced["assessment"]["verdict"], "failed_storage");
        assert!(UtcTime::parse(fenced["incident"]["fenced_at"].as_str().unwrap()).unwrap() < clock::utc());
        served.shows("/incidents/1", &["0 of 1 recovered", "Gates, as recorded", "first evidence", "powered off by hand"]);

        cloud.lose_storage(2);
        run_offered_command(&scratch, &served, 2, "abandon");
        served.shows("/incidents", &["1 open incident<", "Incident 1<", "Closed incidents", "abandoned"]);
        served.wait_for("/v1/incidents?host=NODE-2", "/incidents/0/id", 2);
        assert_eq!(served.json("/v1/incidents?since=1s&host=node-3")["incidents"], json!([]));
        served.validate(&["200:/v1/incidents?since=1h", "200:/v1/incidents/1", "200:/v1/incidents/2"]);
        // The leader publishes its previews at most once a second.
        wait_until("the last preview to be withdrawn", || {
            let names = scratch.query_lines("SELECT name FROM ha_decider_data");
            let names = block_in_place(|| Handle::current().block_on(names));
            names.is_empty().then_some(()).ok_or(names.concat())
        });

        cloud.freeze().await;
        scratch.run("DELETE FROM ha_decider").await;
        served.shows("/", &["No decider is running", "Incident 1 on"]);
    }

    async fn pages_work_without_a_decider_and_without_its_tables(scratch: Scratch) {
        scratch.open().await.store(&[reading_of("node-1", EPOCH, 1)]).await.unwrap();
        let check = |never: &str| {
            let served = Served::start(&scratch.url);
            served.shows("/", &["node-1", never]);
            served.shows("/hosts/node-1", &["Storage gateways"]);
            served
        };
        let check_all = || {
            let served = check("Monitoring only");
            served.shows("/incidents?host=node-1", &["No open incidents", "No incident was closed"]);
            served.shows("/incidents/1", &["Incident 1 not found"]);
            served.shows("/coverage", &["No coverage report yet"]);
            served.wait_for("/v1/deciders", "/has_run", false);
            served.validate(&["200:/v1/incidents", "404:/v1/incidents/1", "200:/v1/coverage"]);
        };
        check_all();
        scratch.run("DROP TABLE ha_decider").await;
        let damaged = check("Incidents cannot be shown");
        damaged.validate(&["503:/v1/deciders", "503:/v1/incidents", "503:/v1/incidents/1"]);
        for table in ["lease", "decider_record", "decider_data", "incident", "journal", "assessment", "command"] {
            scratch.run(&format!("DROP TABLE ha_{table}")).await;
        }
        scratch.run("DELETE FROM ha_migration WHERE version >= 3").await;
        check_all();
    }

    async fn decider_publishes_grace_countdown_and_all_routes_match_the_openapi_spec(scratch: Scratch) {
        let site = Loopback::new();
        let http = site.http_address(Daemon::Decider);
        let options = format!("[decider]\nhttp_listen = {http}\ngrace_period = 300");
        let _collector = collector_on(&site, &scratch, &options).await;
        let _witness = site.agent();
        let served = Served::start(&scratch.url);
        served.wait_for("/v1/hosts/node-1", "/storage/verdict", "reachable");
        let mut decide = Command::new(program("compute-ha"));
        decide
            .args(["decide", "--config-file"])
            .arg(site.path("collector.conf"));
        let decider = Process::start(&mut decide, &site.path("decider.log"));
        let mut seq = 0;
        let counting = wait_until("a countdown", || {
            report_storage_loss(&site, &mut seq);
            let list = served.json("/v1/incidents");
            let is_counting = list["incidents"][0]["grace_ends_at"].is_string();
            is_counting
                .then_some(list.clone())
                .ok_or(format!("{list:#} {}", decider.log()))
        });
        let end = counting["incidents"][0]["grace_ends_at"].as_str().unwrap();
        let left = UtcTime::parse(end).unwrap().seconds_since(clock::utc());
        // The grace period is doubled, because only one witness host confirms that the storage is reachable.
        assert!((540.0..=601.0).contains(&left), "{left}");
        wait_until("the page to count down", || {
            report_storage_loss(&site, &mut seq);
            let page = served.shows("/incidents/1", &["Facts that the decider lacks"]);
            let texts = [
                "data-countdown",
                "Observe mode changes nothing",
                "last seen here",
                ">web-1</a>",
            ];
            texts
                .iter()
                .all(|text| page.contains(text))
                .then_some(())
                .ok_or(page)
        });
        served.validate(&[
            "--all",
            "200:/v1/fleet",
            "200:/v1/hosts?limit=5",
            "200:/v1/hosts/node-1",
            "404:/v1/hosts/nobody",
            "200:/v1/instances",
            "200:/v1/events?since=1h",
            "400:/v1/events?since=never",
            "200:/v1/events/stream",
            "200:/v1/agents",
            "200:/v1/deciders",
            "200:/v1/incidents?host=node-2",
            "400:/v1/incidents?since=never",
            "200:/v1/incidents/1",
            "400:/v1/incidents/one",
            "404:/v1/incidents/18446744073709551615",
            "200:/v1/outages",
            "400:/v1/outages?project=nobody",
            "400:/v1/outages?since=never",
            "200:/v1/coverage",
        ]);

        assert!(decider.terminate().success());
        let stopped = served.wait_for("/v1/incidents/1", "/assessment/is_live", false);
        assert_eq!(stopped["incident"]["grace_ends_at"], Json::Null);
        served.shows(
            "/incidents/1",
            &["No decider is running", "no current assessment"],
        );
    }

    async fn status_fails_for_a_guest_that_is_down_although_no_host_has_a_problem(scratch: Scratch) {
        scratch.open().await;
        let exits_with = |code: u8| {
            let command = format!("compute-ha status --problems; [ $? = {code} ]");
            compute_ha(&scratch, &command).unwrap();
        };
        exits_with(0);

        let journal = Journal::new(&scratch.url).unwrap();
        journal.acquire("ctl-1", Duration::ZERO).await.unwrap();
        let now = clock::utc();
        let record = json!({
            "id": 1, "host": "node-1", "cluster": "", "verdict": "guests_down",
            "failed_at": now, "opened_at": now, "phase": "failed", "phase_since": now,
            "has_disabled": false, "has_forced_down": false,
            "needs": [{"code": "not_running", "message": "web has crashed"}],
            "running": [], "levels_off": [], "instances": {},
        });
        let report = Report {
            writes: vec![Write::Incident(serde_json::from_value(record).unwrap())],
            ..Report::default()
        };
        journal.commit(1, &report).await.unwrap();
        exits_with(3);
    }

    async fn mass_outage_pages_are_truncated_and_escape_markup_in_names(scratch: Scratch) {
        scratch.open().await;
        let journal = Journal::new(&scratch.url).unwrap();
        journal.acquire("ctl-1", Duration::ZERO).await.unwrap();
        let (now, markup) = (clock::utc(), "<img src=x>\u{202e}");
        let incident = |id: u64| {
            let closed =
                (id > 300).then(|| json!({"at": now, "ending": "cancelled", "message": markup}));
            let needs = (id == 1).then(
                || json!({"code": "identity", "message": markup, "cause": "identity_unverified"}),
            );
            let record = json!({
                "id": id, "host": format!("{markup}{id}"), "cluster": markup, "verdict": "failed_dead",
                "failed_at": now, "opened_at": now, "phase": "failed", "phase_since": now,
                "has_disabled": false, "has_forced_down": false, "closed": closed,
                "needs": Vec::from_iter(needs), "running": [], "levels_off": [],
                "instances": {markup: {
                    "name": markup, "state": "planned", "since": now, "detail": markup,
                    "priority": 0, "refusals": 0, "errors": 0, "migration_floor": 0,
                }},
            });
            Write::Incident(serde_json::from_value(record).unwrap())
        };
        let report = Report {
            writes: (1..=501).map(incident).collect(),
            ..Report::default()
        };
        journal.commit(1, &report).await.unwrap();

        let served = Served::start(&scratch.url);
        let quoted = r"confirm-identity $'\x3cimg\x20src\x3dx\x3e\xe2\x80\xae1'";
        for (path, texts, links) in [
            ("/", ["Incident 1 on", "Show all 300 open"], 5),
            ("/incidents", ["First 200 of 300", "Newest 200 closed"], 400),
            ("/incidents/1", [quoted, "&lt;img src=x&gt;\u{fffd}"], 0),
            (
                "/incidents/%3Cimg",
                ["&lt;img not found", "List incidents"],
                0,
            ),
        ] {
            let page = served.shows(path, &texts);
            assert!(
                !page.contains("<img") && !page.contains('\u{202e}'),
                "{page}"
            );
            assert_eq!(page.matches("/incidents/").count(), links, "{path}");
        }
        let list = served.wait_for("/v1/incidents", "/is_truncated", true);
        assert_eq!(list["incidents"].as_array().unwrap().len(), 500);
    }
}

/// Sends one poll from `node-2`. That host has one instance and cannot reach a gateway that the test site's agent
/// can reach.
fn report_storage_loss(site: &Loopback, seq: &mut u64) {
    for (meter, resource, volume) in [
        (meters::HEARTBEAT, "node-2", 1),
        (meters::STORAGE_CONNECTIVITY, "node-2", 0),
        (meters::GATEWAY_STATUS, "node-2/127.0.0.1", 1),
        (meters::INSTANCE_STATE, "uuid-1", 1),
    ] {
        *seq += 1;
        let mut one = reading("node-2", *seq);
        one.sample.meter = meter;
        one.sample.resource_id = resource.to_owned();
        one.sample.volume = Volume::Int(volume);
        one.sample.metadata.insert("name".into(), "web-1".into());
        one.sample
            .metadata
            .insert("gateway".into(), "127.0.0.1".into());
        site.send(&signed(&one));
    }
}
