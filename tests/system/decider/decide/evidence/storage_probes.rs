//! Tests how the readings of service and path probes become the decider's evidence.

use ha_decider_core::{Gateway, ProbeResult};
use serde_json::json;

use super::fleet::{Fleet, at};
use crate::support::store::on_each_engine;

const STATUS: &str = "storage_gateway.status";
const NFS: &str = "nfs://10.1.0.250:2049";
const PATH: &str = "path:/mnt/a:b/probe";

on_each_engine! {
    async fn lost_storage_list_is_updated_and_omits_paths_whose_state_is_unknown(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        let agent = fleet.node("n");
        agent.unset(STATUS);
        agent.set(STATUS, &format!("n/{NFS}"), 0.0, json!({"gateway": NFS}));
        agent.set(STATUS, &format!("n/{PATH}"), 1.0, json!({"gateway": PATH, "stored_on": "nfs:filer:/a"}));
        agent.set("storage_connectivity", "n", 0.0, json!({"lost_storage": ["nfs:filer:/a"]}));
        fleet.run(4).await;
        let service = Gateway { address: NFS.into(), up_since: Some(at(1)), ..Gateway::default() };
        let path = Gateway { address: PATH.into(), up_since: None, is_lost: true, source: Some("nfs:filer:/a".into()) };
        assert_eq!(fleet.hosts["n"].gateways, [service, path]);
        assert_eq!(fleet.hosts["n"].lost_storage, ["nfs:filer:/a"]);

        // `storage_connectivity` stays 0, but the list of lost storage backends changes.
        let agent = fleet.agent("n");
        agent.unset(STATUS);
        agent.set(STATUS, &format!("n/{NFS}"), 1.0, json!({"gateway": NFS}));
        agent.set("pollster.failed", &format!("n/storage_gateway/{PATH}"), 12.0, json!({}));
        agent.set("storage_connectivity", "n", 0.0, json!({"lost_storage": ["nfs:"]}));
        fleet.run(1).await;
        let host = &fleet.hosts["n"];
        assert_eq!(host.lost_storage, ["nfs:"]);
        assert_eq!(Vec::from_iter(host.gateways.iter().map(|it| it.is_lost)), [true, false]);
        fleet.run(3).await;
        let recorded = "SELECT resource_id FROM ha_change WHERE meter = 'lost_storage' ORDER BY id";
        assert_eq!(fleet.scratch.query_lines(recorded).await, ["nfs:filer:/a", "nfs:"]);

        fleet.agent("n").set("storage_connectivity", "n", 1.0, json!({}));
        fleet.run(1).await;
        assert_eq!(fleet.hosts["n"].lost_storage, [""; 0]);
    }

    async fn the_address_of_a_service_identifies_the_storage_network(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        let agent = fleet.node("n");
        agent.unset(STATUS);
        agent.set(STATUS, &format!("n/{NFS}"), 0.0, json!({"gateway": NFS}));
        fleet.run(2).await;
        fleet.agents.remove("n");
        fleet.observer("management").probe("n", false, &["10.2.0.7"]);
        fleet.observer("storage").probe("n", false, &["10.1.0.7"]);
        fleet.run(5).await;
        let results = Vec::from_iter(fleet.hosts["n"].probes.iter().map(|it| it.result));
        assert_eq!(results, [false, true].map(|on_storage| ProbeResult::Down { since: at(3), on_storage }));
    }
}
