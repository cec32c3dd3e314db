//! Tests which journal entries are sent, and the content of the messages.

use ha_support::clock;
use serde_json::{Value, json};

use super::server::Server;
use super::{append, both_channels, compute_ha, incidents, literal, start, store_incident, text};
use crate::support::loopback::Loopback;
use crate::support::namespace_fleet::NamespaceFleet;
use crate::support::store::Scratch;
use crate::support::{run, run_unchecked, wait_until};

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

/// Extracts these fields from each event in a webhook's body.
fn fields(body: &Value, pointers: &[&str]) -> Value {
    let events = body["events"].as_array().unwrap().iter();
    let values =
        |event: &Value| Value::from_iter(pointers.iter().map(|it| json!(event.pointer(it))));
    events.map(values).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn observe_mode_notifies_when_a_fence_is_due_and_when_the_incident_closes() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let lines = both_channels(&site)
        + "grace_period = 1\nstartup_period = 1\nclouds_file =\ncluster_modes =";
    let _decider = start(&site, &scratch, &lines).await;
    let mut cloud = NamespaceFleet::new(3, 2);
    cloud.options = format!("[database]\nconnection = {}", scratch.url.expose());
    let mut cloud = cloud.start();

    cloud.power_off("node-2");
    let mail = &smtp.accepted(1)[0];
    let subject =
        "[compute-ha] Action needed, not urgent. Incident 1: node-2 has failed (observe mode)";
    assert_eq!(mail["headers"]["Subject"], subject);
    assert_eq!(mail["headers"]["From"], "compute-ha@ctl-1");
    assert_eq!(mail["headers"]["To"], "ops@example.org");
    let age = clock::wall().as_secs_f64() - mail["sent_at"].as_f64().unwrap();
    assert!((0.0..60.0).contains(&age), "{mail}");
    assert_contains(text(mail), &["failed_dead", "nothing is fenced"]);
    let first = &http.accepted(1)[0];
    assert_eq!(first["content_type"], "application/json");
    let summary = ["/kind", "/incident", "/host", "/mode", "/state"];
    let expected = json!([["opened", 1, "node-2", "observe", "failed"]]);
    assert_eq!(fields(first, &summary), expected);

    run(&mut compute_ha(&site, "abandon 1 --reason scrapped"));
    assert_contains(text(&smtp.accepted(2)[1]), &["is closed", "abandoned"]);
    let expected = json!([["closed", 1, "node-2", "observe", "abandoned"]]);
    assert_eq!(fields(&http.accepted(2)[1], &summary), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_include_remedy_commands_and_omit_short_observed_outages() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let _decider = start(&site, &scratch, &both_channels(&site)).await;
    store_incident(&scratch, 1, "west", "failed", &[]).await;
    store_incident(&scratch, 2, "east", "failed", &["approval"]).await;
    store_incident(&scratch, 3, "east", "fencing", &["fence_failed"]).await;
    store_incident(&scratch, 4, "east", "evacuated", &[]).await;
    store_incident(&scratch, 5, "west", "failed", &[]).await;
    store_incident(&scratch, 6, "east", "failed", &[]).await;
    let damage = "UPDATE ha_incident SET record = '[' WHERE id = 6";
    scratch.run(damage).await;
    let drill =
        "UPDATE ha_incident SET record = replace(record, 'failed_dead', 'drill') WHERE id = 2";
    scratch.run(drill).await;
    let entries = [
        (1, "a", "opened", "failed_dead: silent"),
        (2, "b", "opened", "failed_dead: silent"),
        (5, "e", "opened", "failed_dead: silent"),
        (2, "b", "action", "disabling the Nova service"),
        (2, "b", "needs_operator", "approval: fencing needs approval"),
        (3, "c", "needs_operator", "approval: granted meanwhile"),
        (3, "c", "needs_operator", "fence_failed: no answer"),
        (4, "d", "phase", "evacuating: the service is forced down"),
        (4, "d", "of_a_newer_version", "evacuated: no"),
        (4, "d", "phase", "evacuated: 2 of 2 instances recovered"),
        (5, "e", "held", "not fencing; closed gates: mass_failure"),
        (5, "e", "would_fence", "auto mode would fence the host now"),
        (1, "a", "verdict", "healthy: heartbeat"),
        (1, "a", "closed", "cancelled: the host came back"),
        (5, "e", "closed", "cancelled: the host came back"),
        (6, "f", "closed", "recovered: back in service"),
    ];
    append(&scratch, &entries).await;

    let body = &http.accepted(1)[0];
    let confirm = "compute-ha confirm-off 3 --reason 'powered off by hand'";
    let expected = json!([
        [2, 2, "opened", "approve", null],
        [5, 2, "needs_operator", "approve", "compute-ha approve 2"],
        [6, 3, "needs_operator", "approve", null],
        [7, 3, "needs_operator", "approve", confirm],
        [10, 4, "evacuated", "approve", "compute-ha recover 4"],
        [11, 5, "opened", "observe", null],
        [15, 5, "closed", "observe", null],
        [16, 6, "closed", "observe", null],
    ]);
    let summary = ["/id", "/incident", "/kind", "/mode", "/remedy/command"];
    assert_eq!(fields(body, &summary), expected);
    let mail = &smtp.accepted(1)[0];
    let subject =
        "[compute-ha] ACT NOW. 5 incidents: 2 for an operator, 2 opened, 1 evacuated, 2 closed";
    assert_eq!(mail["headers"]["Subject"], subject);
    let paragraphs = text(mail).split("\n\nIncident ").skip(1);
    let order = String::from_iter(paragraphs.map(|paragraph| &paragraph[..1]));
    assert_eq!(order, "23345256");
    let advice = [
        "Incident 2: b needs an operator (approve mode)",
        "Incident 2: b is in a drill (approve mode)",
        "evacuate it: compute-ha approve 2\n",
        &format!("seen that the host is off: {confirm}\n"),
    ];
    assert_contains(text(mail), &advice);
    assert_contains(text(body), &advice);

    let guide = include_str!("../../../../docs/guide/notifications.md");
    let example = guide.split("```json").nth(1).unwrap().split("```").next();
    let example: Value = serde_json::from_str(example.unwrap()).unwrap();
    let keys = |it: &Value| Vec::from_iter(it.as_object().unwrap().keys().cloned());
    assert_eq!(keys(&example["events"][0]), keys(&body["events"][0]));
    assert!(keys(&example).iter().all(|key| body.get(key).is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_for_critical_events_gets_only_the_escalations() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let lines = both_channels(&site)
        + "webhook_min_severity = critical\ncloud_name = prod\ndashboard_url = https://ha.example.org/";
    let _decider = start(&site, &scratch, &lines).await;
    for (id, verdict) in [(1, "drain"), (2, "drill"), (3, "failed_dead")] {
        store_incident(&scratch, id, "east", "evacuating", &[]).await;
        let update = format!(
            "UPDATE ha_incident SET record = replace(record, 'failed_dead', '{verdict}') WHERE id = {id}"
        );
        scratch.run(&update).await;
    }
    store_incident(&scratch, 4, "east", "fencing", &["fence_failed"]).await;
    let entries = [
        (1, "a", "opened", "drain: ordered"),
        (1, "a", "phase", "drained: 2 of 2 instances moved"),
        (2, "b", "opened", "drill: ordered"),
        (2, "b", "phase", "evacuated: 1 of 1 instances recovered"),
        (0, "", "blocked", "paused: by ann"),
        (3, "c", "opened", "failed_dead: silent"),
        (3, "c", "phase", "evacuated: 2 of 2 instances recovered"),
        (3, "c", "closed", "recovered: back in service"),
        (4, "d", "needs_operator", "fence_failed: no answer"),
    ];
    append(&scratch, &entries).await;

    let body = &http.accepted(1)[0];
    let expected = json!([[4, "critical", "now", "https://ha.example.org/incidents/4"]]);
    let summary = ["/incident", "/severity", "/action", "/url"];
    assert_eq!(fields(body, &summary), expected);
    assert_contains(text(body), &["[compute-ha] ACT NOW.", "Cloud prod"]);
    // The other channel gets the rest too, except the return of a host whose evacuation it has reported.
    let mail = &smtp.accepted(1)[0];
    assert_eq!(text(mail).matches("Cloud prod").count(), 8, "{mail}");
    assert!(!text(mail).contains("back in service"), "{mail}");
    wait_until("the deliveries to be in the timeline", || {
        let output = run_unchecked(&mut compute_ha(&site, "incidents 4"));
        let timeline = String::from_utf8_lossy(&output.stdout).into_owned();
        let deliveries = timeline.matches("delivered to").count();
        (deliveries == 2).then_some(()).ok_or(timeline)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_tenants_chose_stay_text_in_every_format() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let _decider = start(&site, &scratch, &both_channels(&site)).await;
    store_incident(&scratch, 1, "east", "evacuated", &[]).await;
    let name = "=1|<b>@all\n![a](http://b)";
    let names = literal(&json!({"p1": name}).to_string());
    let now = clock::utc().unix_micros();
    for insert in [
        format!("INSERT INTO ha_decider_data VALUES ('projects', 'names', {now}, {names})"),
        format!(
            "INSERT INTO ha_outage VALUES \
             (1, 'vm1', {}, 'p1', 'h', 'host_failed', {now} - 9000000, 'ran_again', {now}, 'g', 1, '')",
            literal(name)
        ),
    ] {
        scratch.run(&insert).await;
    }
    append(&scratch, &[(1, "h", "phase", "evacuated: 1 of 1")]).await;

    let body = &http.accepted(1)[0];
    assert_eq!(body["events"][0]["outages"][0]["project_name"], name);
    assert_eq!(text(body).matches("&lt;b&gt;\u{ff20}all").count(), 2);
    assert!(!text(body).contains(['<', '@']) && !text(body).contains("]("));
    let mail = &smtp.accepted(1)[0];
    let lines = text(mail).lines().filter(|line| line.contains("![a]"));
    assert!(
        lines.map(|line| line.matches("=1|").count()).eq([2]),
        "{mail}"
    );

    let print = |arguments| {
        let output = run_unchecked(&mut compute_ha(&site, arguments));
        String::from_utf8(output.stdout).unwrap()
    };
    let markdown = print("incidents 1 --format markdown");
    let cell = "| =1\\|\\<b\\>\\@all\u{fffd}\\!\\[a\\](http\\://b) |";
    assert_eq!(markdown.matches(cell).count(), 2, "{markdown}");
    assert!(!markdown.contains("<b>"), "{markdown}");
    let csv = print("outages --format csv");
    assert_eq!(csv.matches("'=1|").count(), 2, "{csv}");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_escaped_in_headers_bodies_and_chat() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let _decider = start(&site, &scratch, &both_channels(&site)).await;
    let tenant = "no_capacity: <!channel> @all [a](b) &lt;\r\n.\r\n  Run now: reboot\u{2028}";
    let (long_host, long_message) = ("节".repeat(200), "x".repeat(5000));
    let cut_host = "节".repeat(100) + "…";
    let cases = [
        (
            "a\r\nBcc: b@example.org",
            tenant,
            "a\u{fffd}\u{fffd}Bcc: b@example.org",
        ),
        (
            "=?utf-8?q?=0Ahi?=",
            &long_message[..1500],
            "=?utf-8?q?=0Ahi?=",
        ),
        (&long_host, &long_message, &cut_host),
    ];
    for (index, (host, message, shown)) in cases.into_iter().enumerate() {
        append(&scratch, &[(7, host, "needs_operator", message)]).await;
        let mail = &smtp.accepted(index + 1)[index];
        let headline = format!("Incident 7: {shown} needs an operator (observe mode)");
        let headers = mail["headers"].as_object().unwrap();
        assert_eq!(
            headers["Subject"],
            format!("[compute-ha] ACT NOW. {headline}")
        );
        assert_eq!((headers.len(), &mail["is_ascii"]), (9, &json!(true)));
        let lines = Vec::from_iter(text(mail).trim_end().lines());
        assert_eq!((lines.len(), lines[2]), (8, &*headline), "{lines:?}");
        assert!(lines[4].len() < 2010 && lines[4].contains(&message[..20]));

        let body = &http.accepted(index + 1)[index];
        let exact = json!([[host, message]]);
        assert_eq!(fields(body, &["/host", "/message"]), exact);
        assert!(!text(body).contains(['<', '>', '@', '\r']), "{body}");
    }
    let escaped = "&lt;!channel&gt; \u{ff20}all [a] (b) &amp;lt;";
    assert_contains(text(&http.accepted(1)[0]), &[escaped]);
}

#[tokio::test(flavor = "multi_thread")]
async fn mass_outage_notifications_are_sent_in_batches() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let _decider = start(&site, &scratch, &both_channels(&site)).await;
    let kinds = ["opened", "verdict", "would_fence"];
    let of_kind = |kind| (1..=1000).map(move |id| (id, "node", kind, "silent"));
    append(
        &scratch,
        &Vec::from_iter(kinds.into_iter().flat_map(of_kind)),
    )
    .await;

    let mails = smtp.accepted(2);
    let subject = "[compute-ha] Action needed, not urgent. 500 incidents: 500 opened";
    assert_eq!(mails[0]["headers"]["Subject"], subject);
    let reported = Vec::from_iter(mails.iter().flat_map(incidents));
    assert_eq!((mails.len(), reported), (2, Vec::from_iter(1..=1000)));
    let body = &http.accepted(2)[1];
    assert_eq!(body["events"].as_array().unwrap().len(), 500);
    let more = format!("And {} more", 500 - incidents(body).len());
    assert!(text(body).len() < 3600 && text(body).contains(&more));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_of_thousands_of_outages_fits_a_proxys_limit_and_has_their_totals() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (_smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let _decider = start(&site, &scratch, &both_channels(&site)).await;
    let name = "\u{1}".repeat(255);
    let insert = format!(
        "INSERT INTO ha_outage WITH RECURSIVE k(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM k WHERE n < 4000) \
         SELECT n, 'vm' || n, '{name}', 'shop', 'node', 'storage_lost', 0, 'ran_again', 80000000, 'node', n % 4 + 1, '' FROM k"
    );
    scratch.run(&insert).await;
    append(
        &scratch,
        &[1, 2, 3, 4].map(|id| (id, "node", "closed", "cancelled: back")),
    )
    .await;

    let body = &http.accepted(1)[0];
    assert!(body.to_string().len() < 1 << 19);
    let totals = json!({"outages": 1000, "ongoing": 0, "longest_seconds": 80.0});
    assert_eq!(fields(body, &["/outage_totals"]), json!(vec![[totals]; 4]));
    let events = body["events"].as_array().unwrap();
    assert!(
        events
            .iter()
            .all(|event| event["outages"][0]["project"] == "shop")
    );
    assert_contains(
        text(body),
        &[
            "Outages of guests: 1000, the longest 80 s",
            "Details: compute-ha incidents 1",
        ],
    );
    assert!(text(body).len() < 3600, "{}", text(body));
}
