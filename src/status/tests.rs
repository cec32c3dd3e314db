//! Property tests of the view and table on arbitrary rows. Realistic cases are in tests/quick/status.rs.

use std::collections::BTreeSet;

use ha_model::{
    Fleet, PathRow, Place, ReadingStatus as RowVerdict, StateRow, UnknownReason, UtcTime, Value,
    meters,
};
use ha_support::printer::TableOptions;
use ha_support::text::columns;
use proptest::prelude::*;

use super::*;

fn any_volume() -> impl Strategy<Value = f64> {
    prop_oneof![Just(0.0), Just(1.0), Just(2.0), Just(3.0), any::<f64>()]
}

fn any_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<f64>().prop_map(Value::Float),
        any::<i128>().prop_map(Value::Int),
        ".{0,12}".prop_map(Value::Text),
        Just(Value::from("1")),
        Just(Value::from("ioerror")),
        "\\PC{300}".prop_map(Value::Text),
    ]
}

fn any_time() -> impl Strategy<Value = UtcTime> {
    any::<i64>().prop_map(UtcTime::from_unix_micros)
}

fn any_verdict() -> impl Strategy<Value = RowVerdict> {
    prop::sample::select(vec![
        RowVerdict::Up,
        RowVerdict::Down,
        RowVerdict::Known,
        RowVerdict::Unknown(UnknownReason::Silent),
        RowVerdict::Unknown(UnknownReason::IdentityConflict),
        RowVerdict::Unknown(UnknownReason::ClockWentBack),
        RowVerdict::Unknown(UnknownReason::ProbeFailed),
        RowVerdict::Unknown(UnknownReason::EarlierLife),
        RowVerdict::Unknown(UnknownReason::Stale),
        RowVerdict::Unknown(UnknownReason::StrangeValue),
    ])
}

fn any_place() -> impl Strategy<Value = Option<Place>> {
    let places = [Place::There, Place::Unconfirmed, Place::Gone];
    prop::option::of(prop::sample::select(places.to_vec()))
}

/// Generates a meter name and the part of a resource ID that follows the host name.
fn any_meter_and_part() -> impl Strategy<Value = (String, String)> {
    prop_oneof![
        Just((meters::STORAGE_CONNECTIVITY.name.to_string(), String::new())),
        Just((meters::HEARTBEAT.name.to_string(), String::new())),
        Just((
            meters::POLLSTER_FAILED.name.to_string(),
            "/storage_connectivity".to_owned()
        )),
        Just((
            meters::POLLSTER_FAILED.name.to_string(),
            "/storage_gateway/fd00::1".to_owned()
        )),
        Just((
            meters::GATEWAY_STATUS.name.to_string(),
            "/fd00::1".to_owned()
        )),
        Just((
            meters::POLLSTER_FAILED.name.to_string(),
            "/host_network/net".to_owned()
        )),
        (
            prop::sample::select(vec![
                meters::INSTANCE_STATE,
                meters::INSTANCE_ROUND,
                meters::HYPERVISOR_CONNECTIVITY,
                meters::HOST_CONNECTIVITY,
                meters::HOST_NETWORK_CONNECTIVITY,
                meters::HOST_NETWORK_STATUS,
            ]),
            prop::sample::select(vec!["", "/net", "9", "9/net"]),
        )
            .prop_map(|(meter, part)| (meter.name.to_string(), part.to_owned())),
        ("/.{0,90}").prop_map(|part| (meters::GATEWAY_RTT.name.to_string(), part)),
        ("/.{0,9}").prop_map(|part| (meters::GATEWAY_LOSS_RATIO.name.to_string(), part)),
        (".{0,9}", ".{0,9}"),
    ]
}

fn any_row() -> impl Strategy<Value = StateRow> {
    // Mostly use two names and two epochs, so that rows meet on the same host and run.
    let host = prop_oneof![Just("n1".to_owned()), Just("n2".to_owned()), ".{0,90}"];
    let order = (prop_oneof![4 => 7..9_u64, 1 => any::<u64>()], 0..50_u64);
    let metadata = prop::collection::btree_map(
        prop::sample::select(vec![
            "cluster", "interval", "version", "reason", "detail", "name",
        ])
        .prop_map(str::to_owned),
        any_value(),
        0..4,
    );
    (
        host,
        any_meter_and_part(),
        order,
        any_volume(),
        (any_time(), any_time(), any::<f64>()),
        (any_verdict(), any_place()),
        metadata,
    )
        .prop_map(
            |(host, (meter, part), (epoch, seq), volume, times, (verdict, place), metadata)| {
                let (observed_at, since, age_seconds) = times;
                StateRow {
                    resource_id: format!("{host}{part}"),
                    reporter: host,
                    meter,
                    epoch,
                    seq,
                    volume,
                    since,
                    rounds: 1,
                    age_seconds,
                    verdict,
                    place,
                    cluster: None,
                    quality: String::new(),
                    observed_at,
                    metadata,
                    paths: BTreeSet::new(),
                    confirmed_age_seconds: None,
                }
            },
        )
}

fn any_path() -> impl Strategy<Value = PathRow> {
    (
        prop_oneof![Just("n1".to_owned()), ".{0,9}"],
        ".{0,300}",
        any::<f64>(),
        any::<bool>(),
    )
        .prop_map(|(reporter, path, age_seconds, is_fresh)| PathRow {
            reporter,
            path,
            age_seconds,
            is_fresh,
        })
}

proptest! {
    /// For arbitrary rows, the table fits the terminal and contains no control characters.
    #[test]
    fn table_fits_the_width_and_has_no_control_characters_for_any_rows(
        states in prop::collection::vec(any_row(), 0..24),
        paths in prop::collection::vec(any_path(), 0..4),
        at in any_time(),
        width in 0_usize..140,
    ) {
        let fleet = view(at, &states, &paths);
        prop_assert!(serde_json::to_string(&fleet).is_ok());
        let text = table::render_status(&fleet, &[], &TableOptions { width, colour: false });
        for line in text.lines() {
            prop_assert!(columns(line) <= width.max(60), "{line:?}");
            prop_assert!(!line.contains(char::is_control), "{line:?}");
        }
    }

    /// The view and the table show storage as lost only if the database's verdict is down.
    #[test]
    fn unknown_is_never_shown_as_lost(states in prop::collection::vec(any_row(), 0..24)) {
        let fleet = view(UtcTime::from_unix_micros(0), &states, &[]);
        for host in &fleet.hosts {
            let is_lost = |row: &StateRow| {
                row.verdict == RowVerdict::Down && row.meter == meters::STORAGE_CONNECTIVITY.name
            };
            let storage = &host.storage;
            prop_assert!(storage.verdict != StorageState::Lost || states.iter().any(is_lost));
            prop_assert_eq!(storage.verdict == StorageState::Unknown, storage.reason.is_some());
        }
        for problem in &fleet.problems {
            let is_named = fleet.hosts.iter().any(|host| {
                host.storage.verdict == StorageState::Lost && Some(&host.host) == problem.host.as_ref()
            });
            prop_assert!(problem.kind != ProblemKind::StorageLost || is_named);
        }
        let text = table::render_status(&fleet, &[], &TableOptions { width: 80, colour: false });
        let lost = fleet.hosts.iter().filter(|host| host.storage.verdict == StorageState::Lost).count();
        let shown = text.lines().filter(|line| line.contains("  LOST  ")).count();
        prop_assert_eq!(shown, lost, "{}", text);
    }
}

fn view(now: UtcTime, states: &[StateRow], paths: &[PathRow]) -> FleetView {
    FleetView::new(
        &Fleet {
            counted: Default::default(),
            now,
            states: states.to_vec(),
            paths: paths.to_vec(),
            rounds: Vec::new(),
            reporters: Vec::new(),
            collectors: Vec::new(),
        },
        ha_model::LivenessRows::new(),
    )
}
