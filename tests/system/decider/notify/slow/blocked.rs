//! Tests that a decider that cannot act reports this before any host fails.

use crate::decider::notify::server::Server;
use crate::decider::notify::{both_channels, compute_ha, start, text};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::store::Scratch;
use crate::support::{LIMIT, run_unchecked, wait_for_value, wait_within};

#[tokio::test(flavor = "multi_thread")]
async fn keystone_outage_fails_health_checks_and_sends_a_notification() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let http = Server::http(&site, "none");
    let lines = both_channels(&site) + "mail_to =\nsmtp_host =\napi_timeout = 1";
    let decider = start(&site, &scratch, &lines).await;
    let series = "decider_blocked{code=\"openstack_unavailable\"}";
    wait_for_value(series, &1, || site.metric(Daemon::Decider, series));
    wait_for_value("readiness", &0, || site.metric(Daemon::Decider, "ready"));
    let doctor = run_unchecked(&mut compute_ha(&site, "doctor"));
    let report = String::from_utf8_lossy(&doctor.stdout);
    assert!(
        !doctor.status.success() && report.contains("Keystone"),
        "{report}"
    );

    wait_within(3 * LIMIT, "the journal entry", || {
        let log = decider.log();
        log.contains("kind=\"blocked\"").then_some(()).ok_or(log)
    });
    let post = &http.accepted(1)[0];
    assert_eq!(post["events"][0]["kind"], "blocked");
    assert!(
        text(post).starts_with("[compute-ha] Action needed, not urgent. Failover is blocked"),
        "{post}"
    );
}
