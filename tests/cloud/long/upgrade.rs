//! Upgrades a running installation, and then fails a node over.

use std::collections::BTreeMap;

use crate::lab::{Lab, current_programs, wait_for};
use crate::releases;

/// The agents whose readings follow a watermark that is current.
const QUIET_HOSTS: &str = "SELECT count(DISTINCT observer) FROM ha_steady JOIN ha_watermark ON id = watermark, ha_clock \
     WHERE received_at IS NULL AND oldest > now - 3000000";

#[track_caller]
fn wait_for_rows(lab: &Lab, text: &str, expected: &str) {
    wait_for(text, || {
        let found = lab.sql(text);
        (found == expected).then_some(()).ok_or(found)
    });
}

#[track_caller]
fn wait_for_dbsync(lab: &Lab, expected: &str) {
    wait_for(expected, || {
        let output = lab.attempt(&["on", "ctl-1", "ceilometer-collector-ha", "dbsync"]);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        text.contains(expected).then_some(()).ok_or(text)
    });
}

#[test]
fn a_failover_works_after_an_upgrade_from_the_latest_release() {
    let lab = Lab::up_with(&releases::latest_programs(), &[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let history = format!(
        "SELECT count(*), sum(volume) FROM sample WHERE id <= {}",
        lab.sql("SELECT max(id) - 100 FROM sample")
    );
    let stored = lab.sql(&history);

    // This replaces the programs on all machines, changes the broker account's rights, and restarts the deciders.
    lab.run(&["up", "--programs", current_programs().to_str().unwrap()]);
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "restart", controller, "collector", "agent"]);
    }
    wait_for_dbsync(&lab, "nothing to do");
    // The node that fails keeps the old agent.
    for node in ["node-2", "node-3"] {
        lab.run(&["service", "restart", node, "agent"]);
    }
    wait_for_rows(&lab, QUIET_HOSTS, "5");
    lab.wait_for_gates("node-1");
    lab.wait_for_coverage(&web, "protected", &[]);
    assert_eq!(lab.sql(&history), stored);
    assert_eq!(lab.sql("SELECT count(*) FROM ha_incident"), "0");

    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
    compare_with_simulation(&lab);
}

/// Checks that the benchmarks' hosts send every meter that real ones send, with similar metadata. The collectors would
/// refuse the probes of a simulated observer, which has no host key.
fn compare_with_simulation(lab: &Lab) {
    let line = "on ctl-1 compute-ha simulate-fleet --hosts 1 --instances 1 --complete --for 3";
    lab.run(&Vec::from_iter(line.split(' ')));
    let sizes = |condition: &str| {
        let rows = lab.sql(&format!(
                "SELECT meter, round(avg(length(metadata))) FROM ha_state \
                 WHERE observer {condition} 'simulated-%' AND meter NOT IN ('compute.shutdown', 'pollster.failed') \
                 AND meter NOT LIKE 'host%' \
                 GROUP BY meter"
            ),
        );
        let rows = rows.lines().filter_map(|it| it.split_once('\t'));
        BTreeMap::from_iter(
            rows.map(|(meter, bytes)| (meter.to_owned(), bytes.parse::<u32>().unwrap())),
        )
    };
    let real = sizes("NOT LIKE");
    let simulated = wait_for("the simulation to send every meter", || {
        let simulated = sizes("LIKE");
        let is_complete = real.keys().eq(simulated.keys());
        is_complete
            .then(|| simulated.clone())
            .ok_or(format!("{simulated:?} for {real:?}"))
    });
    println!("bytes of metadata, real: {real:?}\nsimulated: {simulated:?}");
    let total = |sizes: &BTreeMap<String, u32>| sizes.values().sum::<u32>();
    assert!(3 * total(&simulated) >= 2 * total(&real));
}
