//! Runs `servers.py` at a site's address.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::{run, wait_until};

pub(super) const SMTP_PORT: u16 = 12525;
pub(super) const HTTP_PORT: u16 = 18080;

pub(super) struct Server {
    process: Process,
    reply: PathBuf,
}

impl Server {
    pub(super) fn smtp(site: &Loopback, security: &str) -> Self {
        Server::start(site, "smtp", security, SMTP_PORT)
    }

    pub(super) fn http(site: &Loopback, security: &str) -> Self {
        Server::start(site, "http", security, HTTP_PORT)
    }

    fn start(site: &Loopback, protocol: &str, security: &str, port: u16) -> Self {
        // Use Debian's Python interpreter, because aiosmtpd is installed from Debian's package.
        let mut command = Command::new("/usr/bin/python3");
        command.args(["-c", include_str!("servers.py"), protocol, security]);
        command.args([site.ip.to_string(), port.to_string()]);
        let log = site.path(&format!("{protocol}-{security}.log"));
        // Truncate the log that an earlier server may have left.
        fs::write(&log, "").unwrap();
        let process = Process::start(command.current_dir(site.folder.path()), &log);
        process.wait_for_log("listening");
        let reply = site.path(&format!("{protocol}.reply"));
        Server { process, reply }
    }

    /// Sets the server's reply to all subsequent messages.
    pub(super) fn reply(&self, reply: &str) {
        let draft = self.reply.with_extension("new");
        fs::write(&draft, reply).unwrap();
        fs::rename(draft, &self.reply).unwrap();
    }

    /// Returns every message received so far, regardless of the reply.
    pub(super) fn received(&self) -> Vec<Value> {
        let log = self.process.log();
        let lines = log.lines().map(serde_json::from_str::<Value>);
        lines.flatten().filter(Value::is_object).collect()
    }

    /// Waits until at least `count` messages have been answered with a reply that begins with `reply`. Returns those
    /// messages.
    #[track_caller]
    pub(super) fn wait_for(&self, count: usize, reply: &str) -> Vec<Value> {
        wait_until(&format!("{count} messages with reply {reply}"), || {
            let mut messages = self.received();
            messages.retain(|it| it["reply"].as_str().unwrap().starts_with(reply));
            if messages.len() >= count {
                Ok(messages)
            } else {
                Err(format!("{messages:?}"))
            }
        })
    }

    #[track_caller]
    pub(super) fn accepted(&self, count: usize) -> Vec<Value> {
        self.wait_for(count, "2")
    }
}

/// Writes a self-signed `server.pem` with the CA flag, which `openssl req -x509` sets by default. Also copies it to
/// `ca.pem`.
pub(super) fn make_self_signed(site: &Loopback, launcher: &str, names: &str) {
    let line = format!(
        "{launcher} openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 \
         -keyout server.key -out server.pem {names} && cp server.pem ca.pem"
    );
    run(Command::new("sh")
        .args(["-c", &line])
        .current_dir(site.folder.path()));
}

/// Writes the servers' certificate and two CA certificates. `ca.pem` has signed the servers' certificate, and
/// `other.pem` is unrelated.
pub(super) fn make_certificates(site: &Loopback) {
    let server = format!(
        "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{} -addext basicConstraints=CA:FALSE",
        site.ip
    );
    for (name, more) in [("ca", ""), ("other", ""), ("server", &server)] {
        let arguments = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 \
             -keyout {name}.key -out {name}.pem -subj /CN={name} {more}"
        );
        let mut openssl = Command::new("openssl");
        openssl.current_dir(site.folder.path());
        run(openssl.args(arguments.split_whitespace()));
    }
}
