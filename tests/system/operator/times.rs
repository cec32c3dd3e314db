//! Tests that every option and API parameter that takes a time accepts the same formats.

use std::process::Command;

use ha_support::clock;

use super::served::collector_on;
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::store::{on_each_engine, reading};
use crate::support::{program, run_unchecked, wait_for};

const TOKEN: &str = "a-token-of-no-value-at-all";

on_each_engine! {
    async fn events_history_and_the_api_accept_the_same_times(scratch: Scratch) {
        let site = Loopback::new();
        let dashboard = format!("{}:8780", site.ip);
        let options = format!("[dashboard]\nhttp_listen = {dashboard}\ntoken = {TOKEN}");
        let _collector = collector_on(&site, &scratch, &options).await;
        let sent = clock::utc().before(600.0);
        let mut sample = reading(1);
        sample.timestamp = Some(sent);
        scratch.open().await.store(&[sample]).await.unwrap();
        let insert = format!(
            "INSERT INTO ha_notification (message_id, sent_at, event, host, reason) \
             VALUES ('m', {}, 'service.disabled', 'node-1', 'fan broken')",
            sent.unix_micros()
        );
        scratch.run(&insert).await;
        let command = |arguments: &[&str]| {
            let mut command = Command::new(program("compute-ha"));
            command.args(arguments).arg("--config-file");
            command.arg(site.path("collector.conf"));
            command
        };
        let output = |command: &mut Command| {
            let output = run_unchecked(command);
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        let api = |since: &str| {
            let url = format!("http://any:{TOKEN}@{dashboard}/v1/events");
            let since = format!("since={since}");
            output(Command::new("curl").args(["-sG", "--data-urlencode", &since, &url]))
        };
        let _server = Process::start(&mut command(&["serve"]), &site.path("serve.log"));
        wait_for("the API", || api("1h").contains("fan broken").then_some(()));

        let earlier = sent.before(60.0);
        let with_zone = format!("{} UTC", earlier.to_second_text());
        let unix = format!("@{}", earlier.unix_millis() / 1000);
        for (since, is_included) in [
            ("-1h", true),
            ("1 hour ago", true),
            ("yesterday", true),
            (&with_zone, true),
            (&unix, true),
            ("-1min", false),
        ] {
            let filter = format!("timestamp>{since}");
            for (found, marker) in [
                (output(&mut command(&["events", "--since", since])), "fan"),
                (output(&mut command(&["samples", "-q", &filter])), "node-1"),
                (api(since), "fan"),
            ] {
                assert_eq!(found.contains(marker), is_included, "{since}: {found}");
                assert!(!found.contains("invalid"), "{since}: {found}");
            }
        }
        let zone = "2026-03-01 02:00 CET";
        for found in [
            output(&mut command(&["events", "--until", zone])),
            api(zone),
        ] {
            assert!(found.contains("time zone"), "{found}");
        }
    }
}
