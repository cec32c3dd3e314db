//! Tests `fence_ipmilan` and `fence_redfish` against simulated BMCs.

use std::time::Duration;

use ha_decider_core::{FailureKind, LevelCheck, Power};
use ha_support::clock;

use super::Site;
use crate::support::fence_devices::{Behaviour, Protocol, SimulatedBmc};

const UUID: &str = "4c4c4544-0042-3510-8052-b4c04f564433";
const OTHER_UUID: &str = "8f1d2c3b-5a69-4788-9a0b-1c2d3e4f5061";

/// Returns the BMC's entry for the devices file, with additional options. The agent's pause after each power command is
/// disabled.
fn device(bmc: &SimulatedBmc, options: &str) -> String {
    format!("{{<<: {}, power_wait: 0, {options}}}", bmc.device())
}

async fn switches_and_identifies(protocol: Protocol) {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(protocol, UUID));
    bmc.on_power_off(&format!("touch {}", site.path("cut").display()));
    let (fencer, ids) = site.fencer(&device(&bmc, ""));
    let expected = LevelCheck {
        outlets_off: Vec::new(),
        level: ids[0].clone(),
        power: Ok(Power::On),
        system_uuid: Some(UUID.to_owned()),
        ceph: None,
        slowness: None,
        log: None,
    };
    let mut checks = fencer.check("n").await.unwrap();
    assert_eq!(checks[0].log.take().is_some(), protocol == Protocol::Ipmi);
    assert_eq!(checks, [expected]);
    assert_eq!(bmc.off_commands(), 0);

    // The second call finds the host already off.
    for before in [Power::On, Power::Off] {
        assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(before));
        assert_eq!(
            (bmc.is_on(), bmc.off_commands(), bmc.on_commands()),
            (false, 1, 0)
        );
    }
    assert!(site.path("cut").exists());
    assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::Off));
    assert_eq!(fencer.power_on("n", &ids[0]).await, Ok(()));
    assert!(bmc.is_on());

    let (fencer, ids) = site.fencer(&device(&bmc, "password: hunter2"));
    let failure = fencer.power_off("n", &ids[0]).await.unwrap_err();
    assert!(failure.message.contains("off: exit code 1: "), "{failure}");
    assert!(
        failure.message.contains("Unable to") || protocol == Protocol::Redfish,
        "{failure}"
    );
    assert!(!failure.message.contains("hunter2") && bmc.is_on());
    if protocol == Protocol::Redfish {
        let problem = fencer
            .check("n")
            .await
            .unwrap()
            .remove(0)
            .power
            .unwrap_err();
        assert!(problem.contains("refused the login with 401"), "{problem}");
    }
}

#[tokio::test]
async fn ipmi_controls_power_and_reads_the_system_uuid() {
    switches_and_identifies(Protocol::Ipmi).await;
}

#[tokio::test]
async fn redfish_controls_power_and_reads_the_system_uuid() {
    switches_and_identifies(Protocol::Redfish).await;
}

#[tokio::test]
async fn redfish_verifies_certificates_when_ssl_insecure_is_false() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Redfish, UUID));
    let (fencer, ids) = site.fencer(&device(&bmc, "ssl_insecure: false"));
    let failure = fencer.power_status("n", &ids[0]).await.unwrap_err();
    assert!(
        failure.message.contains("CERTIFICATE_VERIFY_FAILED"),
        "{failure}"
    );
}

#[tokio::test]
async fn fence_level_is_off_only_when_all_its_devices_are_off() {
    let site = Site::new();
    let [left, right] = [UUID, OTHER_UUID].map(|uuid| SimulatedBmc::start(Protocol::Ipmi, uuid));
    let [one, other] = [&left, &right].map(|bmc| device(bmc, "power_timeout: 2"));
    let (fencer, ids) = site.fencer(&format!("[{one}, {other}]"));
    assert_eq!(fencer.check("n").await.unwrap()[0].system_uuid, None);

    left.behave(Behaviour::IgnoresOff);
    let failure = fencer.power_off("n", &ids[0]).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Unknown);
    assert!(
        failure
            .message
            .ends_with("exit code 1: Failed: Timed out waiting to power OFF"),
        "{failure}"
    );
    assert!(left.is_on() && !right.is_on());
    assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::On));

    left.behave(Behaviour::Honest);
    assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(Power::On));
    assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::Off));
    left.behave(Behaviour::Hangs);
    assert!(fencer.power_status("n", &ids[0]).await.is_err());
}

#[tokio::test]
async fn hung_bmc_times_out_without_affecting_other_fence_levels() {
    let site = Site::new();
    let placeholder = "03000200-0400-0500-0006-000700080009";
    let bmcs = [UUID, UUID, placeholder].map(|uuid| SimulatedBmc::start(Protocol::Ipmi, uuid));
    bmcs[0].behave(Behaviour::Hangs);
    bmcs[1].behave(Behaviour::Hangs);
    let timeout = Duration::from_secs(4);
    let (fencer, _) = site.fencer_within(
        timeout,
        &bmcs.each_ref().map(SimulatedBmc::device).join(", "),
    );
    let start = clock::now();
    let checks = fencer.check("n").await.unwrap();
    assert!(clock::now() - start < timeout * 2);
    assert!(
        checks[1]
            .power
            .as_ref()
            .unwrap_err()
            .ends_with("timed out after 4 s")
    );
    assert_eq!(
        (&checks[2].power, &checks[2].system_uuid),
        (&Ok(Power::On), &None)
    );
}

/// The fencer cannot detect a false power report. The decider detects it from heartbeats and pings.
#[tokio::test]
async fn false_bmc_power_reports_are_returned_unchanged() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Ipmi, UUID));
    let (fencer, ids) = site.fencer(&device(&bmc, ""));
    for (behaviour, before, off_commands) in [
        (Behaviour::AlwaysReportsOff, Power::Off, 0),
        (Behaviour::FakesOff, Power::On, 1),
    ] {
        bmc.behave(behaviour);
        assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(before));
        assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::Off));
        assert_eq!((bmc.is_on(), bmc.off_commands()), (true, off_commands));
    }
}

/// ipmitool retransmits its request while the BMC is busy.
#[tokio::test]
async fn a_slow_power_off_succeeds_and_counts_once() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Ipmi, UUID));
    bmc.on_power_off("sleep 3");
    let (fencer, ids) = site.fencer(&device(&bmc, ""));
    assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(Power::On));
    assert_eq!((bmc.is_on(), bmc.off_commands()), (false, 1));
}
