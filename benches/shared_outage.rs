//! Times the notifications and the outage records when 500 live hosts lose their storage together.
//!
//! `cargo bench --bench shared_outage` uses MariaDB; `-- sqlite` picks the other engine, and a number replaces the size.
//! It fails if the first notification takes over three minutes, or a guest has no outage by then.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

#[allow(dead_code)] // only the rack's benchmark counts the requests
#[path = "rack/openstack.rs"]
mod openstack;
#[allow(dead_code)] // only the reading benchmark adds a year
#[path = "reading/past.rs"]
mod past;
#[allow(dead_code)] // or starts a dashboard
#[path = "reading/region.rs"]
mod region;
#[path = "../tests/support/mod.rs"]
mod support;

use std::env;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use ha_model::UtcTime;
use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::region::{INSTANCES_PER_HOST, Plan, Region};
use crate::support::openstack::{HttpServer, Response};

const LIMIT_SECONDS: f64 = 180.0;

fn main() -> ExitCode {
    let hosts = env::args()
        .find_map(|word| word.parse().ok())
        .unwrap_or(500);
    let is_sqlite = env::args().any(|word| word == "sqlite");
    let webhook = HttpServer::start(None, |_| Response::json(200, "", &json!({})));
    let plan = Plan {
        hosts,
        cut: hosts,
        // The decider has made its first coverage report by then.
        cut_after: 70,
        webhook_url: Some(&webhook.url),
    };
    let region = Region::start(if is_sqlite { "sqlite" } else { "mariadb" }, &plan);
    let losses = "FROM ha_change WHERE meter = 'storage_connectivity' AND volume = 0";
    region.wait_for_at_least(&format!("SELECT count(*) {losses}"), hosts);
    let lost_at = region.query(&format!("SELECT min(since) {losses}"))[0].parse();
    let lost_at = UtcTime::from_unix_micros(lost_at.unwrap());

    let left = LIMIT_SECONDS - clock::utc().seconds_since(lost_at);
    thread::sleep(Duration::from_secs_f64(left.max(0.0)));
    let lost_at = lost_at.unix_micros() as f64 / 1e6;
    let mut requests = webhook.requests("");
    requests.retain(|request| request.at > lost_at);
    for request in &requests {
        print_notification(request.at - lost_at, &request.body);
    }
    let notifications = requests.len();
    let open = "SELECT count(DISTINCT instance) FROM ha_outage WHERE ended_at IS NULL";
    let outages: usize = region.query(open)[0].parse().unwrap();
    let guests = hosts * INSTANCES_PER_HOST;
    println!(
        "after {LIMIT_SECONDS} s: {notifications} notifications; {outages} of {guests} guests have an outage"
    );
    ExitCode::from(u8::from(notifications == 0 || outages != guests))
}

fn print_notification(seconds: f64, text: &str) {
    let body: Json = serde_json::from_str(text).unwrap();
    let events = body["events"].as_array().unwrap();
    let outages = events
        .iter()
        .map(|event| &event["outage_totals"]["outages"]);
    let outages: u64 = outages.filter_map(Json::as_u64).sum();
    let subject = body["text"].as_str().unwrap().lines().next().unwrap();
    println!(
        "after {seconds:.0} s: {} kB, {} events, {outages} outages: {subject}",
        text.len() / 1000,
        events.len()
    );
}
