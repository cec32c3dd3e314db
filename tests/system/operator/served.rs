//! Runs a dashboard on a given database, for the tests of the decider's pages and routes.

use std::path::Path;
use std::process::Command;

use ha_model::Secret;
use serde_json::Value as Json;

use super::dashboard::{PORT, get, serve};
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::{program, run, wait_until};

pub(super) struct Served {
    pub(super) url: String,
    _process: Process,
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
            _process: serve(command, &config, &ip, &site.path("serve.log")),
            _site: site,
        }
    }

    #[track_caller]
    pub(super) fn json(&self, path: &str) -> Json {
        let (status, body) = get(&format!("{}{path}", self.url), &[]);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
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
            chinese.0 == status && chinese.1.contains("故障事件"),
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

/// Returns a command that runs a script in `tests/browser`.
pub(super) fn script(name: &str) -> Command {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut python = Command::new(root.join("target/test-venv/bin/python"));
    python.arg(root.join("tests/browser").join(name));
    python
}
