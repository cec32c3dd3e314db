//! Tests that problems of one kind keep their own codes and remedies.

use ha_model::{Fleet, ReadingStatus, StateRow, UtcTime, Value, meters};

use crate::text::i18n::Language;
use crate::{FleetView, problem_groups};

fn row(meter: &str, part: &str, volume: f64, verdict: ReadingStatus) -> StateRow {
    let now = UtcTime::from_unix_micros(0);
    StateRow {
        reporter: "n1".into(),
        meter: meter.into(),
        resource_id: format!("n1/{part}").trim_end_matches('/').into(),
        epoch: 1,
        seq: 1,
        volume,
        since: now,
        rounds: 1,
        age_seconds: 0.5,
        verdict,
        place: None,
        cluster: None,
        quality: String::new(),
        observed_at: now,
        metadata: [("gateway".to_owned(), Value::from(part))].into(),
        paths: [].into(),
        confirmed_age_seconds: None,
    }
}

#[test]
fn each_fault_of_a_gateway_has_its_own_code_and_remedy_although_the_names_overlap() {
    let answered = 0.0;
    let silent = 1.0;
    let status = |name, code| {
        row(
            &meters::GATEWAY_STATUS.name,
            name,
            code,
            ReadingStatus::Known,
        )
    };
    let fleet = Fleet {
        counted: Default::default(),
        now: UtcTime::from_unix_micros(0),
        states: vec![
            row(&meters::HEARTBEAT.name, "", 1.0, ReadingStatus::Up),
            row(
                &meters::STORAGE_CONNECTIVITY.name,
                "",
                1.0,
                ReadingStatus::Up,
            ),
            status("10.0.0.1", silent),
            status("nfs://10.0.0.10:2049", silent),
            status("10.0.0.2", answered),
            row(
                &meters::GATEWAY_MTU.name,
                "10.0.0.2",
                0.0,
                ReadingStatus::Known,
            ),
            status("10.0.0.3", silent),
            status("nfs://10.0.0.3:2049", answered),
        ],
        paths: Vec::new(),
        rounds: Vec::new(),
        reporters: Vec::new(),
        collectors: Vec::new(),
    };
    let status = FleetView::new(&fleet, ha_model::LivenessRows::new());
    let json = serde_json::to_value(&status).unwrap();
    let groups = problem_groups(Language::English, &status, &status.problems);
    let expected = [
        ("10.0.0.1 ", "gateway_lost", "switches"),
        ("nfs://10.0.0.10", "service_lost", "the service"),
        ("10.0.0.2", "large_packets_lost", "MTU"),
        ("gateway 10.0.0.3", "ping_filtered", "allow ICMP"),
    ];
    assert_eq!(groups.len(), expected.len(), "{groups:#?}");
    for (subject, code, remedy) in expected {
        let group = groups
            .iter()
            .find(|group| group.words.contains(subject))
            .expect(subject);
        assert!(
            group.code.remedy(Language::English).contains(remedy),
            "{group:?}"
        );
        let problems = json["problems"].as_array().unwrap();
        let problem = problems
            .iter()
            .find(|problem| problem["words"] == *group.words)
            .unwrap();
        assert_eq!([&problem["code"], &problem["kind"]], [code, "gateway_lost"]);
    }
}
