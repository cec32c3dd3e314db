//! Tests `compute-ha doctor` while each part that a failover needs is stopped or hung. The decider, the databases, the
//! fence agents and Ceph are real. `tests/cloud/long/doctor.rs` repeats this with the real OpenStack services.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use ha_db::Database;
use ha_model::Secret;
use nix::sys::signal::Signal;
use serde_json::json;

use crate::decider::coverage::fleet::{Fleet, host_name};
use crate::support::ceph::Ceph;
use crate::support::doctor_table::assert_leads_with;
use crate::support::fence_devices::{Behaviour, Protocol, SimulatedBmc, write_devices_file};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::one_node::OneNode;
use crate::support::openstack::{HttpServer, Request, Response, clouds_yaml};
use crate::support::process::Process;
use crate::support::{mariadb, program, run, run_unchecked, wait_until, write_private};

const FLEET: Fleet = Fleet {
    hosts: 3,
    instances_per_host: 1,
};

/// The paths that fail with a service: its own, and those of Nova's requests that depend on it.
type Paths = &'static [&'static str];

const NOVA: Paths = &["/v2.1"];

/// The failing paths, and whether they hang. Otherwise they return 503, as a load balancer does for a stopped service.
type Outage = Arc<Mutex<(Paths, bool)>>;

/// A protected cloud in `approve` mode.
struct Cloud {
    _daemons: [Process; 2],
    bmcs: Vec<SimulatedBmc>,
    outage: Outage,
    site: Loopback,
}

fn serve_openstack(outage: Outage) -> HttpServer {
    let contents = FLEET.serve().contents;
    HttpServer::start(None, move |request| {
        let path = request.head.split(' ').nth(1).unwrap();
        let (failing, is_hung) = *outage.lock().unwrap();
        let is_failing = failing.iter().any(|it| path.contains(it));
        if is_failing && is_hung {
            Response::Hang
        } else if is_failing {
            Response::json(503, "", &json!(null))
        } else if path == "/v3/auth/tokens" {
            token(request)
        } else {
            contents.lock().unwrap().answer(request)
        }
    })
}

fn token(request: &Request) -> Response {
    let mut lines = request.head.lines();
    let address = lines.find_map(|it| it.strip_prefix("host: ")).unwrap();
    let services = [
        ("compute", "v2.1"),
        ("placement", "placement"),
        ("network", "neutron"),
        ("block-storage", "cinder"),
        ("image", "glance"),
    ];
    let catalog = services.map(|(kind, path)| {
        let endpoint = json!({"interface": "public", "url": format!("http://{address}/{path}")});
        json!({"type": kind, "endpoints": [endpoint]})
    });
    Response::json(
        201,
        "x-subject-token: token\r\n",
        &json!({"token": {"catalog": catalog}}),
    )
}

fn compute_ha(site: &Loopback, arguments: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.args(arguments.split(' ')).env("COLUMNS", "1000");
    command
        .arg("--config-file")
        .arg(site.path("collector.conf"));
    command
}

fn create_tables(config: &Path) {
    run(Command::new(program("ceilometer-collector-ha"))
        .args(["dbsync", "--config-file"])
        .arg(config));
}

impl Cloud {
    /// Starts the cloud with these options of `[decider]`, and waits until `doctor` passes.
    fn start(database: Option<&mariadb::Server>, options: &str) -> Cloud {
        let (site, outage) = (Loopback::new(), Outage::default());
        let api = serve_openstack(Arc::clone(&outage));
        write_private(
            &site.path("clouds.yaml"),
            clouds_yaml(&api.url, "evacuator", ""),
        );
        let names = Vec::from_iter((0..FLEET.hosts).map(host_name));
        let bmc = |number| {
            SimulatedBmc::start(
                Protocol::Ipmi,
                &format!("4c4c4544-0042-3510-8052-b4c04f56443{number}"),
            )
        };
        let bmcs = Vec::from_iter((0..FLEET.hosts).map(bmc));
        let devices = Vec::from_iter(names.iter().map(String::as_str).zip(&bmcs));
        write_devices_file(&site.path("devices.yaml"), &devices);
        let sqlite = || format!("sqlite:///{}", site.database().display());
        let url = database.map_or_else(sqlite, mariadb::Server::url);
        let lines = format!(
            "[database]\nconnection = {url}\n[decider]\nmode = approve\nhttp_listen = {}\nclouds_file = clouds.yaml\n\
             fence_devices_file = devices.yaml\nstop_file = stop\nprometheus_alerts = true\n{options}",
            site.http_address(Daemon::Decider)
        );
        create_tables(&site.collector_config(&lines));
        let collector = site.collector_with(&lines);
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let database = Database::open(&Secret::new(url)).await.unwrap();
            FLEET.report(&database).await;
            database.close().await;
        });
        let decider = Process::start(&mut compute_ha(&site, "decide"), &site.path("decider.log"));
        site.wait_for_health(Daemon::Decider);
        let succeeds = |arguments: &str| {
            wait_until(arguments, || {
                let Output {
                    status,
                    stdout,
                    stderr,
                } = run_unchecked(&mut compute_ha(&site, arguments));
                let text = String::from_utf8([stdout, stderr].concat()).unwrap();
                status.success().then_some(()).ok_or(text)
            });
        };
        for host in names {
            succeeds(&format!("confirm-identity {host}"));
        }
        succeeds("doctor");
        Cloud {
            _daemons: [collector, decider],
            bmcs,
            outage,
            site,
        }
    }

    fn doctor(&self) -> Output {
        run_unchecked(&mut compute_ha(&self.site, "doctor"))
    }
}

/// Returns the result and the code of each finding in a table.
fn findings(output: &Output) -> Vec<String> {
    let table = String::from_utf8_lossy(&output.stdout);
    let lines = table.lines().filter(|line| {
        ["pass ", "warn ", "fail "]
            .iter()
            .any(|it| line.starts_with(it))
    });
    lines
        .filter_map(|line| Some((&line[..4], line.strip_suffix(']')?.rsplit_once('[')?.1)))
        .map(|(verdict, code)| format!("{verdict} {code}"))
        .collect()
}

#[test]
fn doctor_names_each_openstack_service_that_is_stopped_or_hung() {
    let cloud = Cloud::start(None, "api_timeout = 3");
    let services: [(_, Paths); 5] = [
        ("Placement", &["/placement"]),
        ("Cinder", &["/cinder", "os-volumes"]),
        ("Neutron", &["/neutron", "os-interface"]),
        ("Nova", NOVA),
        ("Keystone", &["/v3"]),
    ];
    for (name, paths) in services {
        for is_hung in [false, true] {
            *cloud.outage.lock().unwrap() = (paths, is_hung);
            let (output, code) = (
                cloud.doctor(),
                format!("{}_unavailable", name.to_lowercase()),
            );
            assert_leads_with(&output, &[&code], name);
            let others = services.iter().filter(|it| it.0 != name);
            for other in others.map(|it| format!("fail {}_unavailable", it.0.to_lowercase())) {
                assert!(!findings(&output).contains(&other), "{name} caused {other}");
            }
        }
    }
}

#[test]
fn a_hung_nova_hides_neither_the_stop_file_nor_the_running_decider() {
    let cloud = Cloud::start(None, "");
    *cloud.outage.lock().unwrap() = (NOVA, true);
    fs::write(cloud.site.path("stop"), "").unwrap();
    wait_until("the leader to stop", || {
        let text = run(&mut compute_ha(&cloud.site, "incidents --format json"));
        text.contains("\"is_stopped\": true")
            .then_some(())
            .ok_or(text)
    });
    let output = cloud.doctor();

    assert_leads_with(&output, &["nova_unavailable"], "Nova");
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.starts_with("fail  openstack  "), "{table}");
    let status = run(&mut compute_ha(&cloud.site, "status"));
    assert!(status.starts_with("Failover is PAUSED"), "{status}");
    let found = findings(&output);
    for finding in [
        "fail leader_stopped",
        "fail coverage_late",
        "pass decider_ok",
    ] {
        assert!(
            found.iter().any(|it| it == finding),
            "{finding} is missing: {found:?}"
        );
    }
    for finding in ["pass rights_ok", "pass coverage_ok"] {
        assert!(
            !found.iter().any(|it| it == finding),
            "{finding} comes from an outdated report"
        );
    }
}

#[test]
fn doctor_names_a_bmc_that_failed_after_its_hourly_check() {
    let mut cloud = Cloud::start(None, "fence_timeout = 8");
    let assert_named =
        |cloud: &Cloud| assert_leads_with(&cloud.doctor(), &["device_unavailable"], "node-2");
    cloud.bmcs[2].behave(Behaviour::Hangs);
    assert_named(&cloud);
    let commands = cloud
        .bmcs
        .iter()
        .map(|it| it.off_commands() + it.on_commands());
    assert_eq!(commands.sum::<usize>(), 0, "doctor switched the power");
    cloud.bmcs.pop();
    assert_named(&cloud);
    for arguments in [format!("explain {}", host_name(2)), "coverage".to_owned()] {
        wait_until(&arguments, || {
            let text =
                String::from_utf8(run_unchecked(&mut compute_ha(&cloud.site, &arguments)).stdout)
                    .unwrap();
            text.contains("fence_ipmilan").then_some(()).ok_or(text)
        });
    }
}

#[test]
fn doctor_names_a_hung_or_stopped_database_and_still_checks_the_rest() {
    let mut server = mariadb::Server::start();
    let cloud = Cloud::start(Some(&server), "");
    let assert_named = || {
        let output = cloud.doctor();
        assert_leads_with(&output, &["database_unavailable"], "database");
        let found = findings(&output);
        for finding in [
            "fail hosts_unchecked",
            "fail decider_unchecked",
            "pass openstack_ok",
            "pass devices_answer",
        ] {
            assert!(
                found.iter().any(|it| it == finding),
                "{finding} is missing: {found:?}"
            );
        }
    };
    server.signal(Signal::SIGSTOP);
    assert_named();
    server.kill();
    assert_named();
}

#[test]
fn doctor_names_a_hung_or_stopped_ceph_monitor() {
    let (site, lab) = (Loopback::new(), OneNode::new());
    let mut ceph = Ceph::monitors_only(&[(lab.network("gw1"), "10.77.1.11")]);
    ceph.add_user("compute-ha", &["mon", "allow *"]);
    write_private(
        &site.path("ceph.keyring"),
        ceph.admin(&["auth", "get", "client.compute-ha"]),
    );
    let clusters = format!(
        "{{main: {{mon_host: '{}', keyring: ceph.keyring}}}}",
        ceph.mon_host()
    );
    write_private(
        &site.path("devices.yaml"),
        format!("hosts:\nceph_clusters: {clusters}"),
    );
    let config =
        site.collector_config("[decider]\nmode = approve\nfence_devices_file = devices.yaml");
    create_tables(&config);
    let doctor = || {
        let mut command = lab.command("ctl", &program("compute-ha"));
        run_unchecked(
            command
                .env("COLUMNS", "1000")
                .args(["doctor", "--config-file"])
                .arg(&config),
        )
    };
    let found = findings(&doctor());
    assert!(found.iter().any(|it| it == "warn ceph_unused"), "{found:?}");
    // No daemon runs here, so the advice to start them is right.
    let assert_named = || {
        let output = doctor();
        let table = String::from_utf8_lossy(&output.stdout);
        assert!(
            findings(&output)[0] == "fail ceph_unavailable" && !table.contains("--ceph-conf"),
            "{table}"
        );
    };
    ceph.monitors[0].process.signal(Signal::SIGSTOP);
    assert_named();
    ceph.monitors.clear();
    assert_named();
}
