//! Tests the fence agent protocol and process handling, using scripts that imitate misbehaving agents.

use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use ha_decider_core::{FailureKind, Power};
use ha_fence::{DevicesFile, Fencer};
use nix::sys::signal::Signal;

use super::Site;
use crate::support::process::Process;
use crate::support::{LIMIT, wait_for};

/// A fence agent script that starts a child process, records both process IDs and hangs.
const HANGS: &str = "cat >/dev/null; sleep 100 & echo $$ $! >new; mv new pids; wait";

fn wait_for_start(site: &Site) -> String {
    wait_for("the agent to start", || {
        fs::read_to_string(site.path("pids")).ok()
    })
}

fn wait_for_end(site: &Site) {
    for pid in wait_for_start(site).split_whitespace() {
        wait_for("the agent's processes to end", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.map_or(true, |stat| stat.contains(") Z "))
                .then_some(())
        });
    }
}

#[tokio::test]
async fn power_state_requires_a_matching_exit_code_and_status_line() {
    let site = Site::new();
    for (body, expected) in [
        ("echo Status: ON", Some(Power::On)),
        ("echo notice; echo Status: OFF; exit 2", Some(Power::Off)),
        ("exit 2", None),
        ("exit 0", None),
        ("echo Status: OFF", None),
        ("echo Status: ON; exit 2", None),
        ("echo Status: OFF; exit 1", None),
        ("echo Status: OFFLINE; exit 2", None),
        ("echo Status: OFF >&2; exit 2", None),
        ("echo Status: ON; echo Status: OFF; exit 2", None),
        ("echo Status: OFF; kill -INT $$", None),
    ] {
        let (fencer, ids) = site.fencer(&format!("{{agent: {}}}", site.script("agent", body)));
        assert_eq!(
            fencer.power_status("n", &ids[0]).await.ok(),
            expected,
            "{body}"
        );
    }
}

#[tokio::test]
async fn option_values_reach_the_fence_agent_unchanged() {
    let site = Site::new();
    let python = "import sys; sys.path.append('/usr/share/fence'); import fencing; \
                  print(fencing.process_input(['passwd'])['--password'], end='')";
    let agent = site.script(
        "agent",
        &format!("env >env; /usr/bin/python3 -c \"{python}\" >password"),
    );
    for (yaml, expected) in [
        ("0123", "0123"),
        ("no", "no"),
        ("null", "null"),
        ("1e3", "1e3"),
        ("a=b#c", "a=b#c"),
        ("pässwörd", "pässwörd"),
        ("' a '", " a "),
        ("'\"a\"'", "\"a\""),
    ] {
        let (fencer, ids) = site.fencer(&format!("{{agent: {agent}, password: {yaml}}}"));
        fencer.power_off("n", &ids[0]).await.unwrap();
        assert_eq!(fs::read_to_string(site.path("password")).unwrap(), expected);
    }
    assert!(env::var_os("CARGO_MANIFEST_DIR").is_some());
    assert!(
        !fs::read_to_string(site.path("env"))
            .unwrap()
            .contains("CARGO_MANIFEST_DIR")
    );
}

#[tokio::test]
async fn errors_are_one_short_line_without_secrets() {
    let site = Site::new();
    for (body, expected) in [
        (
            "tr '\\n' ' ' >&2; exit 1",
            "exit code 1: action=off community=*** password=***",
        ),
        (
            "echo 'url?p=hunter2%26swordfish' >&2; exit 1",
            "url?p=***%26***",
        ),
        ("printf '\\033[2J%0900d' 0; exit 1", "\u{fffd}[2J000"),
        ("yes", "more than 256 KiB"),
    ] {
        let agent = site.script("agent", body);
        let (fencer, ids) = site.fencer(&format!(
            "{{agent: {agent}, password: hunter2&swordfish, community: xy}}"
        ));
        let failure = fencer.power_off("n", &ids[0]).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::Unknown);
        assert!(
            failure.message.contains(expected) && failure.message.len() < 300,
            "{failure}"
        );
    }
}

#[tokio::test]
async fn request_counts_as_not_sent_only_if_no_agent_ran() {
    let site = Site::new();
    let works = site.script("agent", "touch ran");
    let (fencer, ids) = site.fencer(&format!(
        "{{agent: fence_absent}}, [{{agent: fence_gone}}, {{agent: {works}}}]"
    ));
    for (host, level) in [("n", ids[0].as_str()), ("n", "stale"), ("other", &ids[1])] {
        assert_eq!(
            fencer.power_off(host, level).await.unwrap_err().kind,
            FailureKind::NotSent
        );
    }
    assert!(!site.path("ran").exists());
    assert_eq!(
        fencer.power_off("n", &ids[1]).await.unwrap_err().kind,
        FailureKind::Unknown
    );
    assert!(site.path("ran").exists());
}

#[tokio::test]
async fn a_timeout_kills_the_process_group() {
    let site = Site::new();
    let device = format!("{{agent: {}}}", site.script("agent", HANGS));
    let (fencer, ids) = site.fencer_within(Duration::from_secs(2), &device);
    let failure = fencer.power_off("n", &ids[0]).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Unknown);
    assert_eq!(failure.message, "agent: off: timed out after 2 s");
    wait_for_end(&site);
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_call_kills_the_process_group() {
    let site = Site::new();
    let device = format!("{{agent: {}}}", site.script("agent", HANGS));
    let (fencer, ids) = site.fencer_within(LIMIT * 3, &device);
    let call = tokio::spawn(async move { fencer.power_off("n", &ids[0]).await });
    wait_for_start(&site);
    call.abort();
    wait_for_end(&site);
}

#[tokio::test]
async fn leftover_child_processes_of_a_fence_agent_are_killed() {
    let site = Site::new();
    let agent = site.script("agent", "sleep 100 & echo $! >pids");
    let (fencer, ids) = site.fencer(&format!("{{agent: {agent}}}"));
    fencer.power_off("n", &ids[0]).await.unwrap();
    wait_for_end(&site);
}

/// This test re-executes its own binary, and the child process plays the role of the daemon.
#[tokio::test]
async fn agents_do_not_outlast_a_killed_or_frozen_daemon() {
    if let (Ok(path), Ok(seconds)) = (env::var("FENCE_TEST_FILE"), env::var("FENCE_TEST_TIMEOUT")) {
        let file = DevicesFile::load(path.as_ref()).unwrap();
        let fencer = Fencer::new(&file, ["n"], Duration::from_secs(seconds.parse().unwrap()));
        fencer.check("n").await.unwrap();
        return;
    }
    for (signal, timeout) in [(Signal::SIGKILL, "90"), (Signal::SIGSTOP, "3")] {
        let site = Site::new();
        site.fencer(&format!("{{agent: {}}}", site.script("agent", HANGS)));
        let daemon = Process::start(
            Command::new(env::current_exe().unwrap())
                .arg("agents_do_not_outlast_a_killed_or_frozen_daemon")
                .env("FENCE_TEST_FILE", site.path("fence_devices.yaml"))
                .env("FENCE_TEST_TIMEOUT", timeout),
            &site.path("log"),
        );
        wait_for_start(&site);
        daemon.signal(signal);
        wait_for_end(&site);
    }
}
