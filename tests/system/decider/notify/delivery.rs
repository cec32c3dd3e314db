//! Tests notification delivery with retries, restarts, rejected messages and hung servers.

use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::server::Server;
use super::{
    SECRET, both_channels, close, configure, incidents, spawn, start, wait_for_attempts,
    wait_for_failing,
};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::store::{Scratch, on_each_engine};
use crate::support::wait_for;

fn batches(messages: &[Value]) -> Vec<Vec<u64>> {
    messages.iter().map(incidents).collect()
}

on_each_engine! {
    async fn notification_survives_server_outage_and_leader_change(scratch: Scratch) {
        let site = Loopback::new();
        let http = Server::http(&site, "none");
        let first = start(&site, &scratch, &both_channels(&site)).await;
        close(&scratch, 1).await;
        wait_for_attempts(&site, "webhook", "delivered", 1);
        wait_for_failing(&site, "mail", 1);
        first.wait_for_log("failed to notify mail:ops@example.org: cannot connect");

        http.reply("503");
        close(&scratch, 2).await;
        let refused = http.wait_for(1, "503");
        close(&scratch, 3).await;
        let standby_site = Loopback::new();
        std::fs::copy(site.path("url"), standby_site.path("url")).unwrap();
        configure(&standby_site, scratch.url.expose(), &both_channels(&site));
        let second = spawn(&standby_site, "standby.log");
        standby_site.wait_for_health(Daemon::Decider);
        assert!(!second.log().contains("sending notifications"));
        assert!(first.terminate().success());
        wait_for_failing(&standby_site, "mail", 1);

        let smtp = Server::smtp(&site, "none");
        http.reply("200");
        assert_eq!(batches(&smtp.accepted(2)), [vec![1], vec![2, 3]]);
        let posts = http.accepted(3);
        assert_eq!(batches(&posts), [[1], [2], [3]]);
        assert_eq!(posts[1]["id"], refused[0]["id"]);
        assert_ne!(posts[1]["id"], posts[2]["id"]);
        wait_for_failing(&standby_site, "mail", 0);
        let cursors = scratch.query_lines("SELECT name, body FROM ha_decider_data").await.concat();
        assert!(cursors.contains("webhook") && !(cursors + &second.log()).contains(SECRET));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_smtp_server_does_not_block_the_decider_and_mail_is_resent_on_restart() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let lines = both_channels(&site) + "notification_timeout = 600";
    let decider = start(&site, &scratch, &lines).await;
    smtp.reply("hang");
    close(&scratch, 1).await;
    let hung = smtp.wait_for(1, "hang");
    http.accepted(1);
    close(&scratch, 2).await;
    assert_eq!(batches(&http.accepted(2)), [[1], [2]]);
    let passes = || site.metric(Daemon::Decider, "decider_pass_duration_seconds_count");
    let before = passes();
    wait_for("further steps", || (passes() > before + 1).then_some(()));
    assert!(decider.terminate().success());

    let lines = both_channels(&site) + "notification_timeout = 2";
    configure(&site, scratch.url.expose(), &lines);
    let decider = spawn(&site, "second.log");
    decider.wait_for_log("mail:ops@example.org: timed out after 2 s; retrying");
    smtp.reply("250 OK");
    let mails = smtp.accepted(2);
    assert_eq!(batches(&mails), [[1], [2]]);
    assert_eq!(mails[0]["id"], hung[0]["id"]);
    assert_eq!(http.received().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_notification_is_dropped_and_does_not_block_other_notifications() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let recipients = "mail_to = unknown@example.org, full@example.org, ops@example.org";
    let decider = start(&site, &scratch, &(both_channels(&site) + recipients)).await;
    for (incident, status) in [(1, "404"), (2, "307")] {
        http.reply(status);
        close(&scratch, incident).await;
        wait_for_attempts(&site, "webhook", "dropped", incident);
        wait_for_attempts(&site, "mail", "dropped", incident);
        wait_for_attempts(&site, "mail", "delivered", incident);
    }
    http.reply("429");
    close(&scratch, 3).await;
    wait_for_failing(&site, "webhook", 1);
    http.reply("204");
    assert_eq!(batches(&http.accepted(1)), [[3]]);
    assert_eq!(batches(&smtp.accepted(3)), [[1], [2], [3]]);
    wait_for_failing(&site, "mail", 1);
    let path = format!("/hook/{SECRET}");
    assert!(http.received().iter().all(|post| post["path"] == path));
    decider.wait_for_log("dropped a notification to webhook: the webhook returned 404");
    decider.wait_for_log("no such user");
    assert!(!decider.log().contains(SECRET));

    scratch
        .run("UPDATE ha_journal SET recorded_at = recorded_at - 86400000000")
        .await;
    decider.signal(Signal::SIGHUP);
    decider.wait_for_log("dropped a notification to mail:full@example.org");
    wait_for_failing(&site, "mail", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_adds_a_channel_without_old_entries_and_stops_a_removed_channel() {
    let (site, scratch) = (Loopback::new(), Scratch::sqlite());
    let (smtp, http) = (Server::smtp(&site, "none"), Server::http(&site, "none"));
    let no_mail = both_channels(&site) + "mail_to =\nsmtp_host =";
    let decider = start(&site, &scratch, &no_mail).await;
    close(&scratch, 1).await;
    http.accepted(1);

    let no_webhook = both_channels(&site) + "webhook_url_file =\nnotification_interval = 3";
    configure(&site, scratch.url.expose(), &no_webhook);
    decider.signal(Signal::SIGHUP);
    decider.wait_for_log("sending notifications to mail:ops@example.org");
    let names = "SELECT name FROM ha_decider_data WHERE kind = 'notification_cursor'";
    assert_eq!(scratch.query_lines(names).await, ["mail:ops@example.org"]);
    let began = clock::now();
    close(&scratch, 2).await;
    smtp.accepted(1);
    close(&scratch, 3).await;
    assert_eq!(batches(&smtp.accepted(2)), [[2], [3]]);
    assert!(clock::now() - began >= Duration::from_secs(3));
    assert_eq!(http.received().len(), 1);
}
