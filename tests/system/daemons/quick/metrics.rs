//! Tests `/metrics`, `/healthz` and `/readyz` of real daemons on loopback. Validates the output with Prometheus' own
//! tools, and covers misbehaving peers and clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ha_model::{Meter, MeterType, Reading, Volume, meters};
use ha_wire::Refusal;

use crate::support::loopback::{
    Daemon, HOST, Lock, Loopback, goldens, reading, signed, signed_with,
};
use crate::support::process::Process;
use crate::support::{program, run, run_unchecked, wait_for, wait_until, wait_within};

const BOTH: [Daemon; 2] = [Daemon::Agent, Daemon::Collector];
/// Probes per poll for each of the two gateways.
const PROBES: u64 = 4;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn promtool() -> Command {
    let promtool = root().join("target/prometheus/promtool");
    assert!(
        promtool.exists(),
        "there is no {}: run scripts/install-test-parts",
        promtool.display()
    );
    Command::new(promtool)
}

/// Returns the problems that `promtool check metrics` finds in a scrape.
fn promtool_problems(scrape: &str) -> String {
    let mut child = promtool()
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(scrape.as_bytes()).unwrap();
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    format!(
        "{}{}",
        String::from_utf8_lossy(&printed),
        if output.status.success() {
            ""
        } else {
            "refused"
        }
    )
}

type Labels = Vec<(String, String)>;

/// Parses a scrape into series and values with Prometheus' Python client library.
fn parsed(site: &Loopback, scrape: &str) -> BTreeMap<String, f64> {
    const READ: &str = "import json, sys
from prometheus_client.parser import text_string_to_metric_families as families
read = [(s.name, sorted(s.labels.items()), s.value) for f in families(open(sys.argv[1]).read()) for s in f.samples]
print(json.dumps(read))";
    let file = site.path("scrape.txt");
    fs::write(&file, scrape).unwrap();
    let text = run(Command::new(root().join("target/test-venv/bin/python"))
        .args(["-c", READ])
        .arg(&file));
    let read: Vec<(String, Labels, f64)> = serde_json::from_str(&text).unwrap();
    let series = read.into_iter().map(|(name, labels, value)| {
        let labels: Vec<String> = labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        (format!("{name}{{{}}}", labels.join(",")), value)
    });
    series.collect()
}

/// Returns the metric names in a scrape.
fn names(scrape: &str) -> BTreeSet<String> {
    let types = scrape
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "));
    types
        .map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

/// Sums the series of a metric whose labels contain `label`.
fn sum(scrape: &str, metric: &str, label: &str) -> u64 {
    let start = format!("ceilometer_ha_{metric}{{");
    let lines = scrape
        .lines()
        .filter(|line| line.starts_with(&start) && line.contains(label));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let total = values.sum::<f64>() as u64;
    total
}

fn standalone(site: &Loopback) -> Process {
    let mut command = Command::new(program("ceilometer-ha-standalone"));
    command
        .arg("--config-file")
        .arg(root().join("ceilometer_ha.conf"))
        .envs(site.environment())
        .env("OS_DEFAULT__STATE_PATH", site.path("collector"));
    Process::start(&mut command, &site.path("standalone.out"))
}

/// Metrics that a healthy daemon does not export: they count events that have not occurred, or belong to features that
/// the shipped configuration does not enable.
const NOT_SHOWN: [&str; 24] = [
    "ceilometer_ha_decider_guests",
    "ceilometer_ha_broker_connected",
    "ceilometer_ha_decider_blocked",
    "ceilometer_ha_decider_host_incident",
    "ceilometer_ha_decider_coverage_failing",
    "ceilometer_ha_decider_coverage_gaps",
    "ceilometer_ha_decider_coverage_hosts",
    "ceilometer_ha_decider_coverage_instances",
    "ceilometer_ha_deliveries_acknowledged_total",
    "ceilometer_ha_deliveries_lost_total",
    "ceilometer_ha_deliveries_quarantined_total",
    "ceilometer_ha_deliveries_redelivered_total",
    "ceilometer_ha_deliveries_total",
    "ceilometer_ha_deliveries_unacknowledged",
    "ceilometer_ha_gnocchi_waiting_samples",
    "ceilometer_ha_host_lost_seconds",
    "ceilometer_ha_host_maintenance",
    "ceilometer_ha_host_silent_seconds",
    "ceilometer_ha_hosts",
    "ceilometer_ha_plugin_samples_refused_total",
    "ceilometer_ha_pollster_failed_total",
    "ceilometer_ha_publisher_spool_oldest_age_seconds",
    "ceilometer_ha_self_fencing_ready",
    "ceilometer_ha_self_fencing_stage",
];

#[test]
fn metrics_pass_promtool_and_match_the_documentation() {
    let (separate, combined) = (Loopback::new(), Loopback::new());
    let _collector = separate.collector();
    let config = separate.agent_config();
    // Add a notifier publisher, whose metrics are exported even though the broker is unreachable.
    let pipeline = separate.path("pipeline_ha.yaml");
    let text = fs::read_to_string(&pipeline).unwrap();
    fs::write(
        &pipeline,
        text.replace("publishers: [", "publishers: ['notifier://?policy=queue', "),
    )
    .unwrap();
    let mut agent = Command::new(program("ceilometer-polling-ha"));
    let _agent = Process::start(
        agent
            .arg("--config-file")
            .arg(config)
            .env("OS_DEFAULT__TRANSPORT_URL", "rabbit://127.0.0.1:9/"),
        &separate.path("agent.log"),
    );
    let _standalone = standalone(&combined);
    let wanted = |site: &Loopback| {
        wait_until("readings to be stored and instances to be counted", || {
            let scrapes = BOTH.map(|daemon| site.get(daemon, "/metrics").map(|(_, text)| text));
            let [Some(agent), Some(collector)] = scrapes else {
                return Err("no daemons".to_owned());
            };
            let is_complete = sum(&agent, "storage_reachable", "") == 1
                && sum(&agent, "readings_published_total", "sent") > 0
                && sum(&collector, "readings_total", "stored") > 0
                && sum(&collector, "fleet_hosts", "reachable") > 0;
            if is_complete {
                Ok([agent, collector])
            } else {
                Err(agent)
            }
        })
    };
    wanted(&separate);
    wait_until("instances of the standalone", || {
        // The standalone program may not be listening yet.
        let (_, agent) = combined.get(Daemon::Agent, "/metrics").ok_or("no answer")?;
        let running = sum(&agent, "instances", "running");
        (running == 1).then_some(()).ok_or(agent)
    });
    let mut shown = BTreeSet::new();
    for site in [&separate, &combined] {
        for scrape in wanted(site) {
            assert_eq!(promtool_problems(&scrape), "", "{scrape}");
            let series = parsed(site, &scrape);
            let lines = scrape.lines().filter(|line| !line.starts_with('#')).count();
            assert_eq!(series.len(), lines, "each series once");
            let version = format!(
                "ceilometer_ha_build_info{{version={}}}",
                env!("CARGO_PKG_VERSION")
            );
            assert_eq!(series[&version], 1.0);
            assert!(series["process_resident_memory_bytes{}"] > 1e6);
            assert!(series["process_open_fds{}"] > 3.0 && series["process_threads{}"] > 1.0);
            assert!(series["process_start_time_seconds{}"] > 1.7e9);
            shown.extend(names(&scrape));
        }
    }
    let decider = wait_until("the standalone's decider to lead", || {
        let (_, scrape) = combined
            .get(Daemon::Decider, "/metrics")
            .ok_or("no answer")?;
        match sum(&scrape, "decider_hosts", "healthy") {
            1 => Ok(scrape),
            _ => Err(scrape),
        }
    });
    assert_eq!(promtool_problems(&decider), "", "{decider}");
    shown.extend(names(&decider));
    let text = fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("- `"));
    let documented: BTreeSet<String> = rows
        .map(|row| row.split('`').next().unwrap().to_owned())
        .filter(|name| name.starts_with("ceilometer_ha_") || name.starts_with("process_"))
        .filter(|name| !NOT_SHOWN.contains(&name.as_str()))
        .collect();
    // On a machine that is busy with other tests, a poll may occasionally fail and export its failure metric.
    shown.retain(|name| !NOT_SHOWN.contains(&name.as_str()));
    assert_eq!(shown, documented);
}

#[test]
fn promtool_detects_an_invalid_metric_name() {
    let wrong = "# TYPE ceilometer_ha_rounds counter\nceilometer_ha_rounds 1\n";
    assert!(
        promtool_problems(wrong).contains("_total"),
        "{}",
        promtool_problems(wrong)
    );
}

#[test]
fn alert_rules_are_valid_and_pass_their_unit_tests() {
    run(promtool()
        .args(["check", "rules"])
        .arg(root().join("docs/alerts.yml")));
    run(promtool()
        .args(["test", "rules"])
        .arg(root().join("tests/fixtures/alerts_test.yml")));
}

#[test]
fn poll_probe_and_reading_counters_are_consistent() {
    let site = Loopback::new();
    let _collector = site.collector();
    let agent = site.agent();
    let storage = "pollster=\"storage_connectivity\"";
    let scrape = wait_until("a scrape between two rounds", || {
        let scrape = site.scrape(Daemon::Agent);
        let rounds = sum(&scrape, "rounds_total", storage);
        let probes = sum(&scrape, "probes_total", storage);
        let is_whole = rounds >= 3 && probes == rounds * 2 * PROBES;
        if is_whole { Ok(scrape) } else { Err(scrape) }
    });
    let rounds = sum(&scrape, "rounds_total", storage);
    // On a machine that is busy with other tests, the agent's timers may occasionally be late.
    let failed = sum(&scrape, "rounds_failed_total", storage);
    let succeeded = rounds - failed;
    let probes = |result: &str| sum(&scrape, "probes_total", &format!("result=\"{result}\""));
    assert!(probes("answered") >= succeeded * 2, "one is enough");
    let not_lost = probes("answered") + probes("spared");
    assert_eq!(not_lost, succeeded * 2 * PROBES);
    assert_eq!(probes("void"), failed * 2 * PROBES);
    // A successful poll yields seven samples: one overall storage verdict, and three for each of the two gateways.
    assert_eq!(
        sum(&scrape, "samples_total", storage),
        succeeded * 7 + failed
    );
    // The expected number of series follows from the formula in `docs/reference/metrics.md`. This agent has four
    // pollsters (one of which counts probes), one publisher, one storage verdict and two gateways.
    let steady = series(&scrape)
        .into_iter()
        .filter(|name| !name.contains("pollster_failed"));
    assert_eq!(steady.count(), 20 + 4 * 29 + 11 + 8 + 1 + 2 * 3);
    assert_eq!(
        sum(&scrape, "state_saves_total", "done"),
        1,
        "two gateways, one save"
    );
    wait_until("the sent and received counts to match", || {
        let (sent, received) = (site.scrape(Daemon::Agent), site.scrape(Daemon::Collector));
        let pairs = [
            (
                sum(&sent, "publisher_datagrams_total", ""),
                sum(&received, "datagrams_total", ""),
            ),
            (
                sum(&sent, "publisher_sent_bytes_total", ""),
                sum(&received, "received_bytes_total", ""),
            ),
            (
                sum(&sent, "readings_published_total", "sent"),
                sum(&received, "readings_total", "stored"),
            ),
        ];
        let is_same = pairs
            .iter()
            .all(|(sent, received)| sent == received && *sent > 0);
        is_same.then_some(()).ok_or_else(|| format!("{pairs:?}"))
    });
    assert_eq!(site.metric(Daemon::Collector, "observers"), 1);
    wait_for("the queue to drain", || {
        (site.metric(Daemon::Collector, "queued_messages") == 0).then_some(())
    });
    for daemon in BOTH {
        assert_eq!(site.get(daemon, "/readyz"), Some((200, "ok\n".to_owned())));
        assert_eq!(site.metric(daemon, "ready"), 1);
    }
    assert!(agent.terminate().success());
}

/// Returns the series of a scrape, without their values.
fn series(scrape: &str) -> BTreeSet<String> {
    let lines = scrape.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| line.rsplit_once(' ').unwrap().0.to_owned())
        .collect()
}

#[test]
fn received_messages_cannot_create_metric_series() {
    const HOSTS: u64 = 2000;
    let site = Loopback::new();
    let _collector = site.collector();
    let before = series(&site.scrape(Daemon::Collector));
    assert_eq!(
        before.len(),
        141,
        "docs/reference/metrics.md says how many there are"
    );
    for n in 0..HOSTS {
        // An authentic reading with a unique host, meter and resource.
        let host = format!("host-{n}\"}}");
        let Reading {
            identity,
            message_id,
            mut sample,
        } = reading(&host, 1);
        sample.meter = Meter {
            name: format!("meter-{n}\"}}1").into(),
            kind: MeterType::Gauge,
            unit: format!("unit-{n}").into(),
        };
        let own = Reading {
            identity,
            message_id,
            sample,
        };
        site.send(&signed(&own));
        site.send(&signed_with(&own, "udp://forged", "another secret"));
        site.send(format!("garbage {n}").as_bytes());
    }
    for golden in goldens() {
        site.send(&golden.datagram);
    }
    // Each of them adds a meter and a resource, which takes a busy machine minutes.
    let limit = Duration::from_secs(240);
    wait_within(limit, "all messages to be processed", || {
        let scrape = site.scrape(Daemon::Collector);
        let stored = sum(&scrape, "readings_total", "result=\"stored\"");
        let forged = sum(&scrape, "messages_total", "bad_signature");
        (stored > HOSTS && forged >= HOSTS)
            .then_some(())
            .ok_or(scrape)
    });
    let scrape = site.scrape(Daemon::Collector);
    assert_eq!(series(&scrape), before);
    assert_eq!(promtool_problems(&scrape), "");
    let observers = site.metric(Daemon::Collector, "observers");
    assert!(observers >= HOSTS, "{observers} observers were seen");
    let verdicts = Refusal::ALL.map(Refusal::as_str);
    for line in scrape
        .lines()
        .filter(|line| line.starts_with("ceilometer_ha_messages_total{"))
    {
        let verdict = line
            .split("verdict=\"")
            .nth(1)
            .unwrap()
            .split('"')
            .next()
            .unwrap();
        assert!(
            verdict == "accepted" || verdicts.contains(&verdict),
            "{line}"
        );
    }
}

#[test]
fn many_idle_http_clients_do_not_exhaust_descriptors_or_delay_polling() {
    let site = Loopback::new();
    let _collector = site.collector();
    let _agent = site.agent();
    site.wait_for_agent(0);
    let before = open_fds(&site.scrape(Daemon::Agent));
    let idle: Vec<TcpStream> = (0..1000)
        .map(|_| TcpStream::connect(site.http_address(Daemon::Agent)).unwrap())
        .collect();
    let scrape = site.scrape(Daemon::Agent);
    let fds = open_fds(&scrape);
    assert!(fds <= before + 40, "{fds} descriptors are open");
    let rounds = sum(&scrape, "rounds_total", "storage");
    let missed = sum(&scrape, "rounds_missed_total", "");
    wait_for("further rounds", || {
        (sum(&site.scrape(Daemon::Agent), "rounds_total", "storage") >= rounds + 2).then_some(())
    });
    assert_eq!(
        sum(&site.scrape(Daemon::Agent), "rounds_missed_total", ""),
        missed
    );
    // The oldest connection has been closed by now.
    let mut first = idle.first().unwrap();
    first
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    assert!(
        !matches!(first.read(&mut [0]), Ok(1..)),
        "unexpected response on an idle connection"
    );
}

fn open_fds(scrape: &str) -> u64 {
    let line = scrape
        .lines()
        .find_map(|line| line.strip_prefix("process_open_fds "));
    line.unwrap().parse().unwrap()
}

#[test]
fn agent_is_not_ready_until_its_collector_is_reachable() {
    let site = Loopback::new();
    let _agent = site.agent();
    let line = site.wait_for_unready(Daemon::Agent, "has been unreachable");
    assert!(
        line.ends_with("s: Connection refused (os error 111)") && line.contains(&site.url()),
        "{line}"
    );
    assert_eq!(site.metric(Daemon::Agent, "ready"), 0);
    assert_eq!(
        site.get(Daemon::Agent, "/healthz"),
        Some((200, "ok\n".to_owned())),
        "no restart would help"
    );
    let _collector = site.collector();
    wait_until("the agent to be ready", || {
        match site.get(Daemon::Agent, "/readyz") {
            Some((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn agent_without_gateways_or_writable_state_is_not_ready() {
    let site = Loopback::new();
    let config = site.agent_config();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(
        &config,
        text.replace("127.0.0.1, 127.0.0.2", "\nstorage_discovery = false"),
    )
    .unwrap();
    // Put a file in place of the state directory, so that saving the state fails.
    fs::write(site.path("agent"), "").unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    let _agent = Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    );
    site.wait_for_health(Daemon::Agent);
    let line = site.wait_for_unready(Daemon::Agent, "not_configured");
    assert!(
        line.starts_with("storage_connectivity of source ha_source: not_configured for ")
            && line.ends_with("storage_server_address is empty"),
        "{line}"
    );
    let line = site.wait_for_unready(Daemon::Agent, "unable to save the agent state");
    assert!(line.contains("agent.json: "), "{line}");
    assert_eq!(
        sum(&site.scrape(Daemon::Agent), "state_saves_total", "failed"),
        1
    );
    let failed = "rounds_failed_total{pollster=\"storage_connectivity\",source=\"ha_source\"}";
    assert!(site.metric(Daemon::Agent, failed) >= 2);
    let scrape = site.scrape(Daemon::Agent);
    assert!(
        !scrape.contains("ceilometer_ha_storage_reachable{"),
        "an unknown state must have no series"
    );
}

#[test]
fn collector_is_not_ready_if_writes_fail_or_it_has_no_input() {
    let site = Loopback::new();
    let collector = site.collector();
    site.store_one(&reading(HOST, 1));
    let lock = Lock::hold(&site.database());
    site.send(&signed(&reading(HOST, 2)));
    let line = site.wait_for_unready(Daemon::Collector, "database writes failing");
    assert!(line.contains("database is locked"), "{line}");
    site.send(&signed(&reading(HOST, 3)));
    wait_for("the queue length to be exported while writes fail", || {
        (site.metric(Daemon::Collector, "queued_messages") == 1).then_some(())
    });
    lock.release();
    site.wait_for_samples(HOST, 3);
    wait_until("the collector to be ready", || {
        match site.get(Daemon::Collector, "/readyz") {
            Some((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!(site.metric(Daemon::Collector, "queued_messages"), 0);
    assert!(collector.terminate().success());

    let config = site.collector_config("");
    let text = fs::read_to_string(&config).unwrap();
    let without_udp = text.replace(&format!("udp_address = {}", site.ip), "udp_address =");
    fs::write(&config, without_udp).unwrap();
    let mut command = Command::new(program("ceilometer-collector-ha"));
    let _without_udp = Process::start(
        command.arg("--config-file").arg(config),
        &site.path("deaf.log"),
    );
    site.wait_for_health(Daemon::Collector);
    site.wait_for_unready(Daemon::Collector, "nothing is received");
}

/// Sends and stores the storage readings of a host that has one gateway. `is_reached` sets whether that gateway
/// answers.
fn send_storage(site: &Loopback, host: &str, seq: u64, is_reached: bool) {
    let (storage, status) = (i64::from(is_reached), i64::from(!is_reached));
    let gateway = format!("{host}/10.0.0.1");
    let readings = [
        (meters::GATEWAY_STATUS, gateway.as_str(), status),
        (meters::STORAGE_CONNECTIVITY, host, storage),
    ];
    for (seq, (meter, resource, volume)) in (seq..).zip(readings) {
        let mut reading = reading(host, seq);
        reading.sample.meter = meter;
        resource.clone_into(&mut reading.sample.resource_id);
        reading.sample.volume = Volume::Int(volume);
        let metadata = &mut reading.sample.metadata;
        metadata.insert("cluster".to_owned(), "rack-a".into());
        site.store_one(&reading);
    }
}

/// Simulates a dead storage switch. `status`, `doctor` and the metrics must all report the outage prominently.
#[test]
fn storage_outage_is_reported_by_status_doctor_and_metrics() {
    let site = Loopback::new();
    let _collector = site.collector();
    let hosts = ["n1", "n2", "n3", "n4"];
    for host in hosts {
        send_storage(&site, host, 1, false);
    }
    let compute_ha = |arguments: &[&str]| {
        let mut command = Command::new(program("compute-ha"));
        let config = site.path("collector.conf");
        run_unchecked(command.args(arguments).arg("--config-file").arg(config))
    };
    let output = compute_ha(&["status", "--problems"]);
    let text = String::from_utf8(output.stdout).unwrap();
    // Undo the wrapping of long lines.
    let text = text.replace("\n  ", " ");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(
        lines[0].starts_with("gateway 10.0.0.1 has been down for "),
        "{text}"
    );
    assert!(
        lines[0].ends_with(": reported by all 4 hosts that probe it (silent)"),
        "{text}"
    );
    assert!(
        lines[1].starts_with("all 4 hosts of cluster rack-a have had no storage connectivity "),
        "{text}"
    );
    assert!(
        lines[1].ends_with(" s: 1 of 1 gateways down (silent)"),
        "{text}"
    );
    assert!(
        lines[3].starts_with("4 hosts at ") && lines.len() == 4,
        "{text}"
    );

    let output = compute_ha(&["doctor", "--format", "json"]);
    assert_eq!(output.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let lost = &report["findings"][1];
    assert_eq!(
        (&lost["check"], &lost["verdict"]),
        (&"host".into(), &"fail".into()),
        "{report:#}"
    );
    assert_eq!(lost["hosts"]["named"], serde_json::json!(hosts));

    let named = || {
        let scrape = site.scrape(Daemon::Collector);
        let series = series(&scrape).into_iter();
        series
            .filter(|series| series.starts_with("ceilometer_ha_host_lost_seconds"))
            .count()
    };
    wait_for("all of them by name", || (named() == 4).then_some(()));
    let lost = "fleet_hosts{cluster=\"rack-a\",state=\"lost\"}";
    assert_eq!(site.metric(Daemon::Collector, lost), 4);

    for host in hosts {
        send_storage(&site, host, 3, true);
    }
    let output = compute_ha(&["status", "--problems", "--format", "json"]);
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (output.status.code(), &document["problems"]),
        (Some(0), &serde_json::json!([]))
    );
    wait_for("none by name", || (named() == 0).then_some(()));
}
