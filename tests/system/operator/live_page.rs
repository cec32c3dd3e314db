//! Tests in a browser that an open page is current, or says that it isn't. The checks are in `tests/browser/live.py`.

use std::time::Duration;

use ha_decider_core::{Mode, Policy};
use nix::sys::signal::Signal;

use super::coverage_page;
use super::served::{Served, browse, printed};
use crate::decider::journal::cloud::Cloud;
use crate::support::store::Scratch;

/// Runs a check against a leading decider and five hosts.
async fn check_with_cloud(name: &str, policy: Policy) {
    let scratch = Scratch::mariadb();
    let mut cloud = Cloud::with_first_host(&scratch, policy, "node-1.example").await;
    let served = Served::start(&scratch.url);
    let carry_out = async |step: &str| match Vec::from_iter(step.split(' '))[..] {
        ["freeze", "dashboard"] => served.process.signal(Signal::SIGSTOP),
        ["thaw", "dashboard"] => served.process.signal(Signal::SIGCONT),
        ["freeze", "decider"] => cloud.freeze().await,
        ["cut", node] => cloud.lose_storage(node.parse().unwrap()),
        ["report", "coverage"] => {
            coverage_page::publish(&cloud.journal, &[coverage_page::host(1)], 1, None).await;
        }
        ["compute-ha", ref arguments @ ..] => drop(printed(&scratch, arguments)),
        _ => panic!("unknown step {step}"),
    };
    browse("live.py", &served.url, name, carry_out).await;
}

fn long_grace() -> Policy {
    Policy {
        domain_grace: Duration::from_secs(300),
        ..Cloud::policy(Mode::Approve)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_dashboard_is_noticed() {
    check_with_cloud("frozen_dashboard", Cloud::policy(Mode::Approve)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxys_error_page_is_noticed_and_updates_resume() {
    check_with_cloud("failing_proxy", Cloud::policy(Mode::Approve)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_go_on_and_leave_the_selection_input_and_scrolling_alone() {
    check_with_cloud("reader_at_work", Cloud::policy(Mode::Approve)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_approved_incident_keeps_its_extended_grace_period() {
    check_with_cloud("approved_grace", long_grace()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_decider_protects_nothing() {
    check_with_cloud("frozen_decider", Cloud::policy(Mode::Auto)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pipeline_page_warns_without_a_collector() {
    let scratch = Scratch::mariadb();
    scratch.open().await;
    let served = Served::start(&scratch.url);
    browse("live.py", &served.url, "no_collector", async |step| {
        panic!("unknown step {step}")
    })
    .await;
}

mod slow {
    use super::*;

    /// After 100 s, the leader rewrites an unchanged preview less often than its lease lasts.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_long_countdown_is_steady() {
        check_with_cloud("steady_countdown", long_grace()).await;
    }
}
