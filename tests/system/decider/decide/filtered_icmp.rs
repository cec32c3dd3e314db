//! Tests dropped ICMP on hosts that also probe a Ceph monitor. The decider runs in `auto` mode with a real Nova and
//! real fence agents.

mod long {
    use crate::decider::failover::hardware::NODES;
    use crate::decider::failover::region::{Region, Setup};
    use crate::support::ceph::{Ceph, PORT_V2};
    use crate::support::namespace_fleet::{AGENT, NamespaceFleet, problem, words};
    use crate::support::query;

    const SERVER: &str = "10.79.1.250";

    /// Duration of each fault in seconds: four times the test setup's grace period.
    const FAULT_SECONDS: u64 = 20;

    /// Starts a Ceph monitor on the gateway, and configures every node to probe it.
    fn probe_a_monitor(cloud: &mut NamespaceFleet) -> Ceph {
        let ceph = Ceph::monitors_only(&[(cloud.network("gw"), SERVER)]);
        cloud.options +=
            &format!("\n[compute]\nstorage_server_address = {SERVER}, ceph://{SERVER}:{PORT_V2}");
        for node in NODES {
            assert!(cloud.take(node, AGENT).terminate().success());
            cloud.spawn(node, AGENT);
        }
        cloud.wait_for_status("every node to reach the monitor", |status| {
            let hosts = status["hosts"].as_array().unwrap().iter();
            let gateways = hosts.flat_map(|host| host["gateways"].as_array().unwrap());
            gateways.filter(|one| one["answers"] == true).count() == 2 * NODES.len()
        });
        ceph
    }

    /// Waits until a node's ping failures are attributed to ICMP filtering. Then checks that no incident opens for
    /// [`FAULT_SECONDS`].
    #[track_caller]
    fn assert_vetoed(cloud: &NamespaceFleet, node: &str) {
        let name = format!("gateway_lost {node}");
        cloud.wait_for_status(&name, |status| {
            problem(status, &name).is_some_and(|it| {
                it["urgent"] == false && words(it).contains("ICMP may be filtered")
            })
        });
        cloud.assert_for(FAULT_SECONDS, |status| problem(status, &name).is_some());
        let incidents = query(
            &cloud.path("ha.sqlite"),
            "SELECT host, state FROM ha_incident",
        );
        assert!(incidents.is_empty(), "{incidents:?}");
        println!("{}", cloud.compute_ha(&["status", "--problems"]).1);
    }

    #[test]
    fn host_is_fenced_for_a_blocked_service_but_not_for_dropped_icmp() {
        let region = Region::start(Setup::default());
        let _ceph = {
            let cloud = &mut region.hardware.machines().cloud;
            let ceph = probe_a_monitor(cloud);
            // The other nodes still reach the gateway, so pings alone would justify fencing node-1.
            cloud.inside("gw", "iptables -A INPUT -s 10.79.1.11 -p icmp -j DROP");
            assert_vetoed(cloud, "node-1");
            cloud.inside("node-1", "iptables -A INPUT -p icmp -j DROP");
            cloud.inside("gw", "iptables -A INPUT -p icmp -j DROP");
            assert_vetoed(cloud, "node-2");
            NODES
                .into_iter()
                .for_each(|node| region.assert_untouched(node));

            cloud.inside("node-1", "iptables -F INPUT");
            cloud.inside(
                "gw",
                "iptables -F INPUT; iptables -A INPUT -s 10.79.1.11 -p tcp -j DROP",
            );
            ceph
        };
        let blocked_at = crate::support::wall_clock();
        region.wait_for_evacuation();
        assert_eq!(
            NODES.map(|node| region.bmcs[node].off_commands()),
            [1, 0, 0]
        );
        let journal = region.journal(blocked_at);
        println!("{journal}");
        assert!(journal.contains(&format!(
            "(ceph://{SERVER}:{PORT_V2}), but reachable from node-2 and node-3"
        )));
    }
}
