//! Tests migration 10, which copies the shared rounds and repeated instance polls into each state's row.

use ha_db::Database;

use super::databases::{assert_same_lines, at_last_reading};
use super::{dump_name, restore};
use crate::support::releases::{fixture, releases_with};
use crate::support::store::{Scratch, on_each_engine};

/// The columns that `ha_present` has had since release 0.2.
const PRESENT: &str = "SELECT observer, meter, resource, round(value, 6), since, rounds, age, verdict, reason, place, \
     epoch, seq, quality, observed_at, confirmed_age, metadata, paths FROM ha_present ORDER BY 1, 2, 3";

/// Records three more polls in every round, in which a round-trip time has changed.
const LATER_ROUNDS: &str = "UPDATE ha_round SET first_seq = first_seq + 300, count = count + 3, \
     observed_at = observed_at + 1000, received_at = received_at + 2000, \
     volumes = coalesce((SELECT replace('{\"@\":0.25}', '@', min(round_place)) FROM ha_state_stored AS state \
     WHERE meter = 'storage_gateway.rtt' AND state.observer = ha_round.observer AND state.round = ha_round.round), '{}')";

const HIDDEN_COLUMNS: &str = "SELECT observer, meter, resource_id, believed_for, history_at, since_epoch, since_seq \
     FROM ha_state_stored ORDER BY 1, 2, 3";

/// What those columns meant before the migration, once every round is newer than its states.
const HIDDEN_COLUMNS_WITH_ROUNDS: &str = "SELECT state.observer, meter, resource_id, \
     coalesce(poll.believed_for, state.believed_for), \
     CASE WHEN poll.observed_at > history_at THEN poll.observed_at ELSE history_at END, \
     CASE WHEN volumes = replace('{\"@\":0.25}', '@', round_place) THEN poll.epoch ELSE since_epoch END, \
     CASE WHEN volumes = replace('{\"@\":0.25}', '@', round_place) THEN first_seq + round_place ELSE since_seq END \
     FROM ha_state_stored AS state LEFT JOIN ha_round AS poll USING (observer, round) ORDER BY 1, 2, 3";

/// Records two more repeats of every instance poll.
const REPEATED_POLLS: &str = "UPDATE ha_state_stored SET round_place = coalesce(round_place, 0) + 200, \
     round_before = coalesce(round_before, 0) + 2, received_at = received_at + 3000, observed_at = observed_at + 4000 \
     WHERE meter = 'instance.round'; UPDATE ha_instance_round SET seq = seq + 200";

async fn assert_migration_keeps_the_view(scratch: &Scratch, context: &str) -> Vec<String> {
    let before = at_last_reading(scratch, PRESENT).await;
    Database::dbsync(&scratch.url).await.unwrap();
    assert_same_lines(&at_last_reading(scratch, PRESENT).await, &before, context);
    before
}

on_each_engine! {
    async fn current_state_is_the_same_without_the_shared_rounds(scratch: Scratch) {
        let mut scratch = scratch;
        let mut latest = Vec::new();
        for release in &releases_with(dump_name(&scratch)) {
            if fixture(release, "sqlite.sql").contains("round_place") {
                restore(&mut scratch, release).await;
                latest = assert_migration_keeps_the_view(&scratch, release).await;
            }
        }

        restore(&mut scratch, "0.7").await;
        scratch.run(&format!("{LATER_ROUNDS}; {REPEATED_POLLS}")).await;
        let later = assert_migration_keeps_the_view(&scratch, "later polls").await;
        for changed in ["|0.25|", "|instance.state|"] {
            assert!(later.iter().any(|row| row.contains(changed) && !latest.contains(row)), "{changed}: {later:#?}");
        }
    }

    async fn the_columns_that_no_view_shows_follow_the_latest_round(scratch: Scratch) {
        let mut scratch = scratch;
        restore(&mut scratch, "0.7").await;
        scratch.run(&format!("{LATER_ROUNDS}; UPDATE ha_round SET believed_for = 7000000")).await;
        let expected = scratch.query_lines(HIDDEN_COLUMNS_WITH_ROUNDS).await;
        Database::dbsync(&scratch.url).await.unwrap();
        assert_same_lines(&scratch.query_lines(HIDDEN_COLUMNS).await, &expected, "0.7");
        let in_rounds = expected.iter().filter(|row| row.contains("|7000000|")).count();
        assert!(0 < in_rounds && in_rounds < expected.len(), "{expected:#?}");
    }

    async fn a_corrupt_round_and_an_operators_view_of_it_do_not_stop_the_migration(scratch: Scratch) {
        let mut scratch = scratch;
        restore(&mut scratch, "0.7").await;
        let count = "SELECT count(*) FROM ha_state";
        let states = scratch.query_lines(count).await;
        scratch.run("UPDATE ha_round SET volumes = 'x'; CREATE VIEW mine AS SELECT round FROM ha_round").await;
        Database::dbsync(&scratch.url).await.unwrap();
        assert_eq!(scratch.query_lines(count).await, states);
    }
}
