//! Checks that polling an unchanged list of instances rewrites no instance rows, and that this is invisible to readers.

use ha_model::{Received, UtcTime, Value};
use ha_support::clock;

use crate::support::releases::fixture;
use crate::support::store::{Scratch, about, on_each_engine, reading_of};

const SHOWN: &str = "SELECT resource, value, rounds, seq, place, verdict, round(age), round(confirmed_age) \
     FROM ha_present WHERE meter = 'instance.state' ORDER BY resource";
const OWN_ROWS: &str = "SELECT resource_id, seq, rounds, received_at, confirmed_at FROM ha_state \
     WHERE meter = 'instance.state' ORDER BY resource_id";

/// A complete poll that starts at sequence number `first` and arrived `age` seconds ago.
fn poll(instances: &[(&str, f64)], first: u64, age: i64) -> Vec<Received> {
    let at = UtcTime::from_unix_micros(clock::utc().unix_micros() - age * 1_000_000);
    let count = f64::from(u8::try_from(instances.len()).unwrap());
    let states = instances
        .iter()
        .map(|(id, it)| ("instance.state", *id, *it));
    let all = states.chain([("instance.round", "node-1", count)]);
    let reading = |((meter, resource, volume), seq)| Received {
        timestamp: Some(at),
        arrived_at: Some(at),
        metadata: Value::Map(vec![("interval".to_owned(), 30.0.into())]).into(),
        ..about(meter, resource, volume, reading_of("node-1", 1, seq))
    };
    all.zip(first..).map(reading).collect()
}

/// The rows of [`SHOWN`], with the ages in whole tens of seconds.
async fn shown(scratch: &Scratch) -> Vec<String> {
    let rows = scratch.cells(SHOWN).await.into_iter().map(|cells| {
        let cells = cells.into_iter().flatten().enumerate();
        let cells = cells.map(|(column, cell)| match (column, cell.parse::<f64>()) {
            (6.., Ok(age)) => ((age / 10.0).floor().abs() * 10.0).to_string(),
            (_, Ok(number)) => number.to_string(),
            _ => cell,
        });
        Vec::from_iter(cells).join(" ")
    });
    rows.collect()
}

on_each_engine! {
    async fn instance_rows_are_not_rewritten_until_a_poll_differs(scratch: Scratch) {
        let database = scratch.open().await;
        let both = [("a", 1.0), ("b", 3.0)];
        database.store(&poll(&both, 1, 80)).await.unwrap();
        let written = scratch.cells(OWN_ROWS).await;
        for (first, age) in [(11, 60), (21, 40)] {
            database.store(&poll(&both, first, age)).await.unwrap();
        }
        assert_eq!(scratch.cells(OWN_ROWS).await, written);
        assert_eq!(shown(&scratch).await, ["a 1 3 21 there known 40 40", "b 3 3 22 there known 40 40"]);

        // Another collector takes over. The next poll no longer lists `b`, and its reading of `a` has not arrived yet.
        database.close().await;
        let without = poll(&both[..1], 31, 20);
        database.store(&without[1..]).await.unwrap();
        assert_eq!(
            shown(&scratch).await,
            ["a 1 3 21 unconfirmed known 40 40", "b 3 3 22 unconfirmed known 40 40"]
        );
        database.store(&without[..1]).await.unwrap();
        assert_eq!(shown(&scratch).await, ["a 1 4 31 there known 20 20", "b 3 3 22 gone known 40 40"]);

        for (first, age) in [(41, 10), (51, 0)] {
            database.store(&poll(&both[..1], first, age)).await.unwrap();
        }
        assert_eq!(shown(&scratch).await, ["a 1 6 51 there known 0 0", "b 3 3 22 gone known 40 40"]);
    }

    async fn the_instance_query_of_release_0_1_sees_repeated_polls(scratch: Scratch) {
        let database = scratch.open().await;
        for (first, age) in [(1, 160), (11, 80), (21, 0)] {
            database.store(&poll(&[("a", 1.0)], first, age)).await.unwrap();
        }
        let file = if scratch.is_sqlite() { "queries.sql" } else { "queries-mysql.sql" };
        let queries = fixture("0.1", file);
        let (_, query) = queries.split_once("-- name: instances\n").unwrap();
        assert_eq!(scratch.cells(query).await[0][5].as_deref(), Some("there"));
        assert_eq!(scratch.cells(OWN_ROWS).await[0][1].as_deref(), Some("1"));
    }
}
