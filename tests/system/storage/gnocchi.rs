//! Tests the `sample` table as the export queue for Gnocchi, on both engines.

use ha_db::Database;

use crate::support::store::{on_each_engine, reading};

on_each_engine! {
    /// A collector that takes over the lease resumes after the last exported sample.
    async fn only_the_lease_holder_exports_samples(scratch: Scratch) {
        let one = scratch.open().await.of_collector("one");
        let other = Database::open(&scratch.url).await.unwrap().of_collector("other");
        one.store(&[reading(1)]).await.unwrap();
        assert_eq!(one.claim_gnocchi(None).await.unwrap(), Some(1), "the export starts with new samples");
        one.store(&[reading(2), reading(3), reading(4)]).await.unwrap();
        assert_eq!(one.sample_range().await.unwrap(), (1, 4));

        let next = one.samples_between((1, 3), 10).await.unwrap();
        assert_eq!(next.iter().map(|sample| sample.id).collect::<Vec<_>>(), [2, 3]);
        let (sent, read) = (reading(2), &next[0]);
        assert_eq!((&read.resource, &read.meter), (&sent.resource_id, &sent.meter.name));
        assert_eq!((read.volume, read.taken_at), (sent.volume, sent.timestamp));
        assert_eq!(one.samples_between((1, 4), 1).await.unwrap(), next[..1]);

        assert_eq!(one.claim_gnocchi(Some(3)).await.unwrap(), Some(3));
        assert_eq!(other.claim_gnocchi(None).await.unwrap(), None);
        scratch.run("UPDATE ha_gnocchi SET claimed_at = claimed_at - 121000000").await;
        assert_eq!(other.claim_gnocchi(Some(4)).await.unwrap(), Some(3), "it sent nothing yet");
        assert_eq!(one.claim_gnocchi(Some(4)).await.unwrap(), None);
    }
}
