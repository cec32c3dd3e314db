//! Tests that the commands which name a host resolve another spelling of its name, or refuse it.

use std::fs;
use std::process::Command;

use crate::operator::dashboard::{PORT, get, serve};
use crate::operator::served::collector_on;
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::store::{EPOCH, Scratch, on_each_engine, reading_of};
use crate::support::{program, run_unchecked};

/// Starts a collector that knows one host named `node-1`, and two named `twin`.
async fn start(site: &Loopback, scratch: &Scratch) -> Process {
    let collector = collector_on(site, scratch, "").await;
    let readings =
        ["node-1.example.org", "twin.east", "twin.west"].map(|host| reading_of(host, EPOCH, 1));
    scratch.open().await.store(&readings).await.unwrap();
    collector
}

/// Runs `compute-ha`, and asserts its exit code and a part of its output.
#[track_caller]
fn expect(site: &Loopback, arguments: &[&str], code: i32, text: &str) {
    let mut command = Command::new(program("compute-ha"));
    command
        .env("OS_COLLECTOR__HOST_KEYS_FILE", site.path("keys"))
        .args(arguments)
        .arg("--config-file")
        .arg(site.path("collector.conf"));
    let output = run_unchecked(&mut command);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
    assert!(printed.contains(text), "{arguments:?}: {printed}");
}

on_each_engine! {
    async fn a_key_is_retired_and_issued_only_under_the_name_that_its_host_reports(scratch: Scratch) {
        let site = Loopback::new();
        let _collector = start(&site, &scratch).await;
        expect(&site, &["key", "rotate"], 0, "added master key 1");

        expect(
            &site,
            &["key", "issue", "node-1"],
            1,
            "use node-1.example.org",
        );
        expect(
            &site,
            &["key", "issue", "node-1", "--exact"],
            0,
            "node-1 1 ",
        );
        expect(&site, &["key", "issue", "twin.east"], 0, "twin.east 1 ");
        expect(&site, &["key", "issue", "new"], 0, "new 1 ");

        for (arguments, code, text) in [
            (&["twin"][..], 1, "fits several hosts"),
            (&["removed"], 1, "unknown host removed"),
            (&["two words", "--exact"], 1, "invalid host name"),
            (&["removed", "--exact"], 0, "retired key 1 of removed;"),
            (&["NODE-1"], 0, "retired key 1 of node-1.example.org;"),
        ] {
            let arguments = [&["key", "retire", "1", "--host"], arguments].concat();
            expect(&site, &arguments, code, text);
        }
        let keys = fs::read_to_string(site.path("keys")).unwrap();
        let retired: Vec<_> = keys
            .lines()
            .filter(|line| line.starts_with("retired"))
            .collect();
        assert_eq!(
            retired,
            ["retired 1 removed", "retired 1 node-1.example.org"]
        );
    }

    async fn commands_and_the_api_resolve_a_short_name_and_refuse_an_ambiguous_one(scratch: Scratch) {
        let site = Loopback::new();
        let _collector = start(&site, &scratch).await;
        let ip = site.ip.to_string();
        let command = Command::new(program("compute-ha"));
        let _dashboard = serve(
            command,
            &site.path("collector.conf"),
            &ip,
            &site.path("serve.log"),
        );
        for (path, expected) in [
            ("/v1/events", 400),
            ("/events", 200),
            ("/v1/instances", 400),
        ] {
            let (status, body) = get(&format!("http://{ip}:{PORT}{path}?host=twin"), &[]);
            assert_eq!(status, expected, "{path}");
            assert!(body.contains("fits several hosts"), "{body}");
        }

        for command in [
            "events --host",
            "explain",
            "incidents --host",
            "reset-identity",
            "maintenance --end",
        ] {
            let arguments: Vec<_> = command.split(' ').chain(["twin"]).collect();
            expect(&site, &arguments, 1, "fits several hosts");
        }
        expect(&site, &["forget", "--force", "twin"], 1, "unknown host");
        expect(
            &site,
            &["reset-identity", "node-1"],
            0,
            "for node-1.example.org",
        );
        expect(
            &site,
            &["forget", "--force", "node-1"],
            0,
            "removed node-1.example.org",
        );
    }
}
