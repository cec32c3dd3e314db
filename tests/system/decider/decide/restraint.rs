//! Tests faults that must not cause fencing. The decider runs in `auto` mode with a real Nova and real fence agents.
//!
//! Each test ends with a real failure that must be fenced. This shows that the decider was able to act during the
//! earlier faults.

mod long {
    use std::fs;
    use std::path::PathBuf;
    use std::process::Command;
    use std::time::Duration;

    use ha_support::clock;

    use crate::decider::failover::hardware::NODES;
    use crate::decider::failover::region::{Region, STEP_LIMIT, Setup};
    use crate::support::loopback::Lock;
    use crate::support::namespace_fleet::{AGENT, COLLECTOR};
    use crate::support::{query, run, sqlite3, wait_within};

    const CONTROLLERS: [&str; 2] = ["ctl-1", "ctl-2"];

    /// Duration of each fault in seconds: four times the test setup's grace period.
    const FAULT_SECONDS: u64 = 20;

    fn start(options: &'static str) -> Region {
        Region::start(Setup {
            options,
            ..Setup::default()
        })
    }

    fn database(region: &Region) -> PathBuf {
        region.hardware.machines().cloud.path("ha.sqlite")
    }

    fn inside(region: &Region, machine: &str, line: &str) {
        region.hardware.machines().cloud.inside(machine, line);
    }

    fn control_compute(region: &Region, action: &str, node: &str) {
        region.lab.control(action, &format!("nova-compute@{node}"));
    }

    /// Disconnects `machines` from all networks, or reconnects them. During the isolation, the nova-compute services on
    /// `nodes` also stop reporting.
    fn set_isolated(region: &Region, machines: &[&str], nodes: &[&str], is_isolated: bool) {
        let (links, action) = if is_isolated {
            ("down", "hang")
        } else {
            ("up", "start")
        };
        for machine in machines {
            region.hardware.machines().cloud.set_links(machine, links);
        }
        for node in nodes {
            control_compute(region, action, node);
        }
    }

    /// Checks for the given number of seconds that no BMC receives `off` and that Nova receives no evacuation request.
    #[track_caller]
    fn assert_restraint_for(region: &Region, seconds: u64) {
        let until = clock::now() + Duration::from_secs(seconds);
        wait_within(STEP_LIMIT, "the end of the fault", || {
            let offs = NODES.map(|node| region.bmcs[node].off_commands());
            assert_eq!((offs, region.evacuations().len()), ([0; 3], 0));
            (clock::now() > until).then_some(()).ok_or_else(String::new)
        });
    }

    /// Waits for a journal entry about `host` that contains `words`, which shows that the decider noticed the fault.
    #[track_caller]
    fn wait_for_entry(region: &Region, host: &str, words: &str) {
        let sql = format!(
            "SELECT id FROM ha_journal WHERE host = '{host}' AND instr(message, '{words}')"
        );
        wait_within(STEP_LIMIT, &format!("{words:?} about {host}"), || {
            query(&database(region), &sql).pop().ok_or_else(String::new)
        });
    }

    /// Waits until all incidents are closed, all gates are open and all services are enabled again.
    #[track_caller]
    fn assert_return_to_normal(region: &Region) {
        let sql = "SELECT host, state FROM ha_incident WHERE state <> 'cancelled'";
        wait_within(STEP_LIMIT, "all incidents to be cancelled", || match query(
            &database(region),
            sql,
        ) {
            open if open.is_empty() => Ok(()),
            open => Err(format!("{open:?}")),
        });
        region.wait_until_protected("node-1");
        assert_restraint_for(region, 0);
        for node in NODES {
            region.assert_untouched(node);
        }
    }

    #[track_caller]
    fn assert_a_lasting_storage_loss_is_fenced(region: &Region) {
        region.cut_storage("node-1");
        region.wait_for_evacuation();
        let offs = NODES.map(|node| region.bmcs[node].off_commands());
        assert_eq!(offs, [1, 0, 0]);
    }

    /// Offsets the database's clock from the machines' clock by `seconds`.
    fn set_clock_offset(region: &Region, seconds: i64) {
        let now = "CAST(round((julianday('now') - 2440587.5) * 86400000.0) AS INTEGER) * 1000";
        run(sqlite3(&database(region)).arg(format!(
            "BEGIN IMMEDIATE; DROP VIEW ha_clock; \
             CREATE VIEW ha_clock AS SELECT {now} + {seconds} * 1000000 AS now; COMMIT"
        )));
    }

    /// Stops a node's agent while a fake `systemctl` lists a pending reboot job.
    fn announce_reboot(region: &Region, node: &str) {
        let agent = region.hardware.machines().cloud.take(node, AGENT);
        let script = "mount -t tmpfs tmpfs /run; mkdir -p /run/systemd/system; \
             mount -t tmpfs tmpfs /usr/local/sbin; cd /usr/local/sbin; \
             printf '#!/bin/sh\\necho 90 reboot.target start waiting\\n' >systemctl; chmod +x systemctl";
        let namespace = format!("/proc/{}/ns/mnt", agent.pid());
        let own_namespace = fs::read_link("/proc/self/ns/mnt").unwrap();
        assert_ne!(fs::read_link(&namespace).unwrap(), own_namespace);
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--mount={namespace}"));
        run(nsenter.args(["sh", "-ec", script]));
        assert!(agent.terminate().success());
    }

    #[test]
    fn packet_loss_and_outages_shorter_than_the_grace_period_cause_no_fencing() {
        let region = start("grace_period = 30\ncancel_after = 2");
        let loss = "-m statistic --mode random --probability 0.3 -j DROP";
        for machine in ["node-1", "gw"] {
            inside(&region, machine, &format!("iptables -A INPUT {loss}"));
        }
        assert_restraint_for(&region, 40);
        for machine in ["node-1", "gw"] {
            inside(&region, machine, "iptables -F INPUT");
        }
        assert_return_to_normal(&region);

        set_isolated(&region, &["node-1"], &["node-1"], true);
        assert_restraint_for(&region, 10);
        set_isolated(&region, &["node-1"], &["node-1"], false);
        assert_restraint_for(&region, 25);
        assert_return_to_normal(&region);

        region.cut_storage("node-1");
        assert_restraint_for(&region, 10);
        wait_for_entry(&region, "node-1", "failed_storage");
        inside(&region, "switch", "ip link set node-1-st up");
        assert_return_to_normal(&region);
        assert_a_lasting_storage_loss_is_fenced(&region);
    }

    #[test]
    fn database_clock_jump_does_not_end_a_grace_period_early() {
        let region = start("grace_period = 30\nstartup_period = 15\ncancel_after = 2");
        let log = region.hardware.machines().cloud.path("ctl-1-decider.log");
        for (offset, direction) in [(3600, "jumped by +"), (0, "jumped by -")] {
            region.cut_storage("node-1");
            assert_restraint_for(&region, 6);
            set_clock_offset(&region, offset);
            assert_restraint_for(&region, 12);
            assert!(fs::read_to_string(&log).unwrap().contains(direction));
            inside(&region, "switch", "ip link set node-1-st up");
            assert_return_to_normal(&region);
        }
        wait_for_entry(&region, "node-1", "failed_storage");
        assert_a_lasting_storage_loss_is_fenced(&region);
    }

    #[test]
    fn agent_collector_and_database_failures_cause_no_fencing() {
        let region = start("cancel_after = 2\nfence_timeout = 15\napi_timeout = 15");
        region
            .hardware
            .machines()
            .cloud
            .take("node-1", AGENT)
            .kill();
        assert_restraint_for(&region, FAULT_SECONDS);
        wait_for_entry(&region, "node-1", "agent_down");
        region.hardware.machines().cloud.spawn("node-1", AGENT);
        assert_return_to_normal(&region);

        // Make node-1's Nova service stale as well, so that only the `collector_silent` reason prevents fencing.
        for controller in CONTROLLERS {
            region
                .hardware
                .machines()
                .cloud
                .take(controller, COLLECTOR)
                .kill();
        }
        control_compute(&region, "hang", "node-1");
        assert_restraint_for(&region, FAULT_SECONDS);
        wait_for_entry(&region, "node-1", "collector_silent");
        for controller in CONTROLLERS {
            region
                .hardware
                .machines()
                .cloud
                .spawn(controller, COLLECTOR);
        }
        assert_return_to_normal(&region);

        let lock = Lock::hold(&database(&region));
        assert_restraint_for(&region, FAULT_SECONDS);
        lock.release();
        assert_restraint_for(&region, 10);
        control_compute(&region, "start", "node-1");
        assert_return_to_normal(&region);
        let lease = query(&database(&region), "SELECT token FROM ha_lease");
        assert!(lease[0]["token"].as_u64() > Some(1), "{lease:?}");
        assert_a_lasting_storage_loss_is_fenced(&region);
    }

    #[test]
    fn isolated_controllers_and_a_shared_storage_outage_cause_no_fencing() {
        let region = start("cancel_after = 2");
        for controllers in [&CONTROLLERS[..1], &CONTROLLERS] {
            set_isolated(&region, controllers, &["node-1"], true);
            assert_restraint_for(&region, FAULT_SECONDS);
            set_isolated(&region, controllers, &["node-1"], false);
            assert_return_to_normal(&region);
        }
        wait_for_entry(&region, "node-1", "collector_deaf");

        set_isolated(&region, &["gw"], &[], true);
        assert_restraint_for(&region, FAULT_SECONDS);
        wait_for_entry(&region, "node-1", "shared_storage_outage");
        set_isolated(&region, &["gw"], &[], false);
        assert_return_to_normal(&region);
        assert_a_lasting_storage_loss_is_fenced(&region);
    }

    #[test]
    fn no_host_is_fenced_during_a_rolling_reboot_or_while_the_stop_file_exists() {
        let region = start("cancel_after = 2\nstop_file = stop");
        let stop_file = region.hardware.machines().cloud.path("stop");
        fs::write(&stop_file, "").unwrap();
        region.cut_storage("node-1");
        assert_restraint_for(&region, FAULT_SECONDS);
        wait_for_entry(&region, "node-1", "failed_storage");
        region.assert_untouched("node-1");
        inside(&region, "switch", "ip link set node-1-st up");
        region.wait_for_state("node-1", "cancelled");
        fs::remove_file(stop_file).unwrap();

        for node in NODES.into_iter().rev() {
            announce_reboot(&region, node);
            region.crash(node);
            assert_restraint_for(&region, FAULT_SECONDS);
            wait_for_entry(&region, node, "announced a reboot");
            region.hardware.machines().boot(node);
            region.hardware.machines().cloud.wait_until_healthy();
        }
        assert_return_to_normal(&region);
        assert_a_lasting_storage_loss_is_fenced(&region);
    }
}
