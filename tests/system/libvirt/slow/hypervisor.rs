//! Verifies, through virsh, the libvirt states, reasons and events that the agent relies on. No project code runs here,
//! so a behaviour change in a new libvirt version fails here first.

use crate::support::guest::{Disk, Guest, Key, Nova};
use crate::support::hypervisor::{Events, Hypervisor};
use crate::support::process::Process;
use crate::support::{wait_for, wait_until};
use nix::sys::signal::{Signal, kill};

const DEFINED: &str = "lifecycle: Defined Added";
const RESUMED: &str = "lifecycle: Resumed Unpaused";
const STARTED: &str = "lifecycle: Started Booted";
const REBOOTED: &str = "reboot";

/// A hypervisor with one running guest, and the events since the guest started.
struct Fixture {
    node: Hypervisor,
    events: Events,
    before: usize,
}

impl Fixture {
    fn new(guest: &Guest) -> Self {
        let node = Hypervisor::new();
        let events = node.events();
        node.run(guest);
        let before = events.wait_for("guest", STARTED).len();
        Fixture {
            node,
            events,
            before,
        }
    }

    /// Waits for a state and for exactly these events since the previous call.
    #[track_caller]
    fn expect_events(&mut self, state: &str, events: &[&str]) {
        self.events.wait_for_all("guest", self.before, events);
        self.before += events.len();
        self.node.wait_for_state("guest", state);
    }

    /// Waits for a state and events after a key press that stops the guest. If QEMU exits before its monitor
    /// acknowledges the key, libvirt also emits `control-error`.
    #[track_caller]
    fn expect_stop_events(&mut self, state: &str, events: &[&str]) {
        self.expect_event_kinds(state, events, &["control-error"]);
        self.before = self.events.of("guest").len();
    }

    /// Waits for a state and for all events in `always`, which may arrive in any order and more than once. Events in
    /// `sometimes` are also allowed; any other event fails the test.
    #[track_caller]
    fn expect_event_kinds(&mut self, state: &str, always: &[&str], sometimes: &[&str]) {
        let emitted = wait_until("these kinds of events", || {
            let emitted = self.events.of("guest").split_off(self.before);
            if always
                .iter()
                .all(|kind| emitted.iter().any(|event| event == kind))
            {
                Ok(emitted)
            } else {
                Err(format!("got {emitted:#?}\nnot {always:#?}"))
            }
        });
        self.node.wait_for_state("guest", state);
        for kind in &emitted {
            assert!(
                always.contains(&&**kind) || sometimes.contains(&&**kind),
                "{emitted:#?}"
            );
        }
    }
}

#[test]
fn lifecycle_commands_emit_the_expected_states_and_events() {
    let mut fixture = Fixture::new(&Guest::new("guest"));
    assert_eq!(
        fixture.events.of("guest"),
        [DEFINED, RESUMED, STARTED],
        "resumed before it was started"
    );
    fixture.expect_events("running (booted)", &[]);
    fixture.node.pause("guest");
    fixture.expect_events("paused (user)", &["lifecycle: Suspended Paused"]);
    fixture.node.resume("guest");
    fixture.expect_events("running (unpaused)", &[RESUMED]);
    fixture.node.destroy("guest");
    fixture.expect_events(
        "shut off (destroyed)",
        &[
            "lifecycle: Shutdown Finished after host request",
            "lifecycle: Stopped Destroyed",
        ],
    );
    fixture.node.undefine("guest");
    fixture
        .events
        .wait_for("guest", "lifecycle: Undefined Removed");
    assert!(!fixture.node.has_domain("guest"));
}

#[test]
fn a_guest_that_reboots_stays_running() {
    let mut fixture = Fixture::new(&Guest::new("guest"));
    fixture.node.reset("guest");
    fixture.node.wait_for_boots("guest", 2);
    fixture.expect_event_kinds("running (booted)", &[REBOOTED], &[]);
    fixture.node.press("guest", Key::Reboot);
    fixture.node.wait_for_boots("guest", 3);
    fixture.expect_event_kinds("running (booted)", &[REBOOTED], &[]);
}

#[test]
fn acpi_reboot_keeps_the_guest_running() {
    let mut fixture = Fixture::new(&Guest::new("guest"));
    fixture.node.reboot("guest");
    fixture.node.wait_for_boots("guest", 2);
    // libvirt resets the guest without exposing a shut-off state, and emits the same event as for a reset.
    fixture.expect_event_kinds("running (booted)", &[REBOOTED], &[]);
}

#[test]
fn a_guest_that_powers_itself_off_is_shut_off() {
    let mut fixture = Fixture::new(&Guest::new("guest"));
    let emitted = [
        "lifecycle: Shutdown Finished after guest request",
        "lifecycle: Stopped Shutdown",
    ];
    fixture.node.press("guest", Key::PowerOff);
    fixture.expect_stop_events("shut off (shutdown)", &emitted);
    fixture.node.start("guest");
    fixture.expect_events("running (booted)", &[RESUMED, STARTED]);
    fixture.node.shut_down("guest");
    fixture.expect_stop_events("shut off (shutdown)", &emitted);
}

#[test]
fn killed_qemu_is_reported_as_shut_off_crashed() {
    let mut fixture = Fixture::new(&Guest::new("guest"));
    fixture.node.kill_qemu("guest");
    // The event's reason is "Failed", whereas the state's is "crashed".
    fixture.expect_events("shut off (crashed)", &["lifecycle: Stopped Failed"]);
}

#[test]
fn full_disk_pauses_the_guest_until_space_is_added() {
    let mut fixture = Fixture::new(&Guest::new("guest").disk(Disk::Small));
    let disk = fixture.node.path("small-guest/disk.img");
    let error = format!("{} (ide0-0-0) pause", disk.display());
    let emitted = [
        &format!("io-error: {error}"),
        &format!("io-error-reason: {error} due to enospc"),
        "lifecycle: Suspended I/O Error",
    ];
    fixture.node.press("guest", Key::Write);
    fixture.expect_events("paused (I/O error)", &emitted);
    fixture.node.resume("guest");
    fixture.expect_events(
        "paused (I/O error)",
        &[RESUMED, emitted[0], emitted[1], emitted[2]],
    );
    fixture.node.enlarge_disk("guest");
    fixture.node.resume("guest");
    fixture.expect_events("running (unpaused)", &[RESUMED]);
}

#[test]
fn guest_panic_triggers_the_configured_on_crash_action() {
    let panicked = "lifecycle: Crashed Panicked";
    let paused = "lifecycle: Suspended Paused";
    // The pause and panic events arrive in either order, so the last event does not determine the state.
    let mut fixture = Fixture::new(&Guest::new("guest").on_crash("preserve"));
    fixture.node.press("guest", Key::Panic);
    fixture.expect_event_kinds("crashed (panicked)", &[panicked], &[paused]);

    let mut fixture = Fixture::new(&Guest::new("guest").on_crash("destroy"));
    fixture.node.press("guest", Key::Panic);
    let stopped = "lifecycle: Stopped Crashed";
    // QEMU may exit before its monitor acknowledges the key.
    let sometimes = [paused, "control-error"];
    fixture.expect_event_kinds("shut off (crashed)", &[panicked, stopped], &sometimes);

    let mut fixture = Fixture::new(&Guest::new("guest").on_crash("restart"));
    fixture.node.press("guest", Key::Panic);
    fixture.node.wait_for_boots("guest", 2);
    // The state's reason remains "crashed" after the guest has restarted.
    fixture.expect_event_kinds(
        "running (crashed)",
        &[panicked, REBOOTED, RESUMED],
        &[paused],
    );
}

#[test]
fn guest_watchdog_triggers_the_configured_action() {
    let mut fixture = Fixture::new(&Guest::new("guest").watchdog("pause"));
    fixture.node.press("guest", Key::Watchdog);
    fixture.expect_events(
        "paused (watchdog)",
        &["watchdog: pause", "lifecycle: Suspended Watchdog"],
    );

    let mut fixture = Fixture::new(&Guest::new("guest").watchdog("reset"));
    fixture.node.press("guest", Key::Watchdog);
    fixture.node.wait_for_boots("guest", 2);
    fixture.expect_event_kinds("running (booted)", &["watchdog: reset", REBOOTED], &[]);

    let mut fixture = Fixture::new(&Guest::new("guest").watchdog("poweroff"));
    fixture.node.press("guest", Key::Watchdog);
    // QEMU exits without notifying libvirt, which treats that as a crash. The watchdog event may be lost.
    fixture.expect_event_kinds(
        "shut off (crashed)",
        &["lifecycle: Stopped Failed"],
        &["watchdog: poweroff", "control-error"],
    );
}

#[test]
fn migrated_guest_leaves_the_source_and_runs_on_the_target() {
    let image = tempfile::NamedTempFile::new().unwrap();
    let (source, target) = (Hypervisor::new(), Hypervisor::new());
    let (source_events, target_events) = (source.events(), target.events());
    source.run(&Guest::new("guest").disk(Disk::At(image.path().to_owned())));
    source.migrate("guest", &target, false);
    assert_eq!(target.state("guest"), "running (migrated)");
    wait_for("the guest to be gone", || {
        (!source.has_domain("guest")).then_some(())
    });
    let emitted = target_events.wait_for("guest", "lifecycle: Resumed Migrated");
    assert_eq!(
        lifecycle(&emitted),
        ["Started Migrated", "Defined Added", "Resumed Migrated"]
    );
    let emitted = source_events.wait_for("guest", "lifecycle: Stopped Migrated");
    assert_eq!(
        lifecycle(&emitted)[3..],
        ["Suspended Migrated", "Stopped Migrated"]
    );
    target.migrate("guest", &source, true);
    assert_eq!(source.state("guest"), "running (migrated)");
    assert_eq!(target.state("guest"), "shut off (migrated)");
}

#[test]
fn migrating_guest_runs_on_the_source_and_is_paused_on_the_target() {
    let image = tempfile::NamedTempFile::new().unwrap();
    let (source, target) = (Hypervisor::new(), Hypervisor::new());
    source.run(&Guest::new("guest").disk(Disk::At(image.path().to_owned())));
    source.press("guest", Key::Dirty);
    let mut migration = source.migrate_slowly("guest", &target);
    target.wait_for_state("guest", "paused (migrating)");
    assert_eq!(source.state("guest"), "running (booted)");
    source.finish_migration("guest");
    assert!(migration.wait().success(), "{}", migration.log());
    assert_eq!(target.state("guest"), "running (migrated)");
    assert!(!source.has_domain("guest"));
}

fn lifecycle(emitted: &[String]) -> Vec<&str> {
    emitted
        .iter()
        .filter_map(|event| event.strip_prefix("lifecycle: "))
        .collect()
}

#[test]
fn frozen_guest_blocks_only_calls_that_use_its_monitor() {
    let node = Hypervisor::new();
    let nova = Nova {
        display_name: "web-1".into(),
        flavor: "m1.tiny".into(),
        user_id: "0123456789abcdef0123456789abcdef".into(),
        project_id: "fedcba9876543210fedcba9876543210".into(),
        image: None,
    };
    node.run(&Guest::idle("frozen").nova(nova).balloon().interface("tap1"));
    node.run(&Guest::new("other").interface("tap2"));
    node.freeze_qemu("frozen");
    let mut hung: Vec<Process> = ["--block", "--balloon", "--cpu-total", "--vcpu"]
        .into_iter()
        .map(|group| {
            let mut command = node.virsh_command(&["domstats", group]);
            Process::start(&mut command, &node.path(&format!("hung{group}.log")))
        })
        .collect();
    assert_eq!(node.state("frozen"), "running (booted)");
    let bulk = node.virsh(&["domstats", "--state", "--interface"]);
    assert_eq!(bulk.matches("state.state=1").count(), 2, "{bulk}");
    assert!(bulk.contains("tap1") && bulk.contains("tap2"), "{bulk}");
    for arguments in [
        &["dumpxml", "frozen"][..],
        &["dumpxml", "frozen", "--inactive"],
    ] {
        assert!(node.virsh(arguments).contains("<nova:name>web-1<"));
    }
    node.virsh(&["domstats", "--block", "other"]);
    for process in &mut hung {
        assert!(process.is_running(), "{}", process.log());
    }
    node.thaw_qemu("frozen");
    for process in &mut hung {
        assert!(process.wait().success());
    }
}

#[test]
fn frozen_libvirtd_blocks_clients_until_resumed() {
    let node = Hypervisor::new();
    node.run(&Guest::new("guest"));
    node.freeze();
    let mut command = node.virsh_command(&["domstate", "guest"]);
    let mut client = Process::start(&mut command, &node.path("client.log"));
    // The kernel has queued the connection, but libvirtd does not accept it.
    wait_for("the client to wait", || {
        (node.pending_connections() == 1).then_some(())
    });
    assert!(client.is_running());
    node.thaw();
    assert!(client.wait().success());
    assert_eq!(node.pending_connections(), 0);
    client.wait_for_log("running");
}

#[test]
fn guest_states_and_reasons_survive_a_libvirtd_restart() {
    let mut node = Hypervisor::new();
    node.run(&Guest::new("runs"));
    node.run(&Guest::new("killed"));
    node.run(&Guest::new("off"));
    node.run(&Guest::new("full").disk(Disk::Small));
    node.run(&Guest::new("panics"));
    node.press("full", Key::Write);
    node.wait_for_state("full", "paused (I/O error)");
    node.press("panics", Key::Panic);
    node.wait_for_state("panics", "crashed (panicked)");
    node.kill_libvirtd();
    assert!(
        !node
            .virsh_command(&["list"])
            .output()
            .unwrap()
            .status
            .success(),
        "a killed libvirtd answers"
    );
    node.kill_qemu("killed");
    node.end_qemu("off", Signal::SIGTERM);
    node.start_libvirtd();
    let expected = [
        ("runs", "running (booted)"),
        ("full", "paused (I/O error)"),
        ("panics", "crashed (panicked)"),
        // libvirt reports any guest that stopped while libvirtd was down as crashed.
        ("killed", "shut off (crashed)"),
        ("off", "shut off (crashed)"),
    ];
    for (name, state) in expected {
        node.wait_for_state(name, state);
    }
}

#[test]
fn a_socket_without_permission_is_refused() {
    let node = Hypervisor::new();
    assert!(node.virsh_unprivileged(&["list"]).status.success());
    node.restrict_socket(true);
    let output = node.virsh_unprivileged(&["list"]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(error.contains("Permission denied"), "{error}");
    node.restrict_socket(false);
    assert!(node.virsh_unprivileged(&["list"]).status.success());
}

#[test]
fn dropping_the_hypervisor_kills_its_twenty_guests() {
    let node = Hypervisor::new();
    for number in 1..=20 {
        node.run(&Guest::idle(&format!("guest-{number}")));
    }
    let bulk = node.virsh(&["domstats", "--state"]);
    assert_eq!(bulk.matches("state.state=1").count(), 20, "{bulk}");
    let processes = node.processes();
    assert!(processes.len() > 20, "{processes:?}");
    let folder = node.folder.path().to_owned();
    drop(node);
    for pid in processes {
        assert!(kill(pid, None).is_err(), "{pid} is still there");
    }
    assert!(!folder.exists());
}
