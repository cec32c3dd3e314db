//! A collector's handling of outdated databases and of messages in the format of release 0.1.

use ha_model::Secret;
use ha_wire::{Signing, msgpack, proof, signature};

use super::{ANY_CLOCK, connection, newer, restore, wait_for_rows};
use crate::support::loopback::{Loopback, SECRET, signed};
use crate::support::store::{Scratch, on_each_engine};
use crate::support::wait_for;

const REVOKE_DDL: &str =
    "REVOKE CREATE, ALTER, DROP, CREATE VIEW ON ceilometer.* FROM ceilometer@localhost";
const GRANT_DDL: &str = "GRANT ALL ON ceilometer.* TO ceilometer@localhost";

/// A datagram with a signature and an empty `ha_proof`.
fn without_mac(host: &str, seq: u64) -> Vec<u8> {
    let secret = Secret::new(SECRET);
    let signing = Signing::new("openstack", secret.clone());
    let mut message = ha_wire::signed(&newer(host, seq), "udp://test", &signing);
    message.retain(|(key, _)| ![proof::KEY, signature::KEY].contains(key));
    message.push((proof::KEY, "".into()));
    message.push((signature::KEY, signature::sign(&message, &secret).into()));
    let mut bytes = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut bytes, &message);
    bytes.into_vec()
}

#[track_caller]
fn wait_for_state(scratch: &Scratch, host: &str, expected: &str) {
    let query = format!(
        "SELECT seq, quality, fit_for_fencing FROM ha_present WHERE meter = 'storage_connectivity' AND host = '{host}'"
    );
    wait_for_rows(scratch, &query, &[expected]);
}

#[track_caller]
fn assert_refused(site: &Loopback, datagram: &[u8]) {
    let before = site.messages("no_proof");
    site.send(datagram);
    wait_for("a refusal", || {
        (site.messages("no_proof") > before).then_some(())
    });
}

on_each_engine! {
    async fn a_stored_reading_without_a_mac_is_unfit_for_fencing_until_its_host_authenticates(scratch: Scratch) {
        let (site, mut scratch) = (Loopback::new(), scratch);
        restore(&mut scratch, "0.7").await;
        scratch.run("UPDATE ha_state_stored SET quality = 'legacy', tags = 1").await;
        let _collector = site.collector_with(&format!("{ANY_CLOCK}\n{}", connection(&scratch)));
        assert_refused(&site, &without_mac("node-1", 1));
        let fitness = "SELECT DISTINCT quality, fit_for_fencing FROM ha_present";
        assert_eq!(scratch.query_lines(fitness).await, ["legacy|0"]);

        site.send(&signed(&newer("node-1", 2)));
        wait_for_state(&scratch, "node-1", "2|shared_secret|1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_skipped_migration_is_retried_on_mariadb() {
    let (site, mut scratch) = (Loopback::new(), Scratch::mariadb());
    let lines = format!("{ANY_CLOCK}\n{}", connection(&scratch));

    restore(&mut scratch, "0.1").await;
    scratch.server().stop();
    let collector = site.collector_with(&lines);
    site.send(&signed(&newer("node-1", 1)));
    scratch.server().start_again();
    collector.wait_for_log("migrated the database of release 0.1");
    wait_for_state(&scratch, "node-1", "1|shared_secret|1");
    assert!(collector.terminate().success());

    // Without the privilege to migrate, readings wait.
    restore(&mut scratch, "0.7").await;
    scratch.server().sql(REVOKE_DDL);
    let collector = site.collector_with(&lines);
    site.send(&signed(&newer("node-3", 1)));
    collector.wait_for_log("command denied");
    collector.wait_for_log("failed to store a batch: database schema is at version 1");
    scratch.server().sql(GRANT_DDL);
    collector.wait_for_log("applied migration 10");
    wait_for_state(&scratch, "node-3", "1|shared_secret|1");
}
