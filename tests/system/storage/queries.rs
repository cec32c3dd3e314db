//! Compares history queries with a naive model that scans every sample.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_db::{Database, Resources, Samples};
use ha_model::query::{Field, Filter, Row};
use ha_model::{Received, ReceivedMeter, UtcTime, Value};
use ha_status::query;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::Value as Json;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::support::store::{Scratch, on_each_engine};

/// 2016-05-04T03:00:00.
const BEGIN: i64 = 1_462_330_800_000_000;
/// Timestamps are multiples of half a second; periods are whole seconds.
const TICK: i64 = 500_000;

/// The model's representation of a sample.
#[derive(Debug, Clone)]
struct ModelSample {
    id: usize,
    meter: u8,
    resource: u8,
    project: Option<u8>,
    cluster: Option<u8>,
    vcpus: u8,
    tick: Option<i64>,
    volume: Option<u8>,
}

impl ModelSample {
    fn received(&self) -> Received {
        let mut metadata = vec![
            ("vcpus".to_owned(), Value::Int(self.vcpus.into())),
            (
                "share".to_owned(),
                Value::Float(f64::from(self.vcpus) / 2.0),
            ),
            ("is_public".to_owned(), Value::Bool(self.vcpus > 1)),
        ];
        if let Some(cluster) = self.cluster {
            let tags = vec![(
                "cluster".to_owned(),
                Value::from(format!("c{cluster}").as_str()),
            )];
            metadata.push(("user_metadata".to_owned(), Value::Map(tags)));
        }
        Received {
            identity: None,
            path: None,
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: self.message(),
            signature: String::new(),
            source: "openstack".to_owned(),
            meter: ReceivedMeter {
                name: self.meter(),
                kind: Some("gauge".to_owned()),
                unit: Some("u".to_owned()),
            },
            volume: self.volume.map(f64::from),
            resource_id: self.resource(),
            user_id: None,
            project_id: self.project.map(|project| format!("p{project}")),
            timestamp: self.at(),
            metadata: Value::Map(metadata).into(),
        }
    }

    fn message(&self) -> String {
        format!("message-{}", self.id)
    }

    fn meter(&self) -> String {
        format!("m{}", self.meter)
    }

    fn resource(&self) -> String {
        format!("r{}", self.resource)
    }

    fn at(&self) -> Option<UtcTime> {
        let tick = self.tick?;
        Some(UtcTime::from_unix_micros(BEGIN + tick * TICK))
    }
}

fn known() -> impl Strategy<Value = Vec<ModelSample>> {
    let one = (
        0..3_u8,
        0..4_u8,
        prop::option::of(0..2_u8),
        prop::option::of(0..2_u8),
        1..3_u8,
        prop::option::weighted(0.9, 0..20_i64),
        prop::option::weighted(0.9, 0..4_u8),
    );
    prop::collection::vec(one, 0..60).prop_map(|all| {
        let known = all.into_iter().enumerate();
        known
            .map(
                |(id, (meter, resource, project, cluster, vcpus, tick, volume))| ModelSample {
                    id,
                    meter,
                    resource,
                    project,
                    cluster,
                    vcpus,
                    tick,
                    volume,
                },
            )
            .collect()
    })
}

/// A filter condition, which can be rendered as text and evaluated by the model.
#[derive(Debug, Clone)]
enum Criterion {
    Resource(u8, bool),
    Project(u8, bool),
    Meter(u8),
    Message(usize),
    Cluster(u8, bool),
    Vcpus(&'static str, u8),
    Share(&'static str, u8),
    Public(bool),
    Time(&'static str, i64),
    NoMatch,
}

fn criterion() -> impl Strategy<Value = Criterion> {
    let operator = || prop::sample::select(vec!["=", "!=", "<", "<=", ">", ">="]);
    let order = prop::sample::select(vec!["<", "<=", ">", ">="]);
    prop_oneof![
        (0..4_u8, any::<bool>()).prop_map(|(r, is)| Criterion::Resource(r, is)),
        (0..2_u8, any::<bool>()).prop_map(|(p, is)| Criterion::Project(p, is)),
        (0..3_u8).prop_map(Criterion::Meter),
        (0..60_usize).prop_map(Criterion::Message),
        (0..2_u8, any::<bool>()).prop_map(|(c, is)| Criterion::Cluster(c, is)),
        (operator(), 1..3_u8).prop_map(|(op, n)| Criterion::Vcpus(op, n)),
        (operator(), 1..3_u8).prop_map(|(op, n)| Criterion::Share(op, n)),
        any::<bool>().prop_map(Criterion::Public),
        (order, 0..20_i64).prop_map(|(op, tick)| Criterion::Time(op, tick)),
        Just(Criterion::NoMatch),
    ]
}

/// Generates a few conditions, often with two lower bounds on the time.
fn criteria() -> impl Strategy<Value = Vec<Criterion>> {
    let since = || {
        let order = prop::sample::select(vec![">", ">="]);
        (order, 0..10_i64).prop_map(|(op, tick)| Criterion::Time(op, tick))
    };
    let any = prop::collection::vec(criterion(), 0..3);
    (any, prop::option::weighted(0.3, (since(), since()))).prop_map(|(mut all, both)| {
        all.extend(both.into_iter().flat_map(|(one, other)| [one, other]));
        all
    })
}

fn compares<T: PartialOrd + Copy>(one: T, operator: &str, other: T) -> bool {
    match operator {
        "=" => one == other,
        "!=" => one != other,
        "<" => one < other,
        "<=" => one <= other,
        ">" => one > other,
        ">=" => one >= other,
        _ => unreachable!(),
    }
}

impl Criterion {
    fn text(&self) -> String {
        let is = |is: bool| if is { "=" } else { "!=" };
        match self {
            Criterion::Resource(r, yes) => format!("resource_id{}r{r}", is(*yes)),
            Criterion::Project(p, yes) => format!("project{}p{p}", is(*yes)),
            Criterion::Meter(m) => format!("meter=m{m}"),
            Criterion::Message(id) => format!("message_id=message-{id}"),
            Criterion::Cluster(c, yes) => format!("metadata.user_metadata.cluster{}c{c}", is(*yes)),
            Criterion::Vcpus(op, n) => format!("metadata.vcpus{op}{n}"),
            Criterion::Share(op, n) => {
                format!("resource_metadata.share{op}float::{}", f64::from(*n) / 2.0)
            }
            Criterion::Public(yes) => format!("metadata.is_public=boolean::{yes}"),
            Criterion::Time(op, tick) => {
                format!(
                    "timestamp{op}{}",
                    UtcTime::from_unix_micros(BEGIN + tick * TICK)
                )
            }
            // Quotes and wildcards must be treated as plain values.
            Criterion::NoMatch => "user_id='; DROP TABLE sample --%".replace(';', ""),
        }
    }

    fn holds(&self, known: &ModelSample) -> bool {
        match self {
            Criterion::Resource(r, yes) => (known.resource == *r) == *yes,
            Criterion::Project(p, yes) => {
                known.project.is_some_and(|project| (project == *p) == *yes)
            }
            Criterion::Meter(m) => known.meter == *m,
            Criterion::Message(id) => known.id == *id,
            Criterion::Cluster(c, yes) => {
                known.cluster.is_some_and(|cluster| (cluster == *c) == *yes)
            }
            Criterion::Vcpus(op, n) | Criterion::Share(op, n) => compares(known.vcpus, op, *n),
            Criterion::Public(yes) => (known.vcpus > 1) == *yes,
            Criterion::Time(op, tick) => known.tick.is_some_and(|at| compares(at, op, *tick)),
            Criterion::NoMatch => false,
        }
    }
}

/// Replaces the database's content with these samples.
async fn store(scratch: &Scratch, db: &Database, known: &[ModelSample]) {
    scratch.empty().await;
    let batch: Vec<Received> = known.iter().map(ModelSample::received).collect();
    assert_eq!(db.store(&batch).await.unwrap().stored, batch.len());
}

fn column_index(columns: &[query::Column], name: &str) -> usize {
    columns
        .iter()
        .position(|column| column.name == name)
        .unwrap()
}

fn texts(rows: &[Row], columns: &[query::Column], name: &str) -> Vec<String> {
    let column_index = column_index(columns, name);
    rows.iter()
        .map(|row| match &row[column_index] {
            Json::String(text) => text.clone(),
            Json::Null => "None".to_owned(),
            other => panic!("{name} is {other:?}"),
        })
        .collect()
}

async fn all_samples(db: &Database, filter: &Filter, limit: u64) -> Vec<Row> {
    let mut page = Samples::newest(limit);
    let mut all = Vec::new();
    loop {
        let rows = db.samples(filter, &mut page).await.unwrap();
        if rows.is_empty() {
            return all;
        }
        all.extend(rows);
    }
}

async fn all_resources(db: &Database, filter: &Filter) -> Vec<Row> {
    let mut page = Resources::default();
    let mut all = Vec::new();
    while let Some(rows) = db.resources(filter, &mut page).await.unwrap() {
        all.extend(rows);
    }
    all
}

async fn all_meters(db: &Database, filter: &Filter) -> Vec<Row> {
    let mut page = Resources::default();
    let mut all = Vec::new();
    while let Some(rows) = db.meters(filter, &mut page).await.unwrap() {
        all.extend(rows);
    }
    all
}

async fn assert_results_match(
    scratch: &Scratch,
    db: &Database,
    known: Vec<ModelSample>,
    criteria: Vec<Criterion>,
    limit: u64,
) {
    store(scratch, db, &known).await;
    let query: Vec<String> = criteria.iter().map(Criterion::text).collect();
    let filter: Filter = query.join("; ").parse().unwrap();
    let matching = |known: &ModelSample| criteria.iter().all(|criterion| criterion.holds(known));

    // Newest first; samples without a timestamp come last.
    let mut expected: Vec<&ModelSample> = known.iter().filter(|known| matching(known)).collect();
    expected.sort_by_key(|known| Reverse((known.tick, known.id)));
    let ids: Vec<String> = expected.iter().map(|known| known.message()).collect();
    let limited = usize::try_from(limit).unwrap().min(ids.len());
    let rows = all_samples(db, &filter, limit).await;
    assert_eq!(texts(&rows, query::SAMPLES, "message_id"), ids[..limited]);

    assert_resources_match(db, &filter, &known, &expected).await;
    assert_meters_match(db, &filter, &known, matching).await;
    for period in [None, Some(1), Some(3), Some(7)] {
        assert_statistics_match(db, &filter, &criteria, &expected, period).await;
    }
}

async fn assert_resources_match(
    db: &Database,
    filter: &Filter,
    known: &[ModelSample],
    matching: &[&ModelSample],
) {
    let rows = all_resources(db, filter).await;
    let moments = |resource: &str| -> Vec<UtcTime> {
        let of = matching.iter().filter(|known| known.resource() == resource);
        of.filter_map(|known| known.at()).collect()
    };
    let expected: BTreeSet<String> = matching.iter().map(|known| known.resource()).collect();
    let found = texts(&rows, query::RESOURCES, "resource_id");
    assert_eq!(found, expected.into_iter().collect::<Vec<_>>());
    let projects = texts(&rows, query::RESOURCES, "project_id");
    for ((row, resource), project) in rows.iter().zip(&found).zip(projects) {
        let time = |time: Option<UtcTime>| Json::from(time);
        let first = moments(resource).into_iter().min();
        let last = moments(resource).into_iter().max();
        assert_eq!(
            row[column_index(query::RESOURCES, "first_sample_timestamp")],
            time(first)
        );
        assert_eq!(
            row[column_index(query::RESOURCES, "last_sample_timestamp")],
            time(last)
        );
        // The owner comes from the resource's newest sample at that time, regardless of the filter.
        let newest = known
            .iter()
            .filter(|known| &known.resource() == resource)
            .filter(|known| last.is_none() || known.at() == last)
            .max_by_key(|known| known.id)
            .unwrap();
        let owner = newest
            .project
            .map_or("None".to_owned(), |project| format!("p{project}"));
        assert_eq!(project, owner, "{resource}");
    }
}

async fn assert_meters_match(
    db: &Database,
    filter: &Filter,
    known: &[ModelSample],
    matching: impl Fn(&ModelSample) -> bool,
) {
    let rows = all_meters(db, filter).await;
    let mut newest = BTreeMap::new();
    for known in known {
        newest.insert((known.resource(), known.meter()), known);
    }
    newest.retain(|_, known| matching(known));
    let found: Vec<(String, String)> = texts(&rows, query::METERS, "resource_id")
        .into_iter()
        .zip(texts(&rows, query::METERS, "name"))
        .collect();
    assert_eq!(found, newest.into_keys().collect::<Vec<_>>());
}

/// The count, minimum, maximum, sum, and first and last time of one group and period.
type Sums = (i64, f64, f64, f64, Option<i64>, Option<i64>);

async fn assert_statistics_match(
    db: &Database,
    filter: &Filter,
    criteria: &[Criterion],
    matching: &[&ModelSample],
    period: Option<u64>,
) {
    let length = period.map(Duration::from_secs);
    let rows = db
        .statistics(filter, length, &[Field::Resource])
        .await
        .unwrap();
    let asked = criteria.iter().filter_map(|criterion| match criterion {
        Criterion::Time(">" | ">=", tick) => Some(*tick),
        _ => None,
    });
    let start = asked
        .max()
        .or(matching.iter().filter_map(|known| known.tick).min());
    let mut expected: BTreeMap<(Option<i64>, String), Sums> = BTreeMap::new();
    for known in matching {
        let nth = match (period, known.tick, start) {
            (None, _, _) => None,
            (Some(period), Some(tick), Some(start)) => {
                Some((tick - start) / (2 * i64::try_from(period).unwrap()))
            }
            // A sample without a timestamp belongs to no period.
            (Some(_), ..) => continue,
        };
        let group = expected.entry((nth, known.resource())).or_insert((
            0,
            f64::MAX,
            f64::MIN,
            0.0,
            None,
            None,
        ));
        if let Some(volume) = known.volume.map(f64::from) {
            group.0 += 1;
            group.1 = group.1.min(volume);
            group.2 = group.2.max(volume);
            group.3 += volume;
        }
        group.4 = [group.4, known.tick].into_iter().flatten().min();
        group.5 = group.5.max(known.tick);
    }
    expected.retain(|_, sums| sums.0 > 0);
    assert_eq!(rows.len(), expected.len());
    for (row, ((nth, resource), (count, min, max, sum, first, last))) in rows.iter().zip(expected) {
        let cell = |name| row[column_index(query::STATISTICS, name)].clone();
        let at = |tick: i64| UtcTime::from_unix_micros(BEGIN + tick * TICK);
        let time = |tick: Option<i64>| Json::from(tick.map(at));
        assert_eq!(
            cell("groupby"),
            serde_json::json!({ "resource_id": resource })
        );
        assert_eq!(cell("unit"), "u");
        assert_eq!(cell("count"), count);
        assert_eq!((cell("min"), cell("max")), (min.into(), max.into()));
        assert_eq!(cell("sum"), sum);
        assert_eq!(cell("avg"), sum / f64::from(i32::try_from(count).unwrap()));
        assert_eq!(cell("duration_start"), time(first));
        assert_eq!(cell("duration_end"), time(last));
        let seconds = first.zip(last).map(|(first, last)| last - first);
        let seconds = seconds.map(|ticks| f64::from(i32::try_from(ticks).unwrap()) / 2.0);
        assert_eq!(cell("duration"), Json::from(seconds));
        let period = i64::try_from(period.unwrap_or(0)).unwrap();
        let (begin, end) = match nth {
            Some(nth) => {
                let begin = start.unwrap() + nth * 2 * period;
                (Some(begin), Some(begin + 2 * period))
            }
            None => (first, last),
        };
        assert_eq!(cell("period"), period);
        assert_eq!(
            (cell("period_start"), cell("period_end")),
            (time(begin), time(end))
        );
    }
}

on_each_engine! {
    async fn query_results_match_a_naive_model(scratch: Scratch) {
        let db = scratch.open().await;
        let config = ProptestConfig {
            cases: 64,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        let cases = (known(), criteria(), 1..80_u64);
        let found = TestRunner::new(config).run(&cases, |(known, criteria, limit)| {
            let case = assert_results_match(&scratch, &db, known, criteria, limit);
            block_in_place(|| Handle::current().block_on(case));
            Ok(())
        });
        found.unwrap();
    }

    async fn sample_pages_have_no_duplicates_or_gaps(scratch: Scratch) {
        let db = scratch.open().await;
        // More than two pages, with many equal timestamps and many missing ones.
        let known: Vec<ModelSample> = (0..2500)
            .map(|id| ModelSample {
                id,
                meter: 0,
                resource: u8::try_from(id % 200).unwrap(),
                project: None,
                cluster: None,
                vcpus: 1,
                tick: (id % 3 > 0).then_some(i64::try_from(id % 2).unwrap()),
                volume: Some(1),
            })
            .collect();
        store(&scratch, &db, &known).await;
        let mut expected: Vec<&ModelSample> = known.iter().collect();
        expected.sort_by_key(|known| Reverse((known.tick, known.id)));
        let expected: Vec<String> = expected.into_iter().map(ModelSample::message).collect();
        let filter = Filter::default();
        let rows = all_samples(&db, &filter, u64::MAX).await;
        assert_eq!(texts(&rows, query::SAMPLES, "message_id"), expected);
        let mut page = Samples::newest(u64::MAX);
        let first = db.samples(&filter, &mut page).await.unwrap();
        assert_eq!(first.len(), 1000, "what is in memory at once is bounded");
    }

    async fn resources_are_complete_across_pages(scratch: Scratch) {
        let db = scratch.open().await;
        let known: Vec<ModelSample> = (0..=255_u8)
            .flat_map(|resource| [0, 1].map(|meter| (resource, meter)))
            .enumerate()
            .map(|(id, (resource, meter))| ModelSample {
                id,
                meter,
                resource,
                project: Some(meter),
                cluster: None,
                vcpus: 1,
                tick: Some(0),
                volume: Some(1),
            })
            .collect();
        store(&scratch, &db, &known).await;
        let mut last = known[0].received();
        last.resource_id = "s".to_owned();
        last.message_id = "another".to_owned();
        db.store(&[last]).await.unwrap();
        let filter = Filter::default();
        assert_eq!(all_resources(&db, &filter).await.len(), 257);
        assert_eq!(all_meters(&db, &filter).await.len(), 513);
        let mut page = Resources::default();
        let first = db.resources(&filter, &mut page).await.unwrap().unwrap();
        assert!(first.len() < 257, "the listing needs several pages");
    }
}
