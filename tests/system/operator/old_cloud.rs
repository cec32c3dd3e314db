//! Tests that a cloud's past neither burdens nor hides what is asked for.

use serde_json::json;

use super::served::{printed, run_on};
use crate::decider::decide::evidence::fleet::{Fleet, GATEWAY, at};
use crate::support::store::on_each_engine;

const DAY_SECONDS: i64 = 24 * 3600;

/// Makes `n1` report only these instances from now on.
async fn keep_instances(fleet: &mut Fleet, uuids: &[&str]) {
    let agent = fleet.node("n1");
    // The poll precedes the instances' readings, so it counts none of them as missing.
    agent.set("instance.round", "n1", 0.0, json!({}));
    for meter in ["instance.state", "power.state"] {
        agent.unset(meter);
        for uuid in uuids {
            agent.set(meter, uuid, 1.0, json!({}));
        }
    }
    fleet.run(2).await;
}

/// Stores that a gateway has failed and recovered 32,768 times, every 2 s from `second`.
async fn add_flapping(fleet: &Fleet, second: i64) {
    let mut numbers = "CREATE TABLE numbers (n BIGINT); INSERT INTO numbers VALUES (0);".to_owned();
    for bit in 0..16 {
        numbers += &format!("INSERT INTO numbers SELECT n + {} FROM numbers;", 1 << bit);
    }
    let start = at(second).unix_micros();
    let changes = format!(
        "INSERT INTO ha_change (since, observer, meter, resource_id, epoch, seq, volume, before_volume, before_until) \
         SELECT {start} + n * 1000000, 'steady-1', 'storage_gateway.status', 'steady-1/{GATEWAY}', 1, 1000 + n, \
         1 - n % 2, n % 2, {start} + n * 1000000 - 500000 FROM numbers ORDER BY n"
    );
    fleet.scratch.run(&(numbers + &changes)).await;
}

on_each_engine! {
    async fn a_departed_instance_loses_all_its_states_after_a_day(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        keep_instances(&mut fleet, &["old", "recent", "running"]).await;
        // Nothing shows that the instance of a silent host is gone.
        let silent = fleet.node("silent");
        silent.set("instance.round", "silent", 0.0, json!({}));
        silent.set("instance.state", "unseen", 1.0, json!({}));
        keep_instances(&mut fleet, &["recent", "running"]).await;
        fleet.agents.remove("silent");
        fleet.second += DAY_SECONDS;
        keep_instances(&mut fleet, &["recent", "running"]).await;
        keep_instances(&mut fleet, &["running"]).await;

        let output = run_on(&fleet.scratch, "ceilometer-collector-ha", &["expire"]);
        assert!(output.status.success(), "{output:?}");
        let kept = "SELECT resource_id, count(*) FROM ha_state \
             WHERE meter IN ('instance.state', 'power.state') GROUP BY 1 ORDER BY 1";
        assert_eq!(fleet.scratch.query_lines(kept).await, ["recent|2", "running|2", "unseen|1"]);
    }

    async fn many_changes_hide_no_event_without_a_word(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        for reaches_storage in [1.0, 0.0, 1.0] {
            fleet.node("n1").set("storage_connectivity", "n1", reaches_storage, json!({}));
            fleet.run(3).await;
        }
        add_flapping(&fleet, 3600).await;
        fleet.second += DAY_SECONDS;
        fleet.run(1).await;

        let before_flapping = printed(&fleet.scratch, &["events", "--since", "25h", "--until", "1410min"]);
        assert!(before_flapping.contains("n1 lost storage connectivity for 3.0 s"), "{before_flapping}");
        let all = printed(&fleet.scratch, &["events", "--since", "25h"]);
        assert!(all.contains("earlier events are missing"));
    }
}
