//! Checks that a message that cannot be stored is quarantined once and does not affect other messages.

use std::collections::BTreeSet;

use ha_db::{Database, RowRefusal, StoreErrorKind};
use ha_model::{Identity, Received, Value};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tokio::runtime::Handle;

use crate::support::store::{Scratch, about, by_path, on_each_engine, reading_of};

/// The volume that a trigger makes the engine reject.
const POISON: f64 = 666.0;

const IS_POISON: &str = "NEW.volume = 666";

fn good(seq: u64) -> Received {
    reading_of("n", 1, seq)
}

/// A reading that fails validation.
fn infinite(seq: u64) -> Received {
    Received {
        volume: Some(f64::INFINITY),
        ..good(seq)
    }
}

/// A reading that the engine rejects.
fn poison(seq: u64) -> Received {
    Received {
        volume: Some(POISON),
        ..good(seq)
    }
}

async fn samples(scratch: &Scratch) -> Vec<String> {
    scratch
        .query_lines("SELECT message_id FROM sample ORDER BY id")
        .await
}

async fn kept(db: &Database) -> Vec<(String, String)> {
    let rows = db.quarantined().await.unwrap().into_iter().rev();
    rows.map(|row| (row.message_id, row.reason)).collect()
}

on_each_engine! {
    async fn an_invalid_message_is_quarantined_once_with_its_reason(scratch: Scratch) {
        let db = scratch.open().await;
        let report = db.store(&[good(1), infinite(2), good(3)]).await.unwrap();
        assert_eq!(report.stored, 2);
        assert_eq!(report.refused, [(1, RowRefusal::VolumeNotFinite)]);
        assert_eq!((report.quarantined, report.quarantine_size), (1, Some(1)));

        // The same message arrives over another path, and again as a redelivery.
        for again in [by_path("management", infinite(2)), infinite(2)] {
            let report = db.store(&[again]).await.unwrap();
            assert_eq!(report.refused.len(), 1);
            assert_eq!((report.quarantined, report.quarantine_size), (0, Some(1)));
        }
        let plain = Received {
            identity: None,
            resource_id: "x".repeat(256),
            ..good(9)
        };
        db.store(&[plain]).await.unwrap();
        let rows = db.quarantined().await.unwrap();
        assert_eq!(rows.len(), 2);
        assert_eq!(rows[0].reporter, None, "the newest first");
        assert_eq!(rows[0].reason, "text_too_long");
        let row = &rows[1];
        assert_eq!(row.reporter.as_deref(), Some("n"));
        assert_eq!(
            (row.meter.as_str(), row.resource_id.as_str()),
            ("storage_connectivity", "n")
        );
        assert_eq!(
            (row.message_id.as_str(), row.reason.as_str()),
            ("n-1-2", "volume_not_finite")
        );
        assert_eq!(row.detail, RowRefusal::VolumeNotFinite.words());
        assert!((0.0..60.0).contains(&row.age_seconds));

        let shown = db.quarantined_message(row.id).await.unwrap().unwrap();
        assert_eq!(&shown.about.id, &row.id);
        let message: serde_json::Value = serde_json::from_str(&shown.message).unwrap();
        assert_eq!(message["counter_volume"], "Infinity");
        assert_eq!(message["ha_seq"], 2);
        assert_eq!(message["resource_metadata"]["node"], "n");
        assert_eq!(db.quarantined_message(row.id + 99).await.unwrap(), None);
    }
}

on_each_engine! {
    async fn purge_deletes_the_given_ids_and_returns_them(scratch: Scratch) {
        let db = scratch.open().await;
        let batch: Vec<Received> = (1..=4).map(infinite).collect();
        db.store(&batch).await.unwrap();
        let ids: Vec<i64> = db
            .quarantined()
            .await
            .unwrap()
            .iter()
            .map(|row| row.id)
            .collect();
        let [four, three, two, one] = ids[..] else {
            panic!("{ids:?}");
        };
        assert_eq!(
            db.purge_quarantine(Some(vec![two, 999])).await.unwrap(),
            [two]
        );
        assert_eq!(db.purge_quarantine(Some(vec![])).await.unwrap(), [0; 0]);
        let mut left = db.purge_quarantine(None).await.unwrap();
        left.sort_unstable();
        assert_eq!(left, [one, three, four]);
        assert_eq!(db.quarantined().await.unwrap(), []);
        let report = db.store(&[infinite(9)]).await.unwrap();
        assert_eq!(report.quarantine_size, Some(1));
        assert!(
            db.quarantined().await.unwrap()[0].id > four,
            "IDs are not reused"
        );
    }
}

on_each_engine! {
    async fn rows_rejected_by_the_database_are_quarantined_with_the_error_message(scratch: Scratch) {
        let db = scratch.open().await;
        scratch.refuse("INSERT", "sample", IS_POISON).await;
        let mut batch: Vec<Received> = (1..=700).map(good).collect();
        batch[0] = poison(1);
        batch[400] = poison(401);
        batch[401] = infinite(402);
        batch[699] = poison(700);
        let report = db.store(&batch).await.unwrap();
        let refused: BTreeSet<(usize, RowRefusal)> = report.refused.iter().copied().collect();
        let expected = [
            (0, RowRefusal::DatabaseRefused),
            (400, RowRefusal::DatabaseRefused),
            (401, RowRefusal::VolumeNotFinite),
            (699, RowRefusal::DatabaseRefused),
        ];
        assert_eq!(refused, expected.into());
        assert_eq!(report.refused.len(), 4);
        assert_eq!((report.stored, report.duplicates, report.late), (696, 0, 0));
        assert_eq!(report.quarantined, 4);
        let stored: BTreeSet<String> = samples(&scratch).await.into_iter().collect();
        assert_eq!(stored.len(), 696);
        assert_eq!(db.fleet().await.unwrap().states[0].seq, 699);
        let poisoned = db.quarantined().await.unwrap();
        let error_text = &poisoned
            .iter()
            .find(|row| row.message_id == "n-1-401")
            .unwrap()
            .detail;
        assert!(
            error_text.contains("failed to store samples") && error_text.contains("no beasts here"),
            "{error_text}"
        );

        // On a second attempt, the stored messages are duplicates and the rejected ones are rejected again.
        let again = db.store(&batch).await.unwrap();
        assert_eq!(
            (again.stored, again.duplicates, again.quarantined),
            (0, 696, 0)
        );
        assert_eq!(again.refused.len(), 4);
    }
}

on_each_engine! {
    async fn a_stale_cached_id_loses_no_reading(scratch: Scratch) {
        let db = scratch.open().await;
        // The trigger deletes within the collector's own transaction, so its cache is not invalidated.
        scratch
            .run(
                "CREATE TRIGGER gone AFTER INSERT ON ha_path_stored FOR EACH ROW BEGIN \
                 DELETE FROM sample; DELETE FROM metadata_text; DELETE FROM resource; END",
            )
            .await;
        db.store(&[good(1)]).await.unwrap();
        assert_eq!(scratch.query_lines("SELECT count(*) FROM resource").await, ["0"]);
        let report = db.store(&[good(2)]).await.unwrap();
        assert_eq!((report.stored, report.refused), (1, vec![]));
        assert_eq!(samples(&scratch).await, ["n-1-2"]);
        assert_eq!(db.quarantined().await.unwrap(), []);
    }
}

on_each_engine! {
    async fn database_wide_errors_quarantine_nothing(scratch: Scratch) {
        let db = scratch.open().await;
        for (damage, repair) in [
            (
                "ALTER TABLE sample RENAME TO away",
                "ALTER TABLE away RENAME TO sample",
            ),
            (
                "ALTER TABLE ha_path_stored RENAME TO away",
                "ALTER TABLE away RENAME TO ha_path_stored",
            ),
            (
                "ALTER TABLE ha_quarantine RENAME TO away",
                "ALTER TABLE away RENAME TO ha_quarantine",
            ),
            (
                "ALTER TABLE ha_change RENAME COLUMN before_until TO away",
                "ALTER TABLE ha_change RENAME COLUMN away TO before_until",
            ),
        ] {
            scratch.run(damage).await;
            let error = db.store(&[good(1), infinite(2)]).await.unwrap_err();
            assert_eq!(error.kind(), StoreErrorKind::Lasting, "{damage}: {error}");
            scratch.run(repair).await;
            assert_eq!(db.quarantined().await.unwrap(), [], "{damage}");
            assert_eq!(samples(&scratch).await.len(), 0, "{damage}");
        }
        let report = db.store(&[good(1), infinite(2)]).await.unwrap();
        assert_eq!((report.stored, report.quarantined), (1, 1));
    }
}

on_each_engine! {
    async fn a_message_that_cannot_be_quarantined_is_dropped_and_counted(scratch: Scratch) {
        let db = scratch.open().await;
        scratch.refuse("INSERT", "sample", IS_POISON).await;
        scratch.refuse("INSERT", "ha_quarantine", "1 = 1").await;
        let batch = [good(1), poison(2), infinite(3), good(4)];
        let report = db.store(&batch).await.unwrap();
        assert_eq!((report.stored, report.refused.len()), (2, 2));
        assert_eq!((report.quarantined, report.quarantine_dropped), (0, 2));
        assert_eq!(samples(&scratch).await, ["n-1-1", "n-1-4"]);
    }
}

on_each_engine! {
    async fn a_full_quarantine_evicts_and_counts_its_oldest_messages(scratch: Scratch) {
        let db = scratch.open().await;
        let batch: Vec<Received> = (1..=1000).map(infinite).collect();
        let report = db.store(&batch).await.unwrap();
        assert_eq!((report.quarantined, report.quarantine_dropped), (1000, 0));
        let report = db.store(&[infinite(1001), infinite(1002)]).await.unwrap();
        assert_eq!((report.quarantined, report.quarantine_dropped), (2, 2));
        assert_eq!(report.quarantine_size, Some(1000));
        let kept = kept(&db).await;
        assert_eq!((kept.len(), kept[0].0.as_str()), (1000, "n-1-3"));
    }
}

on_each_engine! {
    async fn a_reading_of_an_evicted_epoch_is_quarantined(scratch: Scratch) {
        let db = scratch.open().await;
        for epoch in 1..=65 {
            db.store(&[reading_of("n", epoch, 1)]).await.unwrap();
        }
        let report = db.store(&[reading_of("n", 1, 2)]).await.unwrap();
        assert_eq!(report.refused, [(0, RowRefusal::EpochForgotten)]);
        assert_eq!(
            kept(&db).await,
            [("n-1-2".to_owned(), "epoch_forgotten".to_owned())]
        );
    }
}

on_each_engine! {
    async fn quarantine_size_is_reported_on_the_first_batch_and_after_external_writes(scratch: Scratch) {
        let one = scratch.open().await;
        one.store(&[infinite(1)]).await.unwrap();
        let two = Database::open(&scratch.url).await.unwrap();
        let sizes = async |db: &Database, seq| db.store(&[good(seq)]).await.unwrap().quarantine_size;
        assert_eq!(sizes(&two, 2).await, Some(1), "the first batch counts");
        assert_eq!(sizes(&two, 3).await, None, "nothing has changed");
        one.purge_quarantine(None).await.unwrap();
        assert_eq!(sizes(&two, 4).await, Some(0), "another connection has written");
    }
}

/// Generates a list of messages. Each is described by its kind and by whether it also arrives over a second path.
fn sent() -> impl Strategy<Value = Vec<(u8, bool)>> {
    prop::collection::vec((0..6_u8, any::<bool>()), 1..40)
}

async fn run(scratch: &Scratch, db: &Database, sent: Vec<(u8, bool)>, cuts: Vec<usize>) {
    scratch.empty().await;
    let (mut messages, mut stored, mut rejected) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (seq, (kind, twice)) in (1..).zip(sent) {
        let message = match kind {
            0 => poison(seq),
            1 => infinite(seq),
            2 => about("cpu", "vm", 1.0, good(seq)),
            // Use a host without an agent, because plain samples about authenticated hosts are rejected.
            3 => Received {
                identity: None,
                resource_id: "old".to_owned(),
                metadata: Value::Map(vec![]).into(),
                ..poison(seq)
            },
            4 => Received {
                metadata: Value::Map(vec![("seq".into(), Value::from(seq))]).into(),
                ..good(seq)
            },
            _ => good(seq),
        };
        let is_bad = matches!(kind, 0 | 1 | 3);
        if is_bad { &mut rejected } else { &mut stored }.insert(message.message_id.clone());
        if twice {
            messages.push(by_path("management", message.clone()));
        }
        messages.push(message);
    }
    let mut rest = &messages[..];
    for size in cuts.into_iter().chain([usize::MAX]) {
        let (batch, later) = rest.split_at(size.min(rest.len()));
        rest = later;
        let report = db.store(batch).await.unwrap();
        let counted = report.stored + report.duplicates + report.refused.len();
        assert_eq!(counted, batch.len(), "each message is counted once");
    }
    let found = samples(scratch).await;
    assert_eq!(found.len(), stored.len(), "nothing is stored twice");
    assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), stored);
    let found = kept(db).await;
    assert_eq!(found.len(), rejected.len(), "nothing is kept twice");
    let found: BTreeSet<String> = found.into_iter().map(|(id, _)| id).collect();
    assert_eq!(found, rejected);
    let newest = messages
        .iter()
        .filter(|message| stored.contains(&message.message_id))
        .filter_map(|message| message.identity.as_ref().map(|Identity { seq, .. }| *seq));
    let fleet = db.fleet().await.unwrap();
    assert_eq!(fleet.reporters.first().map(|row| row.seq), newest.max());
}

on_each_engine! {
    slow on MariaDB:
    async fn valid_messages_are_stored_once_despite_invalid_ones(scratch: Scratch) {
        let db = scratch.open().await;
        scratch.refuse("INSERT", "sample", IS_POISON).await;
        let config = ProptestConfig { cases: 40, ..ProptestConfig::default() };
        let runs = (sent(), prop::collection::vec(0..20_usize, 0..5));
        // The test cases block on work that runs on this same runtime.
        tokio::task::block_in_place(|| {
            TestRunner::new(config)
                .run(&runs, |(sent, cuts)| {
                    Handle::current().block_on(run(&scratch, &db, sent, cuts));
                    Ok(())
                })
                .unwrap();
        });
    }
}
