//! Exports samples to a real Gnocchi, authenticated by a real Keystone.

use crate::support::gnocchi::{Gnocchi, USER};
use crate::support::loopback::{Daemon, Loopback, reading, signed};
use crate::support::process::Process;
use crate::support::{LIMIT, wait_within};

/// The number of samples of `node-1` in Gnocchi.
fn samples_in(gnocchi: &Gnocchi) -> f64 {
    let arguments = "measures show --refresh --aggregation count --granularity 3600 --resource-id node-1 storage_connectivity";
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let hours = gnocchi.run_client(&arguments);
    let hours = hours.as_array().unwrap().iter();
    hours.map(|hour| hour["value"].as_f64().unwrap()).sum()
}

/// Starts a collector that exports to Gnocchi. If `url` is empty, the collector looks up Gnocchi in Keystone's catalog.
fn collector(site: &Loopback, gnocchi: &Gnocchi, url: &str) -> Process {
    let [user, password] = USER;
    site.collector_with(&format!(
        "[DEFAULT]\nmeter_dispatchers = gnocchi\n\
         [dispatcher_gnocchi]\nurl = {url}\narchive_policy = made-by-us\n\
         [service_credentials]\nauth_url = {}\nusername = {user}\npassword = {password}\n\
         interface = internalURL\nregion_name = here",
        gnocchi.keystone_url().replace("/v3", "/v2.0/"),
    ))
}

mod slow {
    use super::*;

    #[test]
    fn export_resumes_after_a_gnocchi_outage_and_token_expiry() {
        let site = Loopback::new();
        let mut gnocchi = Gnocchi::start(site.ip);
        gnocchi.register();
        let collector = collector(&site, &gnocchi, "");
        let send = |numbers: std::ops::RangeInclusive<u64>| {
            let last = *numbers.end();
            numbers.for_each(|seq| site.send(&signed(&reading("node-1", seq))));
            site.wait_for_samples("node-1", last);
        };
        let outcome = |outcome| format!("gnocchi_samples_total{{outcome=\"{outcome}\"}}");
        let wait_for_taken = |count: u64| {
            // Gnocchi validates every request with Keystone, which is slow on a busy machine.
            wait_within(2 * LIMIT, "Gnocchi to take samples", || {
                let taken = site.metric(Daemon::Collector, &outcome("taken"));
                (taken >= count)
                    .then_some(())
                    .ok_or_else(|| collector.log())
            });
        };

        send(1..=20);
        wait_for_taken(20);
        gnocchi.kill();
        send(21..=22);
        // Gnocchi's index can't store this character, and responds with a bare status 500.
        let mut bad = reading("node-1", 25);
        bad.sample.resource_id = "node-1/\u{1f600}".to_owned();
        site.store_one(&bad);
        send(23..=24);
        collector.wait_for_log("failed to send samples to Gnocchi");
        gnocchi.start_again();
        wait_for_taken(24);
        assert_eq!(samples_in(&gnocchi), 24.0);
        assert_eq!(site.metric(Daemon::Collector, &outcome("refused")), 1);
        collector.wait_for_log("resumed sending samples to Gnocchi");
        assert!(collector.terminate().success());
    }
}

mod long {
    use ha_agent::pollsters::libvirt::conversion;
    use ha_model::{Meter, meters};
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::ceilometer::run_script;

    fn as_ceilometer(gnocchi: &Gnocchi, command: &str) -> Json {
        let [user, password] = USER;
        let arguments = [
            command,
            &gnocchi.url(),
            &gnocchi.keystone_url(),
            user,
            password,
        ];
        run_script("shared_gnocchi.py", &arguments, "").unwrap()
    }

    /// The collector sends each shared meter before Ceilometer does. The resulting resource types and archive policies
    /// must match Ceilometer's definitions.
    #[test]
    fn shared_meters_are_created_as_ceilometer_defines_them() {
        const UUID: &str = "b0000000-0000-4000-8000-000000000001";
        let site = Loopback::new();
        let gnocchi = Gnocchi::start_with_token_lifetime(site.ip, 3600);
        let defined = as_ceilometer(&gnocchi, "upgrade");
        let collector = collector(&site, &gnocchi, &gnocchi.url());
        site.store_one(&reading("node-1", 1));
        let mut shared: Vec<Meter> = conversion::METERS.to_vec();
        shared.extend([
            meters::POWER_STATE,
            meters::IPMI_TEMPERATURE,
            meters::IPMI_VOLTAGE,
            meters::IPMI_CURRENT,
            meters::IPMI_FAN,
            meters::IPMI_POWER,
        ]);
        for (seq, meter) in (1..).zip(&shared) {
            let mut reading = reading("node-2", seq);
            reading.sample.resource_id = match defined[&*meter.name][0].as_str().unwrap() {
                "instance" => UUID.to_owned(),
                "instance_disk" => format!("{UUID}-vda"),
                "instance_network_interface" => format!("instance-0000002a-{UUID}-tap0"),
                _ => "node-2-sensor_(0x1)".to_owned(),
            };
            reading.sample.meter = meter.clone();
            site.send(&signed(&reading));
        }
        let count = u64::try_from(shared.len()).unwrap() + 1;
        wait_within(4 * LIMIT, "Gnocchi to accept the samples", || {
            let taken = site.metric(
                Daemon::Collector,
                "gnocchi_samples_total{outcome=\"taken\"}",
            );
            (taken >= count)
                .then_some(())
                .ok_or_else(|| collector.log())
        });
        let found = as_ceilometer(&gnocchi, "inspect");
        for name in shared.iter().map(|meter| &*meter.name) {
            assert_eq!(found["meters"][name], defined[name], "{name}");
        }
        assert_eq!(
            found["meters"]["storage_connectivity"],
            json!(["generic", "made-by-us"])
        );
        assert_eq!(
            found["policies"],
            json!(["ceilometer-low", "ceilometer-low-rate"])
        );
    }
}
