//! Tests how lifecycle events of real guests reach the database, with a real libvirt, agent and collector.
//!
//! The polling interval is one hour. After the initial poll, every stored reading is therefore triggered by an event.

use std::collections::BTreeMap;
use std::process::Command;

use ha_model::instance_state_name;
use serde_json::Value as Json;

use crate::support::guest::{Disk, Guest, Key, Nova};
use crate::support::hypervisor::Hypervisor;
use crate::support::loopback::{HOST, Loopback};
use crate::support::process::Process;
use crate::support::{query, wait_until};

const SOURCES: &str = "    - name: ha_slow
      interval: 3600
      meters: [instance.state, instance.round, instance, power.state]
      sinks: [ha_sink]
";
const OTHER_HOST: &str = "node-2";
/// A guest that never runs. Its events serve as synchronisation markers in the event stream.
const MARKER: &str = "marker";

/// A compute node: a hypervisor with guests, and the agent that monitors them.
struct Node {
    host: &'static str,
    agent: Process,
    libvirt: Hypervisor,
    uuids: BTreeMap<String, String>,
    /// The number of history entries already checked for each guest.
    checked: BTreeMap<String, usize>,
    markers: usize,
}

/// A stored reading. For meters other than `instance.state`, only the numeric values and the metadata are meaningful.
#[derive(Debug, Clone)]
struct Stored {
    /// The reading as `STATE (REASON)`, followed by `: EVENT DETAIL` if an event triggered it.
    text: String,
    seq: u64,
    metadata: Json,
}

impl Node {
    /// Defines all guests, starts those in `run`, and then starts the agent. Returns after the first poll, which
    /// reports every guest.
    fn new(site: &Loopback, host: &'static str, run: &[Guest], define: &[Guest]) -> Self {
        let libvirt = Hypervisor::new();
        let marker = Guest::idle(MARKER);
        let guests: Vec<&Guest> = run.iter().chain(define).chain([&marker]).collect();
        for guest in &guests {
            libvirt.define(guest);
        }
        for guest in run {
            libvirt.virsh(&["start", &guest.name]);
        }
        for guest in run.iter().filter(|guest| guest.disk.is_some()) {
            libvirt.wait_for_boots(&guest.name, 1);
        }
        let uuids: BTreeMap<String, String> = guests
            .iter()
            .map(|guest| (guest.name.clone(), guest.uuid.clone()))
            .collect();
        let lines = format!(
            "[compute]\nlibvirt_uri = {}\ncluster = rack-7\nhost_tags = zone:north\n",
            libvirt.read_only_uri()
        );
        let node = Node {
            host,
            agent: site.custom_agent(host, SOURCES, &lines),
            libvirt,
            checked: uuids.keys().map(|name| (name.clone(), 1)).collect(),
            uuids,
            markers: 0,
        };
        node.wait_for_rounds(site, &[guests.len()]);
        node
    }

    /// Registers a guest that will appear on this node later.
    fn register(&mut self, guest: &Guest) {
        self.uuids.insert(guest.name.clone(), guest.uuid.clone());
        self.checked.insert(guest.name.clone(), 0);
    }

    /// Waits until the list of instance counts, one for each poll since the agent started, equals `counts`.
    #[track_caller]
    fn wait_for_rounds(&self, site: &Loopback, counts: &[usize]) {
        wait_until("complete rounds", || match self.rounds(site) {
            rounds if rounds == counts => Ok(()),
            rounds => Err(format!("{}: {rounds:?}, not {counts:?}", self.host)),
        });
    }

    fn rounds(&self, site: &Loopback) -> Vec<usize> {
        let rows = query(
            &site.database(),
            &format!(
                "SELECT s.volume FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = 'instance.round' AND r.resource_id = '{}' ORDER BY s.id",
                self.host
            ),
        );
        let volume = |row: &Json| serde_json::from_value::<f64>(row["volume"].clone()).unwrap();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        rows.iter().map(|row| volume(row) as usize).collect()
    }

    fn uuid(&self, name: &str) -> &str {
        &self.uuids[name]
    }

    /// Returns a guest's `instance.state` readings from this node's agent, in arrival order.
    fn history(&self, site: &Loopback, name: &str) -> Vec<Stored> {
        let rows = query(
            &site.database(),
            &format!(
                "SELECT s.volume, r.resource_metadata AS metadata, 0 AS seq FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = 'instance.state' AND r.resource_id = '{}' ORDER BY s.id",
                self.uuid(name)
            ),
        );
        let all = rows.iter().map(stored);
        all.filter(|one| one.metadata["node"] == self.host)
            .collect()
    }

    /// Returns a resource's current reading for a meter from `ha_present`.
    #[track_caller]
    fn current(&self, site: &Loopback, meter: &str, resource: &str) -> Stored {
        let rows = query(
            &site.database(),
            &format!(
                "SELECT value AS volume, metadata, seq FROM ha_present WHERE observer = '{}' AND meter = '{meter}' AND resource = '{resource}'",
                self.host
            ),
        );
        assert_eq!(rows.len(), 1, "{meter} of {resource} on {}", self.host);
        stored(&rows[0])
    }

    /// Waits until all libvirt events so far are stored. It triggers an event on the marker guest and waits for that
    /// event's reading. Events arrive in order, so all earlier events are then stored too.
    #[track_caller]
    fn sync_with_marker(&mut self, site: &Loopback) {
        self.markers += 1;
        let xml = self.libvirt.path(&format!("{MARKER}.xml"));
        self.libvirt.virsh(&["define", &xml.display().to_string()]);
        wait_until("the marker event", || {
            let history = texts(&self.history(site, MARKER));
            let is_marker = |text: &&String| *text == "shutoff (unknown): defined updated";
            match history.iter().filter(is_marker).count() {
                count if count == self.markers => Ok(()),
                _ => Err(format!("{} of the marker: {history:#?}", self.host)),
            }
        });
    }

    /// Checks the result of an action on a guest. The readings stored since the previous call must include `readings`
    /// in order, libvirt must reach `state`, and the latest reading must match libvirt.
    #[track_caller]
    fn expect_readings(&mut self, site: &Loopback, name: &str, state: &str, readings: &[&str]) {
        let before = self.checked[name];
        wait_until("these readings", || {
            let actual = texts(&self.history(site, name)).split_off(before);
            if contains_in_order(&actual, readings) {
                Ok(())
            } else {
                Err(format!("{name}: {actual:#?}\nnot {readings:#?}"))
            }
        });
        self.libvirt.wait_for_state(name, state);
        self.sync_with_marker(site);
        self.checked
            .insert(name.to_owned(), self.history(site, name).len());
        self.assert_agrees(site, name);
    }

    /// Asserts that a guest's latest readings match libvirt's state and reason in every meter.
    #[track_caller]
    fn assert_agrees(&self, site: &Loopback, name: &str) {
        let history = texts(&self.history(site, name));
        let last = history.last().unwrap();
        let current = self.current(site, "instance.state", self.uuid(name));
        assert_eq!(&current.text, last, "{name}: {history:#?}");
        let stored_state = current.text.split(": ").next().unwrap();
        let libvirt_state = agent_state_text(&self.libvirt.state(name));
        assert_eq!(stored_state, libvirt_state, "{name}: {history:#?}");
        let power = self.current(site, "power.state", self.uuid(name));
        let state = stored_state.split(' ').next().unwrap();
        assert_eq!(
            power.text.split(' ').next(),
            Some(state),
            "{name}: power.state"
        );
        let instance = self.current(site, "instance", self.uuid(name));
        assert_eq!(
            instance.metadata, power.metadata,
            "{name}: both meters have the same metadata"
        );
    }

    /// Whether the guest was in the last complete poll or has a newer reading.
    fn is_present(&self, site: &Loopback, name: &str) -> bool {
        let round = self.current(site, "instance.round", self.host);
        let count = u64::try_from(*self.rounds(site).last().unwrap()).unwrap();
        let state = self.current(site, "instance.state", self.uuid(name));
        state.seq >= round.seq - count
    }

    /// Asserts that every guest's stored state matches libvirt, and that removed guests are no longer present.
    #[track_caller]
    fn assert_all_agree(&mut self, site: &Loopback) {
        self.sync_with_marker(site);
        let names: Vec<String> = self.uuids.keys().cloned().collect();
        for name in names {
            let known = self.libvirt.has_domain(&name);
            assert_eq!(self.is_present(site, &name), known, "presence of {name}");
            if known {
                self.assert_agrees(site, &name);
            }
        }
        assert!(self.agent.is_running(), "the agent has ended");
    }

    /// Counts a guest's `power.state` samples.
    fn power_states(&self, site: &Loopback, name: &str) -> u64 {
        site.number(&format!("SELECT count(*) FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = 'power.state' AND r.resource_id = '{}'", self.uuid(name)))
    }
}

fn stored(row: &Json) -> Stored {
    let metadata: Json = serde_json::from_str(row["metadata"].as_str().unwrap()).unwrap();
    let word = |key: &str| metadata[key].as_str().unwrap_or("").to_owned();
    #[allow(clippy::cast_possible_truncation)]
    let state = instance_state_name(row["volume"].as_f64().unwrap() as i64).unwrap_or("none");
    let mut text = format!("{state} ({})", word("reason"));
    if metadata.get("event").is_some() {
        text = format!("{text}: {} {}", word("event"), word("detail"));
    }
    Stored {
        text: text.trim_end().to_owned(),
        seq: row["seq"].as_u64().unwrap(),
        metadata,
    }
}

fn texts(history: &[Stored]) -> Vec<String> {
    history.iter().map(|one| one.text.clone()).collect()
}

/// Whether `wanted` is a subsequence of `actual`. An entry that starts with `: ` matches any state.
fn contains_in_order(actual: &[String], wanted: &[&str]) -> bool {
    let mut actual = actual.iter();
    let matches =
        |one: &str, text: &str| one == text || (text.starts_with(": ") && one.ends_with(text));
    wanted
        .iter()
        .all(|text| actual.any(|one| matches(one, text)))
}

/// Converts virsh's state and reason to the agent's names.
fn agent_state_text(domstate: &str) -> String {
    let (state, reason) = domstate.split_once(" (").unwrap();
    let reason = match reason.trim_end_matches(')') {
        "I/O error" => "ioerror",
        "migrating" => "migration",
        other => other,
    };
    format!("{} ({reason})", state.replace(' ', ""))
}

fn nova() -> Nova {
    Nova {
        display_name: "web-1".into(),
        flavor: "m1.tiny".into(),
        user_id: "0123456789abcdef0123456789abcdef".into(),
        project_id: "fedcba9876543210fedcba9876543210".into(),
        image: Some("2c1c1a8e-5c4f-4b52-9d0b-6a3a2e4b1f00".into()),
    }
}

#[test]
fn lifecycle_changes_are_stored_with_their_reasons() {
    let site = Loopback::new();
    let _collector = site.collector();
    let running = ["paused", "reset", "reboots", "asked", "off", "killed"].map(Guest::new);
    let others = [Guest::new("started"), Guest::new("undefined")];
    let mut node = Node::new(&site, HOST, &running, &others);

    assert_eq!(
        texts(&node.history(&site, "killed")),
        ["running (booted)"],
        "the first round"
    );
    node.libvirt.start("started");
    node.expect_readings(
        &site,
        "started",
        "running (booted)",
        &["running (booted): started booted"],
    );
    node.libvirt.pause("paused");
    node.expect_readings(
        &site,
        "paused",
        "paused (user)",
        &["paused (user): suspended paused"],
    );
    node.libvirt.resume("paused");
    node.expect_readings(
        &site,
        "paused",
        "running (unpaused)",
        &["running (unpaused): resumed unpaused"],
    );
    assert_eq!(
        node.power_states(&site, "paused"),
        3,
        "power.state: at first, and at two changes"
    );
    let rebooted = ["running (booted): reboot"];
    node.libvirt.reset("reset");
    node.expect_readings(&site, "reset", "running (booted)", &rebooted);
    node.libvirt.press("reboots", Key::Reboot);
    node.expect_readings(&site, "reboots", "running (booted)", &rebooted);
    node.libvirt.reboot("asked");
    node.libvirt.wait_for_boots("asked", 2);
    node.expect_readings(&site, "asked", "running (booted)", &rebooted);
    for name in ["reset", "reboots"] {
        assert_eq!(node.power_states(&site, name), 1, "{name} has not changed");
    }
    node.libvirt.press("off", Key::PowerOff);
    node.expect_readings(
        &site,
        "off",
        "shut off (shutdown)",
        &[
            "shutdown (unknown): shutdown guest",
            "shutoff (shutdown): stopped shutdown",
        ],
    );
    node.libvirt.destroy("started");
    node.expect_readings(
        &site,
        "started",
        "shut off (destroyed)",
        &["shutoff (destroyed): stopped destroyed"],
    );
    // libvirt gives the event the reason "failed", but gives the resulting state the reason "crashed". The reading with
    // the state's reason is stored last.
    node.libvirt.kill_qemu("killed");
    node.expect_readings(
        &site,
        "killed",
        "shut off (crashed)",
        &["shutoff (failed): stopped failed", "shutoff (crashed)"],
    );
    node.wait_for_rounds(&site, &[9]);
    node.libvirt.undefine("undefined");
    node.wait_for_rounds(&site, &[9, 8]);
    assert!(
        texts(&node.history(&site, "undefined"))
            .contains(&"shutoff (unknown): undefined removed".to_owned())
    );
    assert!(!node.is_present(&site, "undefined"));
    node.assert_all_agree(&site);
    site.assert_no_duplicate_samples();
}

#[test]
fn guest_faults_are_stored_with_their_reasons() {
    let site = Loopback::new();
    let _collector = site.collector();
    let running = [
        Guest::new("full").disk(Disk::Small),
        Guest::new("preserved").on_crash("preserve"),
        Guest::new("crashed").on_crash("destroy"),
        Guest::new("restarted").on_crash("restart"),
        Guest::new("bitten").watchdog("pause"),
        Guest::new("bitten-reset").watchdog("reset"),
        Guest::new("bitten-off").watchdog("poweroff"),
    ];
    let mut node = Node::new(&site, HOST, &running, &[]);

    let paused = "paused (ioerror): suspended ioerror";
    let resumed = "running (unpaused): resumed unpaused";
    node.libvirt.press("full", Key::Write);
    node.expect_readings(
        &site,
        "full",
        "paused (I/O error)",
        &["running (booted): io_error enospc", paused],
    );
    node.libvirt.resume("full");
    node.expect_readings(
        &site,
        "full",
        "paused (I/O error)",
        // The guest may already be paused again when the error event arrives, so accept any state.
        &[resumed, ": io_error enospc", paused],
    );
    node.libvirt.enlarge_disk("full");
    node.libvirt.resume("full");
    node.expect_readings(&site, "full", "running (unpaused)", &[resumed]);

    let panicked = "crashed (panicked): crashed panicked";
    node.libvirt.press("preserved", Key::Panic);
    node.expect_readings(&site, "preserved", "crashed (panicked)", &[panicked]);
    node.libvirt.press("crashed", Key::Panic);
    node.expect_readings(
        &site,
        "crashed",
        "shut off (crashed)",
        &[panicked, "shutoff (crashed): stopped crashed"],
    );
    node.libvirt.press("restarted", Key::Panic);
    node.libvirt.wait_for_boots("restarted", 2);
    node.expect_readings(
        &site,
        "restarted",
        "running (crashed)",
        &[panicked, resumed],
    );

    node.libvirt.press("bitten", Key::Watchdog);
    node.expect_readings(
        &site,
        "bitten",
        "paused (watchdog)",
        &[
            "running (booted): watchdog pause",
            "paused (watchdog): suspended watchdog",
        ],
    );
    node.libvirt.press("bitten-reset", Key::Watchdog);
    node.libvirt.wait_for_boots("bitten-reset", 2);
    node.expect_readings(
        &site,
        "bitten-reset",
        "running (booted)",
        &["running (booted): watchdog reset"],
    );
    let ended = ["shutoff (failed): stopped failed", "shutoff (crashed)"];
    node.libvirt.press("bitten-off", Key::Watchdog);
    node.expect_readings(&site, "bitten-off", "shut off (crashed)", &ended);
    // QEMU exits when the watchdog fires. If a monitor command is in flight, libvirt reports a control error instead of
    // the watchdog event.
    let actual = texts(&node.history(&site, "bitten-off"));
    let follows = |event| contains_in_order(&actual, &[event, ended[0], ended[1]]);
    let is_expected = follows("running (booted): watchdog poweroff")
        || follows("running (booted): control_error");
    assert!(is_expected, "{actual:#?}");
    node.wait_for_rounds(&site, &[8]);
    node.assert_all_agree(&site);
}

#[test]
fn migrating_guest_is_reported_by_both_nodes_then_only_the_target() {
    let image = tempfile::NamedTempFile::new().unwrap();
    let guest = Guest::new("guest").disk(Disk::At(image.path().to_owned()));
    let site = Loopback::new();
    let _collector = site.collector();
    let mut source = Node::new(&site, HOST, std::slice::from_ref(&guest), &[]);
    let mut target = Node::new(&site, OTHER_HOST, &[], &[]);
    target.register(&guest);

    source.libvirt.press("guest", Key::Dirty);
    let mut migration = source.libvirt.migrate_slowly("guest", &target.libvirt);
    // During the migration, each node independently reports its own correct state.
    target.expect_readings(
        &site,
        "guest",
        "paused (migrating)",
        &["paused (migration): started migrated"],
    );
    source.sync_with_marker(&site);
    source.assert_agrees(&site, "guest");
    let source_state = source.current(&site, "instance.state", &guest.uuid);
    assert_eq!(source_state.text, "running (booted)");
    assert!(source.is_present(&site, "guest") && target.is_present(&site, "guest"));

    source.libvirt.finish_migration("guest");
    assert!(migration.wait().success(), "{}", migration.log());
    target.expect_readings(
        &site,
        "guest",
        "running (migrated)",
        &["running (migrated): resumed migrated"],
    );
    // The guest is stopped and then undefined, and each of the two events can start a poll.
    wait_until("a round without the guest", || {
        match source.rounds(&site)[..] {
            [2, 1] | [2, 1, 1] => Ok(()),
            ref rounds => Err(format!("{rounds:?}")),
        }
    });
    let left = texts(&source.history(&site, "guest"));
    assert!(
        left.contains(&"shutoff (migrated): stopped migrated".to_owned()),
        "{left:#?}"
    );
    assert!(!source.is_present(&site, "guest"));
    assert!(target.is_present(&site, "guest"));

    // Migrate back, this time keeping the guest defined on the source.
    let before = target.rounds(&site);
    target.libvirt.migrate("guest", &source.libvirt, true);
    target.expect_readings(
        &site,
        "guest",
        "shut off (migrated)",
        &["shutoff (migrated): stopped migrated"],
    );
    source.expect_readings(
        &site,
        "guest",
        "running (migrated)",
        &["running (migrated): resumed migrated"],
    );
    assert_eq!(
        target.rounds(&site),
        before,
        "no guest was removed from the target"
    );
    source.assert_all_agree(&site);
    target.assert_all_agree(&site);
}

#[test]
fn an_instance_is_stored_with_its_owner_and_the_tags_of_its_node() {
    let site = Loopback::new();
    let _collector = site.collector();
    let guest = Guest::idle("instance-0000002a").nova(nova());
    let mut node = Node::new(&site, HOST, std::slice::from_ref(&guest), &[]);

    // A guest created after the first poll is reported only through events.
    let late = Guest::idle("instance-0000002b").nova(nova());
    node.register(&late);
    node.libvirt.run(&late);
    node.expect_readings(
        &site,
        &late.name,
        "running (booted)",
        &["running (booted): started booted"],
    );
    for name in [&guest.name, &late.name] {
        let state = node.current(&site, "instance.state", node.uuid(name));
        let state_metadata = &state.metadata;
        assert_eq!(
            state_metadata["name"], "web-1",
            "{name}: {state_metadata:#}"
        );
        assert_eq!(state_metadata["project"], nova().project_id, "{name}");
        let instance = node.current(&site, "instance", node.uuid(name));
        let instance_metadata = &instance.metadata;
        assert_eq!(
            instance_metadata["display_name"], "web-1",
            "{name}: {instance_metadata:#}"
        );
        assert_eq!(instance_metadata["name"], **name);
        assert_eq!(
            instance_metadata["flavor"]["name"], "m1.tiny",
            "{name}: {instance_metadata:#}"
        );
        assert_eq!(instance_metadata["instance_type"], "m1.tiny");
        assert_eq!(
            instance_metadata["status"], "active",
            "{name}: {instance_metadata:#}"
        );
        assert_eq!(instance_metadata["image"]["id"], nova().image.unwrap());
        for metadata in [state_metadata, instance_metadata] {
            assert_eq!(metadata["cluster"], "rack-7", "{name}: {metadata:#}");
            assert_eq!(metadata["user_metadata"]["cluster"], "rack-7");
            assert_eq!(metadata["user_metadata"]["zone"], "north");
        }
        // Query by owner and cluster tag, as an existing external decider would.
        let owned = format!(
            "SELECT count(DISTINCT m.name) FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id JOIN metadata_text t ON t.id = r.internal_id WHERE r.resource_id = '{}' AND r.project_id = '{}' AND r.user_id = '{}' AND t.meta_key = 'user_metadata.cluster' AND t.value = 'rack-7'",
            node.uuid(name),
            nova().project_id,
            nova().user_id,
        );
        assert_eq!(site.number(&owned), 3, "{name}: its three meters");
    }
    node.assert_all_agree(&site);
}

mod slow {
    use super::*;

    #[test]
    fn latest_reading_matches_libvirt_after_concurrent_changes() {
        let site = Loopback::new();
        let _collector = site.collector();
        let names: Vec<String> = (1..=20).map(|number| format!("guest-{number}")).collect();
        let guests: Vec<Guest> = names.iter().map(|name| Guest::idle(name)).collect();
        let mut node = Node::new(&site, HOST, &guests, &[]);
        // Run three virsh clients concurrently, each acting on all guests.
        let mut clients: Vec<Process> = ["suspend", "resume", "reset"]
            .iter()
            .map(|what| {
                let each = names.iter().map(|name| format!("{what} {name}"));
                let all: Vec<String> = each.collect();
                let mut command: Command = node.libvirt.virsh_command(&[&all.join("; ")]);
                Process::start(&mut command, &node.libvirt.path(&format!("{what}.log")))
            })
            .collect();
        for name in &names[..7] {
            node.libvirt.kill_qemu(name);
        }
        for client in &mut clients {
            // Ignore the exit status: commands fail for guests that were already killed.
            client.wait();
        }
        for name in &names[7..10] {
            node.libvirt.destroy(name);
        }
        for name in &names[..7] {
            node.libvirt.wait_for_state(name, "shut off (crashed)");
        }
        node.assert_all_agree(&site);
    }
}
