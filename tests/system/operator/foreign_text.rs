//! Tests that names which others have chosen stay text in advice, commands and spreadsheets.

use std::process::Command;

use ha_decider_core::Mode;
use serde_json::json;

use super::served::{Served, printed};
use crate::decider::decide::evidence::fleet::Fleet;
use crate::decider::journal::cloud::Cloud;
use crate::support::store::{about, on_each_engine, reading};
use crate::support::{run, wait_until};

/// Returns the arguments that a shell passes to `compute-ha` for a pasted command.
fn pasted_arguments(command: &str) -> Vec<String> {
    let script = format!(r#"compute-ha() {{ printf '%s\n' "$@"; }}; {command}"#);
    let output = run(Command::new("bash").args(["-c", &script]));
    output.lines().map(str::to_owned).collect()
}

on_each_engine! {
    async fn a_pasted_command_names_exactly_its_host(scratch: Scratch) {
        let host = "-node$(echo${IFS}run).rack-a12.dc-frankfurt-1.region-west.cloud.example.org";
        let cloud = Cloud::with_first_host(&scratch, Cloud::policy(Mode::Approve), host).await;
        cloud.lose_storage(1);
        let commands = wait_until("advice", || {
            let text = printed(&scratch, &["incidents"]);
            let commands = Vec::from_iter(text.split('`').skip(1).step_by(2).map(str::to_owned));
            commands.iter().any(|command| command.contains("node$")).then_some(commands).ok_or(text)
        });
        for command in commands.iter().filter(|command| command.contains("node$")) {
            assert!(pasted_arguments(command).ends_with(&["--".to_owned(), host.to_owned()]), "{command}");
        }
    }

    async fn an_instance_name_cannot_pose_as_advice(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        let metadata = json!({"name": "web; run `compute-ha forget n1`", "disks": ["rbd:vms"]});
        let agent = fleet.node("n1");
        agent.set("instance.state", "uuid-1", 1.0, metadata);
        agent.set("storage_connectivity", "n1", 0.0, json!({}));
        fleet.run(3).await;
        let served = Served::start(&fleet.scratch.url);
        let words = served.json("/v1/fleet")["problems"][0]["words"].take();
        let (_, name) = words.as_str().unwrap().split_once("affected instances: ").unwrap();
        assert!(name.starts_with("\"web; run") && name.ends_with('"') && !name.contains('`'), "{name}");
    }

    async fn no_csv_cell_is_a_formula(scratch: Scratch) {
        let names = ["=1+1", "+1+1", "-1+1", "@A1", "a;=1+1"];
        let readings = Vec::from_iter((1..).zip(names).map(|(seq, name)| about("m", name, -2.0, reading(seq))));
        scratch.open().await.store(&readings).await.unwrap();
        for command in ["samples", "meters", "resources"] {
            let csv = printed(&scratch, &[command, "--format", "csv"]);
            let cells = Vec::from_iter(csv.split([',', '\r', '\n']));
            for expected in ["'=1+1", "'+1+1", "'-1+1", "'@A1", "\"a;=1+1\""] {
                assert!(cells.contains(&expected), "no {expected} in {csv}");
            }
            assert!(!csv.contains("'-2"), "a number stays one: {csv}");
        }
    }
}
