//! Runs a dashboard on a given database, for the tests of the decider's pages and routes.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use ha_model::Secret;
use serde_json::Value as Json;

use super::dashboard::{PORT, get, serve};
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::store::Scratch;
use crate::support::{program, run, run_unchecked, wait_until};

pub(super) struct Served {
    pub(super) url: String,
    pub(super) process: Process,
    _site: Loopback,
}

impl Served {
    pub(super) fn start(connection: &Secret) -> Served {
        let site = Loopback::new();
        let (config, ip) = (site.path("ha.conf"), site.ip.to_string());
        let text = format!("[database]\nconnection = {}\n", connection.expose());
        std::fs::write(&config, text).unwrap();
        let command = Command::new(program("compute-ha"));
        Served {
            url: format!("http://{ip}:{PORT}"),
            process: serve(command, &config, &ip, &site.path("serve.log")),
            _site: site,
        }
    }

    /// Requests a path twice, because a database can fail to execute a prepared statement again.
    #[track_caller]
    pub(super) fn text(&self, path: &str) -> String {
        let [_, body] = [1, 2].map(|number| {
            let (status, body) = get(&format!("{}{path}", self.url), &[]);
            assert_eq!(status, 200, "request {number} of {path}: {body}");
            body
        });
        body
    }

    #[track_caller]
    pub(super) fn json(&self, path: &str) -> Json {
        serde_json::from_str(&self.text(path)).unwrap()
    }

    /// Waits until a response has this value, and returns the response.
    #[track_caller]
    pub(super) fn wait_for(&self, path: &str, pointer: &str, expected: impl Into<Json>) -> Json {
        let expected = expected.into();
        wait_until(&format!("{pointer} of {path} to be {expected}"), || {
            let body = get(&format!("{}{path}", self.url), &[]).1;
            let json: Json = serde_json::from_str(&body).unwrap_or_default();
            (json.pointer(pointer) == Some(&expected))
                .then_some(json)
                .ok_or(body)
        })
    }

    /// Waits until a page contains all these texts, and returns it. Also asserts that its links are relative and that
    /// it has a Chinese version.
    #[track_caller]
    pub(super) fn shows(&self, path: &str, texts: &[&str]) -> String {
        let url = format!("{}{path}", self.url);
        let (status, page) = wait_until(&format!("{texts:?} on {path}"), || {
            let (status, page) = get(&url, &[]);
            match texts.iter().find(|text| !page.contains(**text)) {
                Some(text) => Err(format!("no {text} in {page}")),
                None => Ok((status, page)),
            }
        });
        assert!(!page.contains("=\"/"), "absolute link in {page}");
        let chinese = get(&url, &["-H", "Accept-Language: zh"]);
        assert!(
            chinese.0 == status && chinese.1.contains("处置事件"),
            "{chinese:?}"
        );
        page
    }

    /// Sends the requests, each given as `EXPECTED_STATUS:PATH`, and validates the responses against the OpenAPI
    /// document.
    #[track_caller]
    pub(super) fn validate(&self, requests: &[&str]) {
        run(script("openapi.py").arg(&self.url).args(requests));
    }
}

/// Creates the schema, and starts the site's collector on that database with `lines` appended to `[collector]`.
pub(super) async fn collector_on(site: &Loopback, scratch: &Scratch, lines: &str) -> Process {
    scratch.open().await.close().await;
    let connection = scratch.url.expose();
    site.collector_with(&format!("{lines}\n[database]\nconnection = {connection}"))
}

/// Starts a decider in `observe` mode, and waits until it leads. Its files are in `directory`.
pub(super) fn decider_on(scratch: &Scratch, directory: &Path) -> Process {
    let config = directory.join("decider.conf");
    let url = scratch.url.expose();
    std::fs::write(
        &config,
        format!("[database]\nconnection = {url}\n[decider]\nhttp_listen =\n"),
    )
    .unwrap();
    let mut command = Command::new(program("compute-ha"));
    command.arg("decide").arg("--config-file").arg(config);
    let decider = Process::start(&mut command, &directory.join("decider.log"));
    decider.wait_for_log("now the leader");
    wait_until("the decider to announce itself", || {
        let text = printed(scratch, &["incidents"]);
        text.contains("mode observe").then_some(()).ok_or(text)
    });
    decider
}

/// Runs one of the programs on a database, in a terminal of 80 columns.
pub(super) fn run_on(scratch: &Scratch, name: &str, arguments: &[&str]) -> Output {
    let config = tempfile::NamedTempFile::new().unwrap();
    let text = format!("[database]\nconnection = {}\n", scratch.url.expose());
    std::fs::write(&config, text).unwrap();
    let mut command = Command::new(program(name));
    command
        .env("COLUMNS", "80")
        .args(arguments)
        .arg("--config-file");
    run_unchecked(command.arg(config.path()))
}

/// Returns the output of a `compute-ha` command, which must succeed.
#[track_caller]
pub(super) fn printed(scratch: &Scratch, arguments: &[&str]) -> String {
    let output = run_on(scratch, "compute-ha", arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a check of a script in `tests/browser`, and carries out each step that it asks for.
pub(super) async fn browse(
    file: &str,
    url: &str,
    check: &str,
    mut carry_out: impl AsyncFnMut(&str),
) {
    let mut command = script(file);
    let command = command.args([url, check]);
    let mut browser = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut answers = browser.stdin.take().unwrap();
    for step in BufReader::new(browser.stdout.take().unwrap()).lines() {
        carry_out(&step.unwrap()).await;
        writeln!(answers, "done").unwrap();
    }
    assert!(browser.wait().unwrap().success());
}

/// Returns a command that runs a script in `tests/browser`.
pub(super) fn script(name: &str) -> Command {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = Command::new(root.join("target/test-venv/bin/python"));
    python.arg(root.join("tests/browser").join(name));
    python
}
