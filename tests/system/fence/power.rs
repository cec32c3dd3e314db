//! Tests fence levels whose `off` action might leave the host running.

use std::fs;
use std::time::Duration;

use ha_decider_core::Power;
use ha_fence::Fencer;

use super::Site;
use crate::support::{LIMIT, pdu};

#[tokio::test]
async fn each_pdu_outlet_is_controlled_and_read_separately() {
    let site = Site::new();
    let (fencer, ids) = site.fencer(&pdu::install(site.0.path(), site.0.path(), "2,3"));
    let off = || ["off-2", "off-3"].map(|name| site.path(name).exists());
    fs::write(site.path("stuck-3"), "").unwrap();
    let failure = fencer.power_off("n", &ids[0]).await.unwrap_err();
    assert!(failure.message.contains("plug 3: off"), "{failure}");
    assert_eq!(off(), [true, false]);
    assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::On));
    let check = fencer.check("n").await.unwrap().remove(0);
    assert_eq!(check.power, Ok(Power::Off));
    assert_eq!(check.outlets_off, ["fence_apc_snmp 127.0.0.1 plug 2"]);

    fs::remove_file(site.path("stuck-3")).unwrap();
    assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(Power::On));
    assert_eq!(off(), [true, true]);
    assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::Off));
    assert_eq!(fencer.power_on("n", &ids[0]).await, Ok(()));
    assert_eq!(off(), [false, false]);
}

#[tokio::test]
async fn level_check_reports_a_single_device_that_is_off() {
    let site = Site::new();
    let on = site.script("left", "echo Status: ON");
    let off = site.script("right", "echo Status: OFF; exit 2");
    let (fencer, _) = site.fencer(&format!("[{{agent: {on}}}, {{agent: {off}}}]"));
    let check = fencer.check("n").await.unwrap().remove(0);
    assert_eq!(check.power, Ok(Power::Off));
    assert_eq!(check.outlets_off, ["right"]);
}

#[test]
fn level_that_cannot_cut_power_is_accepted_but_never_used() {
    let site = Site::new();
    for agent in [
        "scsi",
        "mpath",
        "brocade",
        "cisco_mds",
        "sanbox2",
        "ifmib",
        "heuristics_ping",
        "sbd",
        "dummy",
    ] {
        let levels = format!(
            "{{agent: /usr/sbin/fence_{agent}}}, {{agent: fence_apc, ip: 127.0.0.1, plug: 1}}"
        );
        let file = site
            .load(&format!("hosts: {{n: {{levels: [{levels}]}}}}"))
            .unwrap();
        let used = Fencer::new(&file, ["n"], LIMIT)
            .devices()
            .remove("n")
            .unwrap()
            .levels;
        assert!(
            used.len() == 1 && used[0].starts_with("fence_apc "),
            "{agent}: {used:?}"
        );
        let defect = file.defects(LIMIT)[0].to_string();
        assert!(
            defect.contains(&format!("fence_{agent} does not cut the power")),
            "{defect}"
        );
    }
}

#[tokio::test]
async fn unknown_agent_is_classified_by_its_metadata() {
    let site = Site::new();
    let agent = site.script("fence_wrapper", "exec fence_ifmib");
    let file = site.load(&format!("hosts: {{n: {{levels: [{{agent: {agent}}}]}}}}"));
    let problems = file.unwrap().installation_problems().await;
    assert!(
        problems[0].contains("cuts a connection and not the power"),
        "{problems:?}"
    );
}

#[tokio::test]
async fn device_check_fails_if_the_delay_option_reaches_the_timeout() {
    let site = Site::new();
    let agent = site.script("agent", "echo Status: ON");
    for (delay, is_usable) in [(59, true), (60, false)] {
        let level = format!("{{agent: {agent}, delay: {delay}}}");
        let (fencer, _) = site.fencer_within(Duration::from_secs(60), &level);
        let power = fencer.check("n").await.unwrap().remove(0).power;
        assert_eq!(power.is_ok(), is_usable, "{power:?}");
    }
}
