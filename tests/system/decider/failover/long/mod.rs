//! Tests failovers with additional faults. Each takes one to three minutes.

mod blocklist;
mod coverage;
mod crashed_guests;
mod drain;
mod drill;
mod full_host;
mod nfs;
mod rack;
mod times;

use serde_json::json;

use super::region::{Region, STEP_LIMIT, Setup};
use crate::support::fence_devices::{Behaviour, Protocol};
use crate::support::wait_within;

fn with_options(options: &'static str) -> Setup {
    Setup {
        options,
        ..Setup::default()
    }
}

#[track_caller]
fn assert_no_failover_began(region: &Region, node: &str) {
    assert!(region.evacuations().is_empty());
    assert_eq!(region.lab.service(node)["forced_down"], false);
}

#[test]
fn host_that_lost_storage_is_fenced_through_redfish_and_evacuated() {
    let region = Region::start(Setup {
        protocol: Protocol::Redfish,
        ..Setup::default()
    });
    region.cut_storage("node-1");
    let incident = region.wait_for_state("node-1", "evacuated");
    assert_eq!(incident["verdict"], "failed_storage");
    assert_eq!(region.bmcs["node-1"].off_commands(), 1);
    region.assert_evacuated("node-1", &region.instances);
    region.assert_untouched("node-2");
}

#[test]
fn crashed_host_is_fenced_and_its_stopped_instance_stays_stopped() {
    let region = Region::start(Setup::default());
    let stopped = &region.instances[1];
    stop(&region, stopped);
    region.crash("node-1");
    let incident = region.wait_for_state("node-1", "evacuated");
    assert_eq!(incident["verdict"], "failed_dead");
    assert_eq!(region.bmcs["node-1"].off_commands(), 1);
    region.assert_evacuated("node-1", &region.instances[..1]);
    assert_eq!(region.lab.migrations(stopped), ["done"]);
    assert_eq!(region.lab.server(stopped)["status"], "SHUTOFF");
}

#[test]
fn bmc_that_falsely_reports_off_causes_no_evacuation() {
    let region = Region::start(Setup::default());
    region.bmcs["node-1"].behave(Behaviour::FakesOff);
    region.cut_storage("node-1");
    region.wait_for_state("node-1", "fence_failed");
    assert_eq!(region.bmcs["node-1"].off_commands(), 1);
    assert_no_failover_began(&region, "node-1");
    assert_eq!(region.assert_runs_once(&region.instances[0]), "node-1");
}

#[test]
fn a_host_whose_bmc_hangs_is_evacuated_after_confirm_off() {
    let region = Region::start(with_options("fence_timeout = 10"));
    region.bmcs["node-1"].behave(Behaviour::Hangs);
    region.lose_power("node-1");
    let id = region.wait_for_state("node-1", "fence_failed")["id"].to_string();
    assert_no_failover_began(&region, "node-1");
    region.compute_ha(&["confirm-off", &id, "--reason", "pulled the plug"]);
    region.wait_for_state("node-1", "evacuated");
    region.assert_evacuated("node-1", &region.instances);
}

#[test]
fn an_evacuation_whose_response_is_lost_is_not_repeated() {
    let region = Region::start(Setup {
        drops_responses: true,
        ..Setup::default()
    });
    region.lose_power("node-1");
    region.wait_for_state("node-1", "evacuated");
    region.assert_evacuated("node-1", &region.instances);
    assert!(region.journal(0.0).contains("no complete response"));
}

#[test]
fn a_standby_finishes_the_evacuation_of_a_killed_leader() {
    let mut region = Region::start(Setup {
        deciders: 2,
        ..with_options("parallel_evacuations = 1\nfence_timeout = 15\napi_timeout = 15")
    });
    region.lose_power("node-1");
    region.wait_for_evacuation();
    region.kill_leader();
    assert_eq!(region.evacuations().len(), 1);
    region.wait_for_state("node-1", "evacuated");
    region.assert_evacuated("node-1", &region.instances);
}

#[test]
fn mass_outage_is_evacuated_only_after_a_single_approval_for_all_hosts() {
    let region = Region::start(with_options("domain_grace_period = 30"));
    let on_second = region.lab.create_servers("small", ["node-2"]);
    region.wait_until_reported(&on_second[0]);
    region.wait_until_protected("node-2");
    let failed = ["node-1", "node-2"];
    for node in failed {
        region.crash(node);
    }
    for node in failed {
        let incident = region.wait_for_state(node, "approval");
        assert!(incident["needs"].to_string().contains("mass_failure"));
    }
    for node in failed {
        assert_eq!(region.bmcs[node].off_commands(), 0);
        assert_no_failover_began(&region, node);
    }
    region.compute_ha(&["approve", "--all"]);
    for (node, instances) in failed.into_iter().zip([&region.instances[..], &on_second]) {
        region.wait_for_state(node, "evacuated");
        region.assert_evacuated(node, instances);
    }
    region.assert_untouched("node-3");
}

#[test]
fn previously_running_guests_are_restarted_after_an_unplanned_host_reboot() {
    let region = Region::start(Setup {
        // By default, Nova checks for stopped guests only every ten minutes.
        nova_options: "sync_power_state_interval = 5\nperiodic_fuzzy_delay = 1",
        ..with_options("grace_period = 600")
    });
    let [running, stopped] = &region.instances;
    stop(&region, stopped);
    region.crash("node-1");
    wait_within(STEP_LIMIT, "the service to be disabled", || {
        let service = region.lab.service("node-1");
        (service["status"] == "disabled")
            .then_some(())
            .ok_or(service.to_string())
    });
    region.hardware.machines().boot("node-1");
    region.wait_for_state("node-1", "cancelled");
    region
        .lab
        .wait_for_server(running, "to start", |it| it["status"] == "ACTIVE");
    assert_eq!(region.assert_runs_once(running), "node-1");
    assert_eq!(region.lab.server(stopped)["status"], "SHUTOFF");
    region.assert_untouched("node-1");
    assert_no_failover_began(&region, "node-1");
}

fn stop(region: &Region, id: &str) {
    let line = format!("POST /servers/{id}/action");
    region.lab.nova(&line, &json!({"os-stop": null}));
    region
        .lab
        .wait_for_server(id, "to stop", |it| it["status"] == "SHUTOFF");
    region.wait_until_reported(id);
}
