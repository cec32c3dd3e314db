//! Tests the commands that concern many hosts at once.

use std::io;
use std::process::Command;

use serde_json::json;

use super::served::{decider_on, printed, run_on};
use crate::decider::decide::evidence::fleet::{Fleet, GATEWAY};
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the exit code of a `compute-ha` command, and all that it printed.
fn attempt(scratch: &Scratch, line: &str) -> (Option<i32>, String) {
    let output = run_on(scratch, "compute-ha", &words(line));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text)
}

/// Runs a `compute-ha` command whose reader has gone, as after `| head`.
fn exit_code_if_unread(scratch: &Scratch, line: &str) -> Option<i32> {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(program("compute-ha"));
    command
        .args(words(line))
        .args(["--config-file", "/dev/null"]);
    command.env("OS_DATABASE__CONNECTION", scratch.url.expose());
    command.stdout(writer).status().unwrap().code()
}

on_each_engine! {
    async fn a_pause_shows_everywhere_and_ends_by_itself(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(2).await;
        let (code, text) = attempt(&fleet.scratch, "pause --until 1min --reason cabling");
        assert!(code == Some(1) && text.contains("no decider is running"), "{text}");
        let directory = tempfile::tempdir().unwrap();
        let _decider = decider_on(&fleet.scratch, directory.path());
        let (code, text) = attempt(&fleet.scratch, "pause --until 8d --reason cabling");
        assert!(code == Some(1) && text.contains("more than 168 hours"), "{text}");

        printed(&fleet.scratch, &words("pause --until 5s --reason cabling"));
        for (line, expected_code) in [("pause", 0), ("status", 0), ("status --problems", 3), ("incidents", 0), ("explain steady-1", 0)] {
            let (code, text) = attempt(&fleet.scratch, line);
            assert!(code == Some(expected_code) && text.contains("cabling"), "{line}: {text}");
        }
        fleet.run(5).await;
        let (code, text) = attempt(&fleet.scratch, "status --problems");
        assert_eq!(code, Some(0), "{text}");
        assert_eq!(printed(&fleet.scratch, &["pause"]), "fencing is not paused\n");
    }

    async fn key_changes_are_journalled_with_their_author_and_reason(scratch: Scratch) {
        scratch.open().await;
        let directory = tempfile::tempdir().unwrap();
        for line in ["key rotate", "key rotate --reason yearly", "key retire 1 --force --reason stolen"] {
            let mut command = Command::new(program("compute-ha"));
            command.args(words(line)).args(["--config-file", "/dev/null"]);
            command.env("OS_DATABASE__CONNECTION", scratch.url.expose());
            run(command.env("OS_COLLECTOR__HOST_KEYS_FILE", directory.path().join("keys")));
        }
        let events = printed(&scratch, &words("events --kind operator_action --format json"));
        for part in ["has added a master key: yearly", "has retired key 1: stolen"] {
            assert!(events.contains(part) && events.contains('@'), "{events}");
        }
    }

    async fn maintenance_takes_several_hosts_or_a_tag_and_none_if_a_name_is_wrong(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        for (host, rack) in [("a", "r1"), ("b", "r1"), ("c", "r2")] {
            fleet.node(host).set("compute.heartbeat", host, 0.0, json!({"user_metadata": {"rack": rack}}));
        }
        fleet.run(2).await;
        for (line, code, expected) in [
            ("a nobody --until 1h --reason x", 1, "No"),
            ("--tag rack:r9 --until 1h --reason x", 1, "No"),
            ("--tag rack:r1 --until 1h --reason x", 0, "a: b:"),
            ("c steady-1 --until 1h --reason x", 0, "a: b: c: steady-1:"),
            ("c --tag rack=r1 --end", 0, "steady-1:"),
        ] {
            let (found, text) = attempt(&fleet.scratch, &format!("maintenance {line}"));
            assert_eq!(found, Some(code), "{line}: {text}");
            let list = printed(&fleet.scratch, &["maintenance"]);
            let hosts: Vec<_> = list.lines().filter_map(|line| line.split(' ').next()).collect();
            assert_eq!(hosts.join(" "), expected, "{line}");
        }
    }

    async fn maintenance_changes_every_host_or_none_whoever_reads_its_output(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(2).await;
        let line = "maintenance steady-1 steady-2 --until 1h --reason x";
        fleet.scratch.refuse("INSERT", "ha_maintenance", "NEW.observer = 'steady-2' AND NEW.reason = 'refused'").await;
        assert_eq!(attempt(&fleet.scratch, &line.replace(" x", " refused")).0, Some(1));
        assert!(printed(&fleet.scratch, &["maintenance"]).starts_with("No"));

        assert_eq!(exit_code_if_unread(&fleet.scratch, line), Some(0));
        assert_eq!(printed(&fleet.scratch, &["maintenance"]).lines().count(), 2);
    }

    async fn problems_set_the_exit_code_even_if_nobody_reads_them(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("cut").set("storage_connectivity", "cut", 0.0, json!({}));
        fleet.run(4).await;
        assert_eq!(exit_code_if_unread(&fleet.scratch, "status --problems"), Some(3));
    }

    async fn events_of_one_host_blame_the_collector_for_a_gap_of_all_hosts(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("third");
        fleet.run(5).await;
        fleet.has_collector = false;
        fleet.run(20).await;
        fleet.has_collector = true;
        fleet.run(5).await;
        let away = fleet.agents.remove("third").unwrap();
        fleet.run(20).await;
        fleet.agents.insert("third".to_owned(), away);
        fleet.run(5).await;

        for (host, own_gaps) in [("steady-1", 0), ("third", 1)] {
            let text = printed(&fleet.scratch, &["events", "--host", host, "--format", "json"]);
            let found = ["the collector or its network", "stopped reporting"].map(|words| text.matches(words).count());
            assert_eq!(found, [1, own_gaps], "{text}");
        }
    }

    async fn status_has_details_only_for_named_hosts_and_those_in_trouble(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("cut").set("storage_connectivity", "cut", 0.0, json!({}));
        fleet.run(4).await;
        for (line, hosts, detailed) in [("status", 3, 1), ("status --details", 3, 3), ("status steady-1", 1, 1)] {
            let text = printed(&fleet.scratch, &words(line));
            let (_, table) = text.split_once("\nHOST ").unwrap();
            let found = (table.matches(" ago ").count(), table.matches(GATEWAY).count());
            assert_eq!(found, (hosts, detailed), "{text}");
        }
        let (code, text) = attempt(&fleet.scratch, "status stedy-1");
        assert!(code == Some(1) && text.contains("did you mean steady-1"), "{text}");
    }
}
