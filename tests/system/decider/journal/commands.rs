//! Tests the operator commands through the `compute-ha` program.

use std::process::{Command as Program, Output, Stdio};

use ha_decider_core::{Basis, Mode};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::cloud::Cloud;
use super::*;
use crate::support::store::on_each_engine;
use crate::support::{program, run_unchecked, wait_until};

/// Runs commands as the operator `ann` on `ctl-2`, in a terminal of 80 columns.
struct Operator(tempfile::TempDir);

impl Operator {
    fn new(scratch: &Scratch) -> Operator {
        let directory = tempfile::tempdir().unwrap();
        let url = scratch.url.expose();
        let config = format!("[DEFAULT]\nhost = ctl-2\n[database]\nconnection = {url}\n");
        std::fs::write(directory.path().join("ha.conf"), config).unwrap();
        Operator(directory)
    }

    /// Builds a `compute-ha` command. In `line`, `_` stands for a space within an argument.
    fn command(&self, line: &str) -> Program {
        let mut command = Program::new(program("compute-ha"));
        command
            .arg("--config-file")
            .arg(self.0.path().join("ha.conf"));
        command.args(line.split(' ').map(|word| word.replace('_', " ")));
        command.env("SUDO_USER", "ann").env("COLUMNS", "80");
        command
    }

    /// Runs a command that must succeed, and returns its output with all white space collapsed to single spaces.
    #[track_caller]
    fn text(&self, line: &str) -> String {
        let text = crate::support::run(&mut self.command(line));
        println!("$ compute-ha {line}\n{text}");
        for row in text.lines() {
            assert!(row.chars().count() <= 80, "too wide: {row}");
            assert!(!row.contains(char::is_control), "{row:?}");
        }
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let text = crate::support::run(self.command(line).args(["--format", "json"]));
        serde_json::from_str(&text).unwrap()
    }

    #[track_caller]
    fn shows(&self, line: &str, parts: &[&str]) {
        let text = self.text(line);
        for part in parts {
            assert!(text.contains(part), "{line}: no {part:?} in {text}");
        }
    }

    #[track_caller]
    fn fails(&self, line: &str, code: i32, why: &str) {
        println!("$ compute-ha {line}");
        assert_failed(&run_unchecked(&mut self.command(line)), code, why);
    }

    #[track_caller]
    fn repeat_until_accepted(&self, line: &str) {
        wait_until(line, || {
            let output = run_unchecked(&mut self.command(line));
            output
                .status
                .success()
                .then_some(())
                .ok_or(format!("{output:?}"))
        });
    }

    /// Waits until a command's JSON output has `expected` at `pointer`.
    #[track_caller]
    fn wait_for(&self, line: &str, pointer: &str, expected: &str) {
        wait_until(&format!("{pointer} to be {expected}"), || {
            let found = self.json(line);
            let matches = found.pointer(pointer) == Some(&json!(expected));
            matches.then_some(()).ok_or(format!("{found:#}"))
        });
    }
}

#[track_caller]
fn assert_failed(output: &Output, code: i32, why: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    println!("{error}");
    assert!(error.contains(why), "no {why:?} in {error}");
    assert_eq!(
        (output.status.code(), &*output.stdout),
        (Some(code), &[][..])
    );
}

on_each_engine! {
    async fn operator_commands_move_incidents_from_approval_to_recovery(scratch: Scratch) {
        let (cloud, ann) = (Cloud::start(&scratch, Mode::Approve).await, Operator::new(&scratch));
        ann.shows("incidents", &["Leader ctl-1, mode approve", "No incident is open"]);
        ann.shows("approve --all", &["no incident needs approval"]);
        ann.shows("explain NODE-1", &["Verdict healthy", "identity CLOSED", "confirm-identity node-1.example"]);
        ann.fails("confirm-identity node-5", 1, "no fence device is configured");
        assert_eq!(ann.json("confirm-identity node-1")["host"], "node-1.example");

        for node in [1, 2] {
            cloud.lose_storage(node);
            ann.wait_for(&format!("incidents --host node-{node}"), "/incidents/0/state", "needs_operator");
        }
        ann.wait_for("incidents 1", "/incident/needs/0/code", "approval");
        ann.wait_for("incidents 2", "/incident/needs/1/code", "approval");
        ann.shows("explain node-1", &["failed_storage", "identity open", "To open: compute-ha approve 1", "Incident 1"]);
        ann.fails("approve 1 99", 1, "no incident 99");
        ann.fails("recover 1", 1, "has not been fenced");
        ann.fails("confirm-off 1 --reason guess", 1, "is not off");
        assert_eq!(ann.json("incidents 1")["incident"]["approval"], Value::Null);

        assert_eq!(ann.json("approve 2 2 --until 5min")["incidents"], json!([2]));
        ann.shows("approve --all --reason switch_is_down", &["node-1.example is approved"]);
        let approval = |id| ann.json(&format!("incidents {id}"))["incident"]["approval"].clone();
        let minutes = |approval: Value| {
            let until = UtcTime::parse(approval["until"].as_str().unwrap()).unwrap();
            (until.seconds_since(clock::utc()) / 60.0).ceil()
        };
        assert_eq!([1, 2].map(|id| minutes(approval(id))), [60.0, 5.0]);
        ann.wait_for("incidents 1", "/incident/phase", "fencing");

        cloud.power_off(1);
        ann.repeat_until_accepted("confirm-off 1 --reason pulled_the_plug");
        ann.wait_for("incidents 1", "/incident/phase", "evacuating");
        ann.wait_for("incidents 1", "/incident/instances/0/id", "00000000-0000-0000-0000-000000000001");
        ann.shows("incidents 1", &["confirmed by ann@ctl-2", "switch is down", "pulled the plug", r#""web\u{1b}[2J\n🔥""#]);
        ann.repeat_until_accepted("recover 1");
        assert_eq!(ann.json("incidents 1")["incident"]["phase"], "recovering");

        ann.shows("abandon 2 --reason false_alarm", &["incident 2 is abandoned"]);
        ann.fails("abandon 2 --reason again", 1, "incident 2 is closed");
        ann.shows("incidents", &["Incident 1 on node-1.example", "Incident 2 on node-2.example: abandoned"]);
        assert_eq!(ann.json("incidents --since now")["incidents"].as_array().unwrap().len(), 1);
    }

    async fn explain_reads_past_verdicts_from_the_journal_without_a_decider(scratch: Scratch) {
        let (mut cloud, ann) = (Cloud::start(&scratch, Mode::Observe).await, Operator::new(&scratch));
        ann.text("confirm-identity node-1");
        cloud.lose_storage(1);
        wait_until("the fence that auto mode would start", || {
            let found = ann.json("incidents");
            let matches = found["incidents"][0]["would_fence_at"].is_string();
            matches.then_some(()).ok_or(format!("{found:#}"))
        });
        ann.fails("approve 1", 1, "observe mode");
        let during = clock::utc();
        cloud.heal(1);
        ann.wait_for("incidents 1", "/incident/state", "cancelled");
        cloud.freeze().await;
        scratch.run("DELETE FROM ha_decider").await;

        ann.shows("incidents", &["No decider is running", "auto mode would have fenced it after", "Returned by itself after"]);
        ann.shows("incidents 1", &["Timeline on"]);
        ann.shows("explain node-1", &["Warning no decider is running", "Verdict healthy", "from the journal"]);
        let past = format!("explain node-1 --at {during}");
        ann.shows(&past, &["Verdict failed_storage", "compute-ha incidents 1"]);
        let json = ann.json(&past);
        assert_eq!(json!([json["source"], json["incident_id"]]), json!(["journal", 1]));
        ann.fails("explain node-1 --at 1h", 1, "no assessment of this host at or before");
        ann.fails("explain node-3", 1, "no decider is running, and the journal has no assessment");
        ann.fails("abandon 1 --reason late", 1, "no decider is running; nothing was changed");

        let bases = scratch.query_lines("SELECT basis FROM ha_assessment").await;
        let entries = scratch.query_lines("SELECT id FROM ha_journal WHERE assessment IS NOT NULL").await;
        assert!((1..entries.len()).contains(&bases.len()), "the entries of one step share a basis");
        for json in bases {
            let basis: Basis = serde_json::from_str(&json).unwrap();
            assert_eq!(basis.case.assess(), basis.assessment);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unanswered_or_interrupted_command_is_withdrawn() {
    let scratch = Scratch::sqlite();
    let mut cloud = Cloud::start(&scratch, Mode::Approve).await;
    cloud.freeze().await;
    let (ann, reader) = (Operator::new(&scratch), journal(&scratch.url));
    let [interrupted, unanswered] = [(); 2].map(|()| {
        let mut command = ann.command("confirm-off 1 --reason unplugged");
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    });
    wait_for("both commands", async || {
        (reader.pending_commands().await.unwrap().len() == 2).then_some(())
    });
    kill(
        Pid::from_raw(interrupted.id().cast_signed()),
        Signal::SIGINT,
    )
    .unwrap();
    let output = interrupted.wait_with_output().unwrap();
    assert_failed(&output, 1, "interrupted; nothing was changed");
    assert_eq!(reader.pending_commands().await.unwrap().len(), 1);
    let output = unanswered.wait_with_output().unwrap();
    assert_failed(
        &output,
        1,
        "no decider answered within 10 s; nothing was changed",
    );
    let expiries = scratch
        .query_lines("SELECT expires_at FROM ha_command")
        .await;
    assert_eq!(expiries, ["0", "0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_is_refused_before_anything_is_queued() {
    let scratch = Scratch::sqlite();
    let ann = Operator::new(&scratch);
    ann.fails("incidents", 1, "does not exist");
    let _cloud = Cloud::start(&scratch, Mode::Approve).await;
    for (line, code, why) in [
        ("approve", 2, "required"),
        ("approve 1 --all", 2, "cannot be used with"),
        ("approve node-1", 1, "the host has no open incident"),
        ("approve 1 --until 90", 2, "needs a unit"),
        ("approve 1 --until -1h", 1, "not in the future"),
        ("approve 1 --until 25h", 1, "more than 24 hours"),
        ("confirm-off 1", 2, "--reason"),
        ("abandon 1 --reason _", 2, "1 to 255 characters"),
        ("recover 0", 2, "expected an incident ID"),
        (
            "confirm-identity node-1.exampel",
            1,
            "did you mean node-1.example",
        ),
        ("explain a\u{1b}b", 1, "unknown host a\u{fffd}b"),
        ("explain node-1 --at +1h", 1, "in the future"),
        ("incidents 18446744073709551615", 1, "no such incident"),
        ("incidents 1 --host node-1", 2, "cannot be used with"),
        ("incidents --host nowhere", 1, "unknown host nowhere"),
        ("incidents --since +1h", 1, "in the future"),
    ] {
        ann.fails(line, code, why);
    }
    assert_eq!(
        scratch.query_lines("SELECT count(*) FROM ha_command").await,
        ["0"]
    );
}
