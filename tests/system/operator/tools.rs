//! Tests the diagnostic tools `send-sample`, `listen`, `simulate-fleet` and the agent's `--once`. `send-sample` and
//! `listen` are tested over UDP and RabbitMQ, including interoperability with Ceilometer.

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use ha_model::Secret;
use ha_wire::{Verifier, Via};
use nix::sys::signal::Signal;
use serde_json::Value as Json;

use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::rabbitmq::{Server, USER, VHOST};
use crate::support::{program, run, run_unchecked, sqlite3, wait_until};

/// A temporary directory with a configuration file. The configuration uses the same secret as the Ceilometer test
/// scripts.
struct Sandbox {
    directory: tempfile::TempDir,
}

impl Sandbox {
    fn new(more: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let sandbox = Sandbox { directory };
        let secret = crate::ceilometer::secret();
        let text = format!(
            "[publisher]\ntelemetry_secret = {}\n[DEFAULT]\nhost = node-1\nstate_path = {}\n{more}",
            secret.expose(),
            sandbox.path("state").display()
        );
        fs::write(sandbox.path("ha.conf"), text).unwrap();
        sandbox
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program(name));
        command
            .args(arguments)
            .arg("--config-file")
            .arg(self.path("ha.conf"));
        command
    }

    /// Starts `listen` and waits until it is ready. Returns the listener and its address.
    fn listen(&self, arguments: &[&str]) -> (Listener, String) {
        let mut all = vec!["listen", "--format", "json", "--seconds", "60"];
        all.extend(arguments);
        let messages = self.path("heard");
        let stdout = Stdio::from(fs::File::create(&messages).unwrap());
        let log = self.path("listen.log");
        let mut command = self.command("compute-ha", &all);
        let mut process = Process::start_with_stdout(&mut command, stdout, &log);
        let address = wait_until("the listener to be ready", || {
            let log = process.log();
            assert!(process.is_running(), "{log}");
            let line = log
                .lines()
                .find_map(|line| line.strip_prefix("listening on "));
            line.map(str::to_owned).ok_or(log)
        });
        (Listener { process, messages }, address)
    }

    fn send(&self, arguments: &[&str]) -> Output {
        let mut all = vec!["send-sample"];
        all.extend(arguments);
        run_unchecked(&mut self.command("compute-ha", &all))
    }
}

struct Listener {
    process: Process,
    messages: PathBuf,
}

impl Listener {
    /// Waits for `listen` to exit. Returns whether it succeeded, and the messages that it printed.
    fn end(mut self) -> (bool, Vec<Json>) {
        let is_success = self.process.wait().success();
        let text = fs::read_to_string(&self.messages).unwrap();
        let messages = text.lines().map(|line| serde_json::from_str(line).unwrap());
        (is_success, messages.collect())
    }
}

fn output_text(output: &Output) -> String {
    let streams = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    streams.concat()
}

mod quick {
    use super::*;

    #[test]
    fn listen_shows_each_reading_of_a_compact_frame() {
        // Expect 19 readings: two frames of nine readings, and one reading for the empty instance poll between them.
        let sandbox = Sandbox::new("");
        let (listener, local) = sandbox.listen(&["--udp", "127.0.0.1:0", "--count", "19"]);
        let url = local.replace("udp ", "udp://");
        let arguments = format!(
            "simulate-fleet --hosts 1 --instances 0 --interval 0.2 --for 1 --publisher {url}?format=compact"
        );
        let output = run_unchecked(
            &mut sandbox.command("compute-ha", &Vec::from_iter(arguments.split(' '))),
        );
        let (is_success, shown) = listener.end();
        assert!(is_success, "{}", output_text(&output));
        assert_eq!(shown.len(), 19);
        for (reading, seq) in shown.iter().zip(1..) {
            assert_eq!(reading["verdict"], "ok");
            assert_eq!(reading["says"]["observer"], "simulated-00001");
            assert_eq!(reading["says"]["seq"], seq);
        }
        assert_eq!(shown[0]["says"]["meter"], "storage_connectivity");
    }

    #[test]
    fn listen_receives_and_verifies_udp_readings_from_send_sample() {
        let sandbox = Sandbox::new("");
        let (listener, local) = sandbox.listen(&["--udp", "127.0.0.1:0", "--count", "3"]);
        let url = local.replace("udp ", "udp://");
        let output = sandbox.send(&[
            "--publisher",
            &url,
            "--count",
            "3",
            "--rate",
            "50",
            "--meter",
            "test.power",
            "--volume",
            "-1.5",
            "--unit",
            "W",
            "--resource",
            "r",
            "--metadata",
            "a=b=c",
        ]);
        let printed = output_text(&output);
        assert!(output.status.success(), "{printed}");
        assert!(
            printed.contains("3 of 3 readings of test.power by send-sample@node-1"),
            "{printed}"
        );
        let (is_success, messages) = listener.end();
        assert!(is_success);
        let seqs: Vec<u64> = messages
            .iter()
            .map(|one| one["says"]["seq"].as_u64().unwrap())
            .collect();
        assert_eq!(seqs, [1, 2, 3]);
        for one in &messages {
            assert_eq!(one["verdict"], "ok");
            let says = &one["says"];
            assert_eq!(says["observer"], "send-sample@node-1");
            assert_eq!(
                (&says["meter"], &says["unit"]),
                (&"test.power".into(), &"W".into())
            );
            assert_eq!(says["volume"], -1.5);
            assert_eq!(says["path"], *url);
            assert!(says["age_seconds"].as_f64().unwrap() < 60.0);
        }

        let other_secret = Sandbox::new("");
        let text = fs::read_to_string(other_secret.path("ha.conf")).unwrap();
        fs::write(
            other_secret.path("ha.conf"),
            text.replace("a secret of", "another secret of"),
        )
        .unwrap();
        let (listener, local) = sandbox.listen(&["--udp", "127.0.0.1:0", "--count", "1"]);
        other_secret.send(&["--publisher", &local.replace("udp ", "udp://")]);
        let (is_success, messages) = listener.end();
        assert!(
            !is_success,
            "a message that a collector would reject must fail the command"
        );
        assert_eq!(messages[0]["verdict"], "bad_signature");
        assert_eq!(messages[0]["says"]["observer"], "send-sample@node-1");
        assert!(messages[0].get("evidence").is_none());
    }

    #[test]
    fn sigint_stops_send_sample_and_listen_with_a_summary() {
        let sandbox = Sandbox::new("");
        let (listener, local) = sandbox.listen(&["--udp", "127.0.0.1:0"]);
        let url = local.replace("udp ", "udp://");
        let log = sandbox.path("send.log");
        let arguments = [
            "send-sample",
            "--publisher",
            &url,
            "--count",
            "1000000",
            "--rate",
            "50",
        ];
        let mut sender = Process::start(&mut sandbox.command("compute-ha", &arguments), &log);
        wait_until("a reading", || {
            let messages = fs::read_to_string(sandbox.path("heard")).unwrap();
            if messages.lines().count() > 2 {
                Ok(())
            } else {
                Err(messages)
            }
        });
        sender.signal(Signal::SIGINT);
        assert!(sender.wait().success());
        let printed = sender.log();
        assert!(
            printed.contains(" readings of test.sample by send-sample@node-1"),
            "{printed}"
        );
        listener.process.signal(Signal::SIGINT);
        let (is_success, messages) = listener.end();
        assert!(is_success && messages.len() > 2);
    }

    #[test]
    fn send_sample_reports_send_failures_and_invalid_arguments() {
        let sandbox = Sandbox::new("transport_url = rabbit://u:hunter2@127.0.0.1:1/v\n");
        for (arguments, code, expected) in [
            (
                &["--publisher", "udp://no-such-host.invalid:1"][..],
                1,
                "sending 1 of 1 readings",
            ),
            (
                &["--publisher", "notifier://?topic=t"],
                1,
                "failed to connect to RabbitMQ at 127.0.0.1:1",
            ),
            (
                &["--publisher", "file:///x"],
                1,
                "expected udp://host:port or notifier://",
            ),
            (&["--count", "0"], 2, "--count"),
            (
                &["--rate", "0"],
                2,
                "expected 0.001 to 1000000 readings per second",
            ),
            (&["--volume", "much"], 2, "expected a number"),
            (&["--metadata", "x"], 2, "KEY=VALUE"),
        ] {
            let output = sandbox.send(arguments);
            let printed = output_text(&output);
            assert!(printed.contains(expected), "{arguments:?}: {printed}");
            assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
            assert!(!printed.contains("hunter2"), "{printed}");
        }
    }

    const PIPELINE: &str = "sources:\n  - name: fast\n    interval: 1\n    meters: [compute.heartbeat, good, bad]\n    \
                            sinks: [s]\nsinks:\n  - name: s\n    publishers: [\"udp://127.0.0.1:PORT\"]\n";

    /// Configures an agent with a heartbeat and a plug-in.
    fn agent(plugin: &str, port: u16) -> Sandbox {
        let sandbox = Sandbox::new(&format!(
            "pipeline_cfg_file = pipeline.yaml\n[agent]\nhttp_listen =\n[plugins]\n{plugin}\n"
        ));
        fs::write(
            sandbox.path("pipeline.yaml"),
            PIPELINE.replace("PORT", &port.to_string()),
        )
        .unwrap();
        sandbox
    }

    fn once(sandbox: &Sandbox, arguments: &[&str]) -> (Option<i32>, Json, String) {
        let mut all = vec!["--once", "--format", "json"];
        all.extend(arguments);
        let output = run_unchecked(&mut sandbox.command("ceilometer-polling-ha", &all));
        let printed = output_text(&output);
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Json::Null);
        (output.status.code(), json, printed)
    }

    fn files_in(directory: &Path) -> usize {
        fs::read_dir(directory).map_or(0, Iterator::count)
    }

    #[test]
    fn once_prints_one_poll_without_publishing_or_writing_state() {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        socket.set_nonblocking(true).unwrap();
        let port = socket.local_addr().unwrap().port();
        let plugin = "pollster = good nagios /bin/echo \"fine | a=1 A=2\"";
        let good = agent(plugin, port);
        let (code, report, printed) = once(&good, &[]);
        assert_eq!(code, Some(0), "{printed}");
        assert_eq!(report["host"], "node-1");
        let rounds = report["rounds"].as_array().unwrap();
        let of = |name: &str| {
            rounds
                .iter()
                .find(|round| round["pollster"] == name)
                .unwrap()
        };
        assert_eq!(of("heartbeat")["outcome"], "read");
        assert_eq!(of("good")["readings"][0]["meter"], "good");
        let log = of("good")["log"][0].as_str().unwrap();
        assert!(log.contains("A: duplicate meter"), "{log}");
        assert!(report.get("published").is_none());
        assert!(socket.recv(&mut [0]).is_err(), "nothing is published");
        assert_eq!(files_in(&good.path("state")), 0, "nothing is written");

        let bad = agent("pollster = bad nagios /no/such/program", port);
        let (code, report, printed) = once(&bad, &[]);
        assert_eq!(code, Some(1), "{printed}");
        assert!(printed.contains("failed or timed out: bad"), "{printed}");
        let rounds = report["rounds"].as_array().unwrap();
        let failed = rounds
            .iter()
            .find(|round| round["pollster"] == "bad")
            .unwrap();
        assert_eq!(failed["outcome"], "failed");
        assert!(failed["readings"][0]["reason"].is_string(), "{failed}");
        let log = failed["log"][0].as_str().unwrap();
        assert!(
            log.contains("/no/such/program"),
            "the plug-in's error: {log}"
        );
    }

    #[test]
    fn once_publishes_on_request_unless_an_agent_is_running() {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let port = socket.local_addr().unwrap().port();
        let sandbox = agent("pollster = good nagios /bin/echo fine", port);
        let (code, report, printed) = once(&sandbox, &["--publish"]);
        assert_eq!(code, Some(0), "{printed}");
        assert_eq!(report["published"][0]["failed"], 0);
        let mut epochs = Vec::new();
        let verifier = Verifier::new(Secret::new(crate::ceilometer::secret().expose()));
        let mut take = |count: usize| {
            let mut taken = 0;
            let mut buffer = [0; 65_536];
            while taken < count {
                let length = socket.recv(&mut buffer).unwrap();
                let (received, refusals) =
                    ha_wire::receive(&buffer[..length], &verifier, Via::Anywhere);
                assert_eq!(refusals, []);
                taken += received.len();
                epochs.extend(received.into_iter().map(|one| one.identity.unwrap().epoch));
            }
        };
        let sent = |report: &Json| {
            usize::try_from(report["published"][0]["sent"].as_u64().unwrap()).unwrap()
        };
        take(sent(&report));
        let (_, report, _) = once(&sandbox, &["--publish"]);
        take(sent(&report));
        assert!(
            epochs.first() < epochs.last(),
            "each run has its own epoch: {epochs:?}"
        );

        let log = sandbox.path("agent.log");
        let _agent = Process::start(&mut sandbox.command("ceilometer-polling-ha", &[]), &log);
        socket.recv(&mut [0; 65_536]).unwrap();
        let (code, _, printed) = once(&sandbox, &["--publish"]);
        assert_eq!(code, Some(1), "{printed}");
        assert!(printed.contains("already running"), "{printed}");
        assert_eq!(
            once(&sandbox, &[]).0,
            Some(0),
            "--once works beside a running agent"
        );
    }

    #[test]
    fn a_simulated_fleet_without_faults_has_no_problems() {
        let site = Loopback::new();
        let _collector = site.collector();
        let mut command = Command::new(program("compute-ha"));
        command.args("simulate-fleet --hosts 3 --complete --for 60 --config-file".split(' '));
        let _fleet = Process::start(
            command.arg(site.path("collector.conf")),
            &site.path("fleet.log"),
        );
        wait_until("the MTU checks", || {
            let count =
                site.number("SELECT count(*) FROM ha_state WHERE meter = 'storage_gateway.mtu'");
            (count == 6).then_some(()).ok_or(count.to_string())
        });
        assert_eq!(site.fleet().unwrap()["problems"], Json::Array(Vec::new()));
    }

    #[test]
    fn simulate_fleet_verify_compares_the_database_with_the_manifest() {
        let site = Loopback::new();
        let config = site.collector_config("");
        let collector = site.collector();
        let (manifest, url) = (site.path("told.json"), site.url());
        let simulate = |arguments: &[&str]| {
            let mut command = Command::new(program("compute-ha"));
            let command = command.arg("simulate-fleet").args(arguments);
            run_unchecked(command.arg("--config-file").arg(&config))
        };
        let file = manifest.to_str().unwrap();
        let too_many = output_text(&simulate(&[
            "--hosts", "2", "--cut", "2", "--lossy", "1", "--for", "1",
        ]));
        assert!(too_many.contains("3 faults requested"), "{too_many}");
        let fleet = "--hosts 14 --for 8 --interval 0.5 --cut 3 --silent 2 --restart 2 --double 1 --lossy 2 --skewed 2";
        let mut arguments = vec!["--publisher", &url, "--manifest", file];
        arguments.extend(fleet.split(' '));
        let sent = simulate(&arguments);
        assert!(sent.status.success(), "{}", output_text(&sent));
        wait_until("all of it to be stored", || {
            let verified = simulate(&["--verify", file]);
            verified
                .status
                .success()
                .then_some(())
                .ok_or(output_text(&verified))
        });
        // The last unchanged readings may still wait for a heartbeat, and stopping stores them.
        assert!(collector.terminate().success());
        let lost =
            "SELECT count(*) FROM ha_present WHERE meter = 'storage_connectivity' AND value = 0";
        assert_eq!(site.number(lost), 3);
        let doubles = "SELECT count(*) FROM ha_observer WHERE rival_at IS NOT NULL";
        assert_eq!(site.number(doubles), 1);
        let skewed =
            "SELECT count(*) FROM ha_observer WHERE abs(observed_at - received_at) > 100e6";
        assert_eq!(site.number(skewed), 2);
        let beats = "SELECT count(*) FROM sample JOIN meter ON meter.id = meter_id \
                     JOIN resource ON internal_id = sample.resource_id \
                     WHERE name = 'compute.heartbeat' AND resource.resource_id = 'simulated-00009'";
        assert_eq!(site.number(beats), 13, "13 of 16 on a lossy host");

        let other = "UPDATE ha_state_stored SET volume = 1 WHERE observer = 'simulated-00002'";
        run(sqlite3(&site.database()).arg(other));
        let verified = simulate(&["--verify", file]);
        assert_eq!(verified.status.code(), Some(1));
        let printed = output_text(&verified);
        assert!(
            printed.contains("simulated-00002: storage_connectivity is 1, expected 0"),
            "{printed}"
        );
    }
}

mod slow {
    use super::*;

    #[test]
    fn listen_does_not_consume_the_collectors_queue() {
        // oslo.messaging can't log in with a password that has a `/`.
        let password = "simple";
        let server = Server::start_with(&[("default_pass", password)]);
        let url = format!(
            "rabbit://{USER}:{password}@127.0.0.1:{}/{VHOST}",
            server.port()
        );
        let sandbox = Sandbox::new(&format!("transport_url = {url}\n"));
        let (listener, local) = sandbox.listen(&["--topic", "t", "--count", "8"]);
        assert!(!local.contains(password), "{local}");
        let output = sandbox.send(&["--publisher", "notifier://?topic=t", "--count", "5"]);
        let printed = output_text(&output);
        assert!(
            output.status.success() && printed.contains("confirmed by the broker"),
            "{printed}"
        );

        // Also publish to the same queue with Ceilometer's own publisher.
        let sent = crate::ceilometer::run_script("broker.py", &["send", &url, "t"], "").unwrap();
        let (is_success, messages) = listener.end();
        assert!(is_success, "{messages:?}");
        let from_send_sample = messages
            .iter()
            .filter(|one| one["says"]["observer"] == "send-sample@node-1");
        assert_eq!(from_send_sample.count(), 5);
        let from_ceilometer: Vec<&Json> = messages
            .iter()
            .filter(|one| one["says"]["observer"].is_null())
            .collect();
        let ids: Vec<&Json> = from_ceilometer
            .iter()
            .map(|one| &one["says"]["message_id"])
            .collect();
        assert_eq!(ids, sent.as_array().unwrap().iter().collect::<Vec<_>>());
        let bodies = server.queue_length("t.sample").unwrap();
        assert!(
            (2..=6).contains(&bodies),
            "{bodies}: the collector's copies are still there"
        );

        // Ceilometer's own listener receives all messages, including those of `send-sample`.
        let consumed =
            crate::ceilometer::run_script("broker.py", &["receive", &url, "t", "8"], "").unwrap();
        let consumed = consumed.as_array().unwrap();
        assert_eq!(consumed.len(), 8);
        assert!(
            consumed.iter().all(|one| one["verifies"] == true),
            "{consumed:?}"
        );
        assert_eq!(server.queue_length("t.sample"), Some(0));
    }
}
