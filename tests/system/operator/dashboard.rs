//! Tests `compute-ha serve`: its pages in a real browser, and its API.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use ha_model::meters;
use serde_json::Value as Json;

use super::served::collector_on;
use crate::support::loopback::{Daemon, HOST as NODE, Loopback, reading, signed};
use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, verdict};
use crate::support::process::Process;
use crate::support::store::on_each_engine;
use crate::support::{program, run, run_unchecked, wait_until};

pub(super) const PORT: u16 = 8780;

/// Starts the dashboard without a token, on the database specified in a collector's configuration file.
pub(super) fn serve(mut command: Command, config: &Path, address: &str, log: &Path) -> Process {
    command.env("OS_DASHBOARD__REQUIRE_TOKEN", "false");
    serve_as_configured(command, config, address, log)
}

fn serve_as_configured(mut command: Command, config: &Path, address: &str, log: &Path) -> Process {
    command
        .args(["serve", "--config-file"])
        .arg(config)
        .env("OS_DASHBOARD__HTTP_LISTEN", format!("{address}:{PORT}"));
    let process = Process::start(&mut command, log);
    process.wait_for_log("serving the dashboard");
    process
}

/// An open page shows a gateway outage without a reload. No page violates the Content Security Policy or the usability
/// checks.
#[test]
fn a_browser_shows_a_storage_loss_without_a_reload() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let gateways = Family::V4.gateways();
    let _agent = lab.agent(&AgentConfig::new(&gateways));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let config = lab.path("collector.conf");
    let command = lab.command("ctl", &program("compute-ha"));
    let _served = serve(command, &config, "127.0.0.1", &lab.path("serve.log"));

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut browser = lab.command("ctl", &root.join("target/test-venv/bin/python"));
    let host = format!("/hosts/{HOST}");
    let mut browser = browser
        .arg(root.join("tests/browser/look.py"))
        .arg(format!("http://127.0.0.1:{PORT}"))
        .args(["No problems", "no storage connectivity"])
        .args([
            "/",
            &host,
            "/incidents",
            "/coverage",
            "/events",
            "/pipeline",
        ])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(browser.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    if line.trim() == "ready" {
        lab.silence("gw1", true);
        lab.silence("gw2", true);
    }
    let ended = browser.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && line.trim() == "ready", "{errors}");
}

/// History uses the default downsampling, so the outage is usually shorter than the time between two samples.
#[test]
fn a_browser_charts_a_gateway_outage_behind_a_proxy_sub_path() {
    let lab = OneNode::new();
    let config = lab.collector_config();
    let mut collector = lab.command("ctl", &program("ceilometer-collector-ha"));
    collector
        .arg("--config-file")
        .arg(&config)
        .env("OS_DATABASE__HISTORY_INTERVAL", "30");
    let _collector = Process::start(&mut collector, &lab.path("collector.log"));
    let gateways = Family::V4.gateways();
    let threshold = "ping_loss_ratio = 0.75\nping_ratio_meaning = success";
    let _agent = lab.agent(&AgentConfig::new(&gateways).compute(threshold));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let command = lab.command("ctl", &program("compute-ha"));
    let _served = serve(command, &config, "127.0.0.1", &lab.path("serve.log"));

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut browser = lab
        .command("ctl", &root.join("target/test-venv/bin/python"))
        .arg(root.join("tests/browser/host_page.py"))
        .args([&format!("127.0.0.1:{PORT}"), HOST])
        .args(gateways)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut steps = Vec::new();
    for step in BufReader::new(browser.stdout.take().unwrap()).lines() {
        let step = step.unwrap();
        lab.silence("gw1", step == "cut");
        steps.push(step);
    }
    assert!(browser.wait().unwrap().success());
    assert_eq!(steps, ["cut", "restore"]);
}

/// Requests a URL with curl, and returns the HTTP status and the body.
pub(super) fn get(url: &str, arguments: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    let curl = curl.args([
        "-s",
        "--compressed",
        "--max-time",
        "20",
        "-w",
        "\n%{http_code}",
    ]);
    let output = run_unchecked(curl.args(arguments).arg(url));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, code) = text.rsplit_once('\n').unwrap();
    (code.parse().unwrap(), body.to_owned())
}

/// Prometheus discovers the agent through the API, and scrapes the agent, the collector and the decider. Every panel of
/// docs/grafana.json must then have data.
#[test]
fn prometheus_discovers_agents_and_fills_every_grafana_panel() {
    let site = Loopback::new();
    let _collector = site.collector();
    let _agent = site.agent();
    let mut decide = Command::new(program("compute-ha"));
    decide
        .args(["decide", "--config-file"])
        .arg(site.path("collector.conf"));
    let _decider = Process::start(decide.envs(site.environment()), &site.path("decider.log"));
    let command = Command::new(program("compute-ha"));
    let ip = site.ip.to_string();
    let config = site.path("collector.conf");
    let _served = serve(command, &config, &ip, &site.path("serve.log"));
    let mut lost = reading("node-2", 1);
    lost.sample.volume = ha_model::Volume::Int(0);
    site.send(&signed(&lost));
    let beats = "    - name: beats\n      interval: 0.5\n      meters: [compute.heartbeat]\n      sinks: [ha_sink]";
    let silent = site.custom_agent("node-3", beats, "");
    site.wait_for_host("node-3", "a heartbeat", |_| true);
    drop(silent);

    // The test node's name does not resolve, so its address is relabelled.
    let collector = site.http_address(Daemon::Collector);
    let decider = site.http_address(Daemon::Decider);
    let port = site.http_address(Daemon::Agent).port();
    let scrape = format!(
        "global: {{scrape_interval: 1s}}
scrape_configs:
  - job_name: collector
    static_configs: [{{targets: ['{collector}']}}]
  - job_name: decider
    static_configs: [{{targets: ['{decider}']}}]
  - job_name: agents
    http_sd_configs: [{{url: 'http://{ip}:{PORT}/v1/agents?port={port}', refresh_interval: 1s}}]
    relabel_configs:
      - {{source_labels: [__address__], regex: '{NODE}:.*', action: keep}}
      - {{source_labels: [__address__], regex: '.*:(.*)', target_label: __address__, replacement: '{ip}:$1'}}
"
    );
    std::fs::write(site.path("prometheus.yml"), scrape).unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let option = |name: &str, value: &str| format!("--{name}={value}");
    let file = |name: &str| site.path(name).display().to_string();
    let mut prometheus = Command::new(root.join("target/prometheus/prometheus"));
    prometheus
        .arg(option("config.file", &file("prometheus.yml")))
        .arg(option("storage.tsdb.path", &file("prometheus")))
        .arg(option("web.listen-address", &format!("{ip}:9090")));
    let _prometheus = Process::start(&mut prometheus, &site.path("prometheus.log"));

    let board = std::fs::read_to_string(root.join("docs/grafana.json")).unwrap();
    let board: Json = serde_json::from_str(&board).unwrap();
    for panel in board["panels"].as_array().unwrap() {
        let query = panel["targets"][0]["expr"].as_str().unwrap();
        wait_until(query, || {
            // Use a range query, as a Grafana panel does. A host's state may change from lost to silent during the
            // test, and a range covers both states.
            let now = ha_support::clock::wall().as_secs();
            let range = [("start", now - 60), ("end", now), ("step", 1)];
            let range = range.map(|(name, value)| format!("{name}={value}"));
            let url = format!("http://{ip}:9090/api/v1/query_range?{}", range.join("&"));
            let query = format!("query={query}");
            let (status, answer) = get(&url, &["-G", "--data-urlencode", &query]);
            let found: Json = serde_json::from_str(&answer).unwrap_or_default();
            let series = found["data"]["result"].as_array().map_or(0, Vec::len);
            (series > 0)
                .then_some(())
                .ok_or(format!("{status}: {answer}"))
        });
    }
}

mod quick {
    use super::*;

    #[test]
    fn by_default_a_generated_token_is_needed_on_loopback_too() {
        let site = Loopback::new();
        let (config, ip) = (site.path("ha.conf"), site.ip.to_string());
        let text = format!("[DEFAULT]\nstate_path = {}\n", site.path("state").display());
        std::fs::write(&config, text).unwrap();
        let start = |log: &str| {
            let command = Command::new(program("compute-ha"));
            serve_as_configured(command, &config, &ip, &site.path(log))
        };
        let request =
            |path: &str, arguments: &[&str]| get(&format!("http://{ip}:{PORT}{path}"), arguments);

        let dashboard = start("first.log");
        let file = site.path("state/dashboard_token");
        for path in ["/", "/v1/instances", "/v1/openapi.json"] {
            let (status, message) = request(path, &[]);
            assert_eq!(status, 401, "{path}");
            assert!(message.contains(file.to_str().unwrap()), "{message}");
        }
        assert_eq!(request("/", &["-u", "any:"]).0, 401);
        assert_eq!(request("/healthz", &[]).0, 200);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let token = std::fs::read_to_string(&file).unwrap();
        let login = format!("any:{}", token.trim());
        assert_eq!(request("/v1/openapi.json", &["-u", &login]).0, 200);
        let log = std::fs::read_to_string(site.path("first.log")).unwrap();
        assert!(
            log.contains("dashboard_token") && !log.contains(token.trim()),
            "{log}"
        );

        drop(dashboard);
        let _restarted = start("second.log");
        assert_eq!(request("/v1/openapi.json", &["-u", &login]).0, 200);
    }
}

on_each_engine! {
    async fn instances_are_sorted_by_name_and_pages_are_translated_and_use_relative_links(scratch: Scratch) {
        let site = Loopback::new();
        let _collector = collector_on(&site, &scratch, "").await;
        for (seq, name) in (1..).zip(["web-10", "", "web-2", "db"]) {
            let mut instance = reading(NODE, seq);
            instance.sample.meter = meters::INSTANCE_STATE;
            instance.sample.resource_id = format!("uuid-{seq}");
            instance.sample.metadata.insert("name".into(), name.into());
            site.send(&signed(&instance));
        }
        let command = Command::new(program("compute-ha"));
        let (config, ip) = (site.path("collector.conf"), site.ip.to_string());
        let _served = serve(command, &config, &ip, &site.path("serve.log"));
        let page = |path: &str, language: &str| {
            let header = format!("Accept-Language: {language}");
            get(&format!("http://{ip}:{PORT}{path}"), &["-i", "-H", &header]).1
        };
        let host = wait_until("all instances", || match page("/hosts/node-1", "en") {
            page if page.contains("4 instances") => Ok(page),
            page => Err(page),
        });
        let positions = [4, 3, 1, 2].map(|seq| host.find(&format!("uuid-{seq}")).unwrap());
        assert!(positions.is_sorted(), "{host}");

        for (path, root, english, chinese) in [
            ("/?name=db", "./", "Clear filters", "清除筛选"),
            ("/hosts/node-1", "../", "running", "运行中"),
            (
                "/hosts/a%2F%3Cb",
                "../",
                "a/&lt;b not found",
                "未找到主机 a/&lt;b",
            ),
            ("/events?since=x", "./", "invalid time", "时间“x”无效"),
            ("/pipeline", "./", "Last heartbeat", "最近心跳"),
        ] {
            for (language, text) in [("en", english), ("zh", chinese)] {
                let page = page(path, language);
                for expected in [
                    text,
                    &format!("src=\"{root}live.js"),
                    "vary: accept-language",
                ] {
                    assert!(page.contains(expected), "no {expected} in {page}");
                }
                assert!(!page.contains("=\"/"), "absolute link in {page}");
            }
        }
    }

    async fn configured_certificate_enforces_tls_and_event_stream_reports_storage_loss(scratch: Scratch) {
        let site = Loopback::new();
        let _collector = collector_on(&site, &scratch, "").await;
        site.send(&signed(&reading("node-1", 1)));
        let ip = site.url().replace("udp://", "");
        let ip = ip.split(':').next().unwrap();
        let certificate = site.path("dashboard.pem");
        let mut make = Command::new("openssl");
        let make = make
            .args([
                "req",
                "-x509",
                "-newkey",
                "rsa:2048",
                "-nodes",
                "-subj",
                "/CN=dashboard",
            ])
            .args(["-addext", &format!("subjectAltName=IP:{ip}")]);
        run(make
            .arg("-keyout")
            .arg(&certificate)
            .arg("-out")
            .arg(site.path("only.pem")));
        let both = [&certificate, &site.path("only.pem")].map(|file| std::fs::read(file).unwrap());
        std::fs::write(&certificate, both.concat()).unwrap();

        let mut command = Command::new(program("compute-ha"));
        command.env("OS_DASHBOARD__CERT_FILE", &certificate);
        let config = site.path("collector.conf");
        let _served = serve(command, &config, ip, &site.path("serve.log"));
        let trust = ["--cacert", certificate.to_str().unwrap()];
        assert_eq!(get(&format!("https://{ip}:{PORT}/"), &trust).0, 200);
        assert_eq!(get(&format!("http://{ip}:{PORT}/"), &[]).0, 0);

        let mut follow = Command::new("curl");
        let follow = follow.args(["-siN", "--max-time", "60"]).args(trust);
        let mut follow = follow
            .arg(format!("https://{ip}:{PORT}/v1/events/stream"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(follow.stdout.take().unwrap()).lines();
        let mut next = |beginning: &str| {
            let line = output.find(|line| line.as_ref().unwrap().starts_with(beginning));
            line.unwrap().unwrap()
        };
        next("HTTP/1.1 200");
        let mut lost = reading("node-1", 2);
        lost.sample.volume = ha_model::Volume::Int(0);
        // Make the event query fail while the loss occurs. The stream must deliver the event afterwards.
        let request = |path: &str| get(&format!("https://{ip}:{PORT}{path}"), &trust);
        scratch.run("ALTER TABLE ha_notification RENAME TO away").await;
        site.send(&signed(&lost));
        wait_until("the loss to be seen", || {
            let (_, hosts) = request("/v1/hosts?state=lost");
            hosts.contains("node-1").then_some(()).ok_or(hosts)
        });
        assert_eq!(request("/v1/events").0, 503);
        scratch.run("ALTER TABLE away RENAME TO ha_notification").await;
        let line = next("data:");
        follow.kill().unwrap();
        follow.wait().unwrap();
        let event: Json = serde_json::from_str(line.trim_start_matches("data:")).unwrap();
        assert_eq!(
            (&event["kind"], &event["hosts"][0]),
            (&"storage_lost".into(), &"node-1".into())
        );
    }

    async fn api_matches_status_and_names_are_html_escaped(scratch: Scratch) {
        let site = Loopback::new();
        let _collector = collector_on(&site, &scratch, "").await;
        let doctored = "<img src=x onerror=alert(1)>\"&'\u{202e}";
        let mut hostile = reading("node-1", 1);
        hostile.sample.resource_id = doctored.to_owned();
        site.send(&signed(&hostile));
        site.send(&signed(&reading("node-1", 2)));
        site.wait_for_host("node-1", "both to be stored", |host| host["storage"]["verdict"] == "reachable");
        let config = site.path("collector.conf");
        let ip = site.url().replace("udp://", "");
        let ip = ip.split(':').next().unwrap();
        let command = Command::new(program("compute-ha"));
        let _served = serve(command, &config, ip, &site.path("serve.log"));
        let at = |path: &str| format!("http://{ip}:{PORT}{path}");

        let (status, page) = get(&at("/hosts/node-1"), &[]);
        assert_eq!(status, 200);
        assert!(
            page.contains("&lt;img src=x onerror=alert(1)&gt;&quot;&amp;"),
            "{page}"
        );
        assert!(
            !page.contains("<img") && !page.contains('\u{202e}'),
            "{page}"
        );
        let wanted = ["-H", "Accept-Language: zh-CN,zh;q=0.9,en;q=0.5"];
        // On a busy machine, the first response may be based on a partial snapshot.
        wait_until("the first page in Chinese", || {
            let page = get(&at("/"), &wanted).1;
            let is_complete =
                page.contains("<html lang=\"zh\">") && page.contains("1 台主机一切正常");
            is_complete.then_some(()).ok_or(page)
        });
        let json = |path: &str| -> Json { serde_json::from_str(&get(&at(path), &[]).1).unwrap() };
        let shown = crate::support::status(&config).unwrap();
        let names = |fleet: &Json| {
            let hosts = fleet["hosts"].as_array().unwrap().iter();
            let hosts = hosts.map(|host| (host["host"].clone(), host["quality"].clone()));
            hosts.collect::<Vec<(Json, Json)>>()
        };
        assert_eq!(names(&json("/v1/fleet")), names(&shown));
        assert_eq!(json("/v1/hosts/node-1")["host"], "node-1");
        site.send(b"nonsense");
        wait_until("the rejection in the API", || {
            let collector = &json("/v1/fleet")["collectors"][0];
            let count = collector["refused"].as_object().unwrap().len();
            (count > 0).then_some(()).ok_or(collector.to_string())
        });
        wait_until("the refusal on the pipeline page", || {
            let page = get(&at("/pipeline"), &[]).1;
            page.contains("not msgpack").then_some(()).ok_or(page)
        });
        for path in ["/v1/events", "/v1/instances?uuid=1"] {
            assert_eq!(json(path), Json::Array(vec![]), "{path}");
        }
        assert_eq!(json("/v1/hosts/nobody")["status"], 404);
        let names = |path: &str| {
            let hosts = json(path);
            let hosts = hosts.as_array().unwrap().iter();
            hosts
                .map(|host| host["host"].clone())
                .collect::<Vec<Json>>()
        };
        assert_eq!(names("/v1/hosts?state=reachable&limit=1"), ["node-1"]);
        assert_eq!(names("/v1/hosts?after=node-1").len(), 0);
        assert_eq!(names("/v1/hosts?limit=0").len(), 0);
        let agents = json("/v1/agents?port=9999");
        assert_eq!(agents[0]["targets"][0], "node-1:9999");
        let head = get(&at("/v1/fleet"), &["-o", "/dev/null", "-D", "-"]).1;
        let etag = head.lines().find_map(|line| line.strip_prefix("etag: "));
        let known = format!("If-None-Match: {}", etag.unwrap().trim());
        let again = get(&at("/v1/fleet"), &["-H", &known]);
        assert_eq!(again, (304, String::new()));
        for (path, expected) in [
            ("/?name=node&state=reachable&cluster=%00", 200),
            ("/hosts/nobody", 404),
            ("/hosts/%ff", 400),
            ("/hosts/node-1?span=year", 400),
            ("/events?since=never&host=%3Cb%3E", 200),
            ("/v1/events?since=never", 400),
            ("/v1/events?since=1h&until=2h", 400),
            ("/v1/hosts?state=LOST", 400),
            ("/nothing", 404),
            ("/incidents/", 303),
            ("/hosts", 303),
            ("/readyz", 200),
            ("/healthz", 200),
        ] {
            assert_eq!(get(&at(path), &[]).0, expected, "{path}");
        }
        assert_eq!(get(&at("/"), &["-H", "Host: attacker.example"]).0, 421);
        // Open event streams must not use up the connections for other requests.
        let follow = |_| {
            let mut stream = TcpStream::connect((ip, PORT)).unwrap();
            write!(stream, "GET /live HTTP/1.1\r\nHost: {ip}\r\n\r\n").unwrap();
            // Wait for each response before opening the next stream, so that they are served in order.
            let mut status = String::new();
            BufReader::new(&stream).read_line(&mut status).unwrap();
            (stream, status)
        };
        let followers: Vec<(TcpStream, String)> = (0..600).map(follow).collect();
        for (number, (_, status)) in (1..).zip(&followers) {
            let expected = if number <= 512 { "200" } else { "503" };
            assert!(status.contains(expected), "follower {number}: {status}");
        }
        assert_eq!(get(&at("/"), &[]).0, 200);
        let mut list = Command::new(program("compute-ha"));
        let list = list.args(["events", "--config-file"]).arg(&config);
        assert_eq!(run(list), "No events.\n");
        let reversed = run_unchecked(list.args(["--until", "2d"]));
        assert_eq!(reversed.status.code(), Some(1));
    }
}
