//! Tests notifications that the real daemon sends to aiosmtpd and to Python's HTTP server. Python's `email` package
//! parses the mail.

mod configuration;
mod content;
mod delivery;
mod server;

mod slow {
    mod blocked;
}

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use ha_db::Database;
use ha_support::clock;
use serde_json::{Value, json};

use self::server::{HTTP_PORT, SMTP_PORT};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::store::Scratch;
use crate::support::{program, wait_for_value, write_private};

/// A string that is part of every password and webhook URL.
const SECRET: &str = "s3cret";

/// Returns the options that configure mail to one recipient and the webhook, both without TLS.
fn both_channels(site: &Loopback) -> String {
    let url = format!("http://{}:{HTTP_PORT}/hook/{SECRET}\n", site.ip);
    write_private(&site.path("url"), &url);
    format!(
        "mail_to = ops@example.org\nsmtp_host = {}\nsmtp_port = {SMTP_PORT}\nsmtp_tls = none\nwebhook_url_file = url\n",
        site.ip
    )
}

/// Writes the decider's configuration. The cluster `east` is in `approve` mode. Keystone never responds, and the API
/// timeout is long.
fn configure(site: &Loopback, database: &str, lines: &str) {
    let (ip, address) = (site.ip, site.http_address(Daemon::Decider));
    let clouds = format!(
        "clouds: {{one: {{auth: {{auth_url: 'http://{ip}:15000', username: a, password: b, project_name: c}}}}}}"
    );
    // Keep Keystone's port bound for the whole test. A refused connection would soon trigger an unwanted notification
    // that failover is blocked.
    std::mem::forget(TcpListener::bind((ip, 15000)));
    write_private(&site.path("clouds.yaml"), &clouds);
    let text = format!(
        "[DEFAULT]\nhost = ctl-1\ndebug = true\n[database]\nconnection = {database}\n[decider]\n\
         http_listen = {address}\nclouds_file = clouds.yaml\ncluster_modes = east:approve\n\
         notification_interval = 1\napi_timeout = 300\n{lines}\n"
    );
    fs::write(site.path("decider.conf"), text).unwrap();
}

/// Builds a `compute-ha` command with the site's configuration. The environment is cleared, so that this machine's
/// proxy settings do not apply.
fn compute_ha(site: &Loopback, arguments: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.env_clear().args(arguments.split(' '));
    command.arg("--config-file").arg(site.path("decider.conf"));
    command
}

fn spawn(site: &Loopback, log: &str) -> Process {
    Process::start(&mut compute_ha(site, "decide"), &site.path(log))
}

/// Creates the tables, starts a decider, and waits until its webhook channel is running. That channel is started last.
async fn start(site: &Loopback, scratch: &Scratch, lines: &str) -> Process {
    Database::dbsync(&scratch.url).await.unwrap();
    configure(site, scratch.url.expose(), lines);
    let decider = spawn(site, "decider.log");
    decider.wait_for_log("sending notifications to webhook");
    site.wait_for_health(Daemon::Decider);
    decider
}

/// Encodes any text as an SQL expression that both database engines accept.
fn literal(text: &str) -> String {
    let hex = base16ct::lower::encode_string(text.as_bytes());
    format!("CAST(X'{hex}' AS CHAR)")
}

/// Appends journal entries, given as (incident, host, kind, message). The incident 0 stands for none. It uses one
/// statement, as the leader does for a step.
async fn append(scratch: &Scratch, entries: &[(u64, &str, &str, &str)]) {
    let last = scratch.query_lines("SELECT coalesce(max(id), 0) FROM ha_journal");
    let first = last.await[0].parse::<u64>().unwrap() + 1;
    let now = clock::utc().unix_micros();
    let rows = (first..).zip(entries).map(|(id, entry)| {
        let (incident, host, kind, message) = entry;
        let (host, message) = (literal(host), literal(message));
        format!("({id}, {now}, 1, {host}, nullif({incident}, 0), '{kind}', {message})")
    });
    let columns = "id, recorded_at, token, host, incident, kind, message";
    let rows = Vec::from_iter(rows).join(", ");
    let insert = format!("INSERT INTO ha_journal ({columns}) VALUES {rows}");
    scratch.run(&insert).await;
}

/// Appends a journal entry that closes an incident. Every channel reports such an entry.
async fn close(scratch: &Scratch, incident: u64) {
    let entry = (incident, "node-1", "closed", "abandoned: by ann");
    append(scratch, &[entry]).await;
}

/// Stores the record of an open incident. A leader that is already running does not load it, so only the notifications
/// use it.
async fn store_incident(scratch: &Scratch, id: u64, cluster: &str, phase: &str, needs: &[&str]) {
    let now = clock::utc();
    let need = |code| json!({"code": code, "message": ""});
    let record = json!({
        "id": id, "host": "h", "cluster": cluster, "verdict": "failed_dead",
        "failed_at": now, "opened_at": now, "phase": phase, "phase_since": now,
        "has_disabled": false, "has_forced_down": false,
        "needs": Vec::from_iter(needs.iter().map(need)), "running": [], "levels_off": [], "instances": {},
    });
    let insert = format!(
        "INSERT INTO ha_incident (id, host, cluster, state, verdict, failed_at, opened_at, record) \
         VALUES ({id}, 'h', '', '', '', 0, 0, {})",
        literal(&record.to_string())
    );
    scratch.run(&insert).await;
}

fn text(message: &Value) -> &str {
    message["text"].as_str().unwrap()
}

/// Returns the IDs of the incidents that the text of a mail or webhook request reports, in order.
fn incidents(message: &Value) -> Vec<u64> {
    let lines = text(message).lines();
    let ids = lines.filter_map(|line| line.strip_prefix("  Details: compute-ha incidents "));
    ids.map(|id| id.parse().unwrap()).collect()
}

#[track_caller]
fn wait_for_attempts(site: &Loopback, channel: &str, result: &str, count: u64) {
    let series =
        format!("decider_notifications_total{{channel=\"{channel}\",result=\"{result}\"}}");
    wait_for_value(&series, &count, || site.metric(Daemon::Decider, &series));
}

#[track_caller]
fn wait_for_failing(site: &Loopback, channel: &str, count: u64) {
    let series = format!("decider_notifications_failing{{channel=\"{channel}\"}}");
    wait_for_value(&series, &count, || site.metric(Daemon::Decider, &series));
}
