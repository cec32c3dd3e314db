//! Checks what stored instance polls show about each instance.

use ha_model::{Received, Standing, UtcTime, Value};
use ha_support::clock;

use crate::support::store::{Scratch, about, on_each_engine, reading_of};

const SHOWN: &str = "SELECT resource, value, rounds, seq, place, verdict, round(age), round(confirmed_age) \
     FROM ha_present WHERE meter = 'instance.state' ORDER BY resource";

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
    async fn an_instance_is_gone_only_after_a_complete_poll_without_it(scratch: Scratch) {
        let database = scratch.open().await;
        let both = [("a", 1.0), ("b", 3.0)];
        for (first, age) in [(1, 80), (11, 60), (21, 40)] {
            database.store(&poll(&both, first, age)).await.unwrap();
        }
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

    async fn a_reading_that_has_entered_only_history_does_not_complete_its_poll(scratch: Scratch) {
        let database = scratch.open().await;
        let both = [("a", 1.0), ("b", 3.0)];
        database.store(&poll(&both, 1, 40)).await.unwrap();
        let mut second = poll(&both, 11, 10);
        second[0].evidence.standing = Standing::Backlog;
        database.store(&second).await.unwrap();
        assert_eq!(
            shown(&scratch).await,
            ["a 1 1 1 unconfirmed known 40 40", "b 3 2 12 there known 10 40"]
        );
    }
}
