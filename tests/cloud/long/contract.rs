//! Runs the contract of broken evacuations against the real Nova, without a decider.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use super::contract_steps::{self, Cloud, Records};
use super::tenant::{evacuations, port_of, set_volume_status, volume_of};
use crate::lab::{CINDER, Lab, items, wait_for};

struct Real {
    lab: Lab,
    instance: String,
    volume: String,
}

#[test]
fn the_real_nova_leaves_what_the_simulated_one_does() {
    let lab = Lab::up(&[]);
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "stop", controller, "decider"]);
    }
    let [instance] = lab.boot(["web:node-1:port,boot-volume"]);
    let volume = volume_of(&lab, &instance);
    lab.run(&["fault", "power-loss", "node-1"]);
    let services = lab.api("GET compute /os-services?host=node-1", &Json::Null);
    let service = text(&services["services"][0]["id"]);
    let path = format!("PUT compute /os-services/{service}");
    lab.api(&path, &json!({"forced_down": true}));
    contract_steps::run(&mut Real {
        lab,
        instance,
        volume,
    });
}

fn text(value: &Json) -> String {
    value.as_str().unwrap().to_owned()
}

impl Real {
    fn get(&self, service_and_path: &str) -> Json {
        self.lab
            .api(&format!("GET {service_and_path}"), &Json::Null)
    }

    /// The events of each evacuation, newest first.
    fn evacuation_events(&self) -> Vec<Vec<Json>> {
        let path = format!("compute /servers/{}/os-instance-actions", self.instance);
        let listed = self.get(&path);
        let events = |action: &Json| {
            let details = self.get(&format!("{path}/{}", text(&action["request_id"])));
            items(&details["instanceAction"]["events"])
                .cloned()
                .collect()
        };
        items(&listed["instanceActions"])
            .filter(|action| action["action"] == "evacuate")
            .map(events)
            .collect()
    }

    fn open_rebuilds(&self) -> Vec<String> {
        let events = self.evacuation_events().into_iter().flatten();
        let rebuilds = events.filter(|event| event["event"] == "compute_rebuild_instance");
        let open: BTreeSet<String> = rebuilds
            .take_while(|event| event["result"] != "Success")
            .filter(|event| event["finish_time"].is_null())
            .map(|event| text(&event["host"]))
            .collect();
        open.into_iter().collect()
    }

    fn allocations(&self) -> Vec<String> {
        let shown = self.get(&format!("placement /allocations/{}", self.instance));
        let providers = self.get("placement /resource_providers");
        let mut names: Vec<String> = items(&providers["resource_providers"])
            .filter(|provider| !shown["allocations"][text(&provider["uuid"])].is_null())
            .map(|provider| {
                text(&provider["name"])
                    .split('.')
                    .next()
                    .unwrap()
                    .to_owned()
            })
            .collect();
        names.sort();
        names
    }

    fn records(&self) -> Records {
        let server = self.lab.server(&self.instance);
        let mut migrations = evacuations(&self.lab);
        migrations.sort_by_key(|migration| migration["id"].as_u64());
        let volume = self.get(&format!("block-storage /volumes/{}", self.volume))["volume"].take();
        Records {
            host: text(&server["OS-EXT-SRV-ATTR:host"]),
            vm_state: text(&server["OS-EXT-STS:vm_state"]),
            task: server["OS-EXT-STS:task_state"].as_str().map(str::to_owned),
            migrations: migrations.iter().map(|row| text(&row["status"])).collect(),
            port_host: text(&port_of(&self.lab, &self.instance)["binding:host_id"]),
            volume_status: text(&volume["status"]),
            volume_host: volume["attachments"][0]["host_name"]
                .as_str()
                .map(str::to_owned),
            allocations: self.allocations(),
            open_rebuilds: self.open_rebuilds(),
        }
    }
}

impl Cloud for Real {
    fn evacuate(&mut self, target: &str) {
        let action = json!({"evacuate": {"host": target}});
        self.lab.act(&self.instance, &action);
    }

    fn evacuate_and_lose_after_scheduling(&mut self, target: &str) {
        self.lab
            .run(&["service", "pause", "ctl-1", "nova-scheduler"]);
        self.evacuate(target);
        wait_for("nova-conductor to ask the scheduler", || {
            let queues = self
                .lab
                .run(&["rabbitmqctl", "list_queues", "name", "messages"]);
            if queues.lines().any(|line| line == "scheduler\t1") {
                Ok(())
            } else {
                Err(queues)
            }
        });
        self.lab
            .run(&["service", "kill", "ctl-1", "nova-conductor"]);
        self.lab
            .run(&["service", "resume", "ctl-1", "nova-scheduler"]);
    }

    fn evacuate_and_lose_while_attaching(&mut self, target: &str) {
        self.lab.set_api_faults(CINDER, "hang os-complete\n");
        self.evacuate(target);
        wait_for("the rebuild to hang", || {
            if self.lab.hung_requests().is_empty() {
                Err(String::new())
            } else {
                Ok(())
            }
        });
        self.lab.run(&["service", "kill", target, "nova-compute"]);
        self.lab.set_api_faults(CINDER, "");
    }

    fn reset_state(&mut self) {
        let action = json!({"os-resetState": {"state": "error"}});
        self.lab.act(&self.instance, &action);
    }

    fn complete_attachment(&mut self) {
        let used = self.get(&format!(
            "compute /servers/{}/os-volume_attachments",
            self.instance
        ));
        let attachment = text(&used["volumeAttachments"][0]["attachment_id"]);
        let path = format!("POST block-storage /attachments/{attachment}/action");
        self.lab.api(&path, &json!({"os-complete": null}));
    }

    fn set_backup(&mut self, is_running: bool) {
        let status = if is_running { "backing-up" } else { "in-use" };
        set_volume_status(&self.lab, &self.volume, status);
    }

    fn set_paused(&mut self, host: &str, is_paused: bool) {
        let verb = if is_paused { "pause" } else { "resume" };
        self.lab.run(&["service", verb, host, "nova-compute"]);
    }

    fn boot(&mut self, host: &str) {
        self.lab.run(&["power-on", host]);
    }

    fn expect(&mut self, records: &Records) {
        wait_for(&format!("{records:?}"), || {
            let found = self.records();
            if found == *records {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        });
    }
}
