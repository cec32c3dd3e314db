//! Tests the coverage page and its API route with a published report of 50,000 instances.

use std::time::Duration;

use ha_decider::journal::Journal;
use ha_decider_core::Mode;
use ha_decider_core::coverage::{
    DomainOutcome, Finding, HOST_KIND, HostRow, InstanceRow, LATEST_KIND, LATEST_NAME, Latest,
    Protection, Reason, Summary,
};
use ha_support::clock;
use serde_json::json;

use crate::operator::served::Served;
use crate::support::store::on_each_engine;

/// If `applies`, returns a finding and its effect. Otherwise returns no finding and `Protected`.
fn finding(applies: bool, reason: Reason) -> (Vec<Finding>, Protection) {
    let finding = Finding {
        reason,
        effect: reason.effect(),
        message: format!("<b>{reason}"),
        remedy: format!("fix {reason}"),
    };
    if applies {
        (vec![finding], reason.effect())
    } else {
        (Vec::new(), Protection::Protected)
    }
}

/// Host 999 has no fence device. Each host has 50 instances, of which the first has a local disk.
pub(super) fn host(number: usize) -> HostRow {
    let (findings, protection) = finding(number == 999, Reason::NoFenceDevice);
    let instance = |index: usize| {
        let (findings, own) = finding(index == 0, Reason::LocalDisk);
        InstanceRow {
            id: format!("uuid-{number}-{index}"),
            name: format!("<b>web-{number}-{index}"),
            protection: protection.max(own),
            findings,
        }
    };
    HostRow {
        host: format!("node-{number}"),
        cluster: String::new(),
        mode: Mode::Auto,
        protection,
        findings,
        instances: (0..50).map(instance).collect(),
    }
}

pub(super) async fn publish(
    journal: &Journal,
    hosts: &[HostRow],
    changed: usize,
    error: Option<&str>,
) {
    let rows = Vec::from_iter(hosts[..changed].iter().map(|row| (row.host.clone(), row)));
    journal.publish(1, HOST_KIND, &rows, &[]).await.unwrap();
    let instances = hosts.iter().flat_map(|host| &host.instances);
    let summary = Summary {
        absorbable_failures: [("east".to_owned(), 2)].into(),
        domains: vec![DomainOutcome {
            domain: "rack=<b>r1".to_owned(),
            hosts: 12,
            recovered: 20,
            waiting: 4,
            reasons: [(Reason::PowerOffLimit, 4)].into(),
        }],
        at: clock::utc(),
        hosts: hosts.iter().map(|host| host.protection).collect(),
        instances: instances.map(|instance| instance.protection).collect(),
        instances_without_host: 0,
        rights: std::collections::BTreeMap::new(),
        findings: Vec::new(),
    };
    let latest = Latest {
        attempted_at: summary.at,
        error: error.map(str::to_owned),
        summary: Some(summary),
    };
    let latest = [(LATEST_NAME.to_owned(), latest)];
    journal.publish(1, LATEST_KIND, &latest, &[]).await.unwrap();
}

on_each_engine! {
    async fn coverage_page_stays_short_for_a_large_report_and_can_be_filtered(scratch: Scratch) {
        scratch.open().await;
        let mut hosts = Vec::from_iter((0..1000).map(host));
        let journal = Journal::new(&scratch.url).unwrap();
        journal.acquire("ctl-1", Duration::ZERO).await.unwrap();
        publish(&journal, &hosts, 1000, None).await;
        let served = Served::start(&scratch.url);

        // The report protects nothing until a decider runs.
        served.shows("/coverage", &[">0 of 50000 instances", "no_decider"]);
        let without_decider = served.json("/v1/coverage?limit=1");
        assert_eq!(
            without_decider["failures"][0]["reasons"],
            json!({"no_decider": 50000})
        );
        assert_eq!(without_decider["summary"]["domains"][0]["waiting"], 24);
        let status = json!({"mode": "auto", "cluster_modes": {}, "is_stopped": false, "missing": []});
        let status = serde_json::from_value(status).unwrap();
        let decider = Journal::new(&scratch.url).unwrap();
        tokio::spawn(async move {
            let mut heartbeats = tokio::time::interval(Duration::from_secs(1));
            loop {
                heartbeats.tick().await;
                decider.announce("ctl-2", &status).await.unwrap();
            }
        });

        let gap = "fix local_disk</td><td>1000</td><td>1000</td>";
        let texts = [
            "48951 of 50000 instances",
            gap,
            "&lt;b&gt;no_fence_device",
            "First 200 of 1000 hosts",
        ];
        let page = served.shows("/coverage", &texts);
        assert!(page.contains("rack=&lt;b&gt;r1") && page.contains("power_off_limit"));
        assert!(
            page.len() < 150_000 && !page.contains("<b>"),
            "{}",
            page.len()
        );
        served.shows(
            "/coverage?reason=no_fence_device",
            &["Matching instances: 50<", "1 host<"],
        );
        served.shows(
            "/coverage?protection=unprotected",
            &["Matching instances: 1049 (first 200"],
        );
        served.shows(
            "/coverage?name=uuid-7-7",
            &["Matching instances: 1<", "&lt;b&gt;web-7-7"],
        );
        served.shows("/coverage?reason=%3Cb", &["invalid reason &quot;&lt;b"]);

        let part = served.json("/v1/coverage?reason=local_disk&limit=2&after=node-1");
        let [first, second] = &part["hosts"].as_array().unwrap()[..] else {
            panic!("{part:#}");
        };
        assert_eq!([&first["host"], &second["host"]], ["node-10", "node-100"]);
        assert_eq!(first["instances"].as_array().unwrap().len(), 1);
        let counts =
            json!({"protected": 48951, "unverified": 0, "needs_approval": 0, "unprotected": 1049});
        assert_eq!(part["summary"]["instances"], counts);
        served.validate(&[
            "200:/v1/coverage?name=node-999",
            "400:/v1/coverage?protection=some",
        ]);

        // Extend the lease before publishing again, because it may have expired during the test.
        scratch
            .run("UPDATE ha_lease SET expires_at = expires_at + 600000000")
            .await;
        hosts[0].instances.clear();
        publish(&journal, &hosts, 1, Some("Nova timed out")).await;
        served.shows(
            "/coverage?name=node-0",
            &["check failed: Nova timed out", "<td>0 of 0</td>"],
        );
    }
}
