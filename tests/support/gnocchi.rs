//! Private Gnocchi and Keystone servers from `target/test-venv`. Gnocchi's index is in MariaDB, because Gnocchi does
//! not support SQLite.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::thread;

use serde_json::Value as Json;
use tempfile::TempDir;

use super::mariadb::Server;
use super::process::Process;
use super::{run, run_unchecked, wait_until};

/// A script that serves a WSGI application: `MODULE ADDRESS:PORT`. The application reads its configuration from
/// `$HOME`.
const SERVE: &str = "import importlib, sys, waitress; module, address = sys.argv[1:]; sys.argv = ['test']; \
     waitress.serve(importlib.import_module(module).application, listen=address)";

/// A script that registers Gnocchi's endpoints: `KEYSTONE USER PASSWORD GNOCCHI`.
const REGISTER: &str = "
import sys
from keystoneauth1 import identity, session
keystone, user, password, url = sys.argv[1:]
client = session.Session(identity.V3Password(keystone, password, username=user, project_name='service',
                                             user_domain_id='default', project_domain_id='default'))
create = lambda kind, **body: client.post(f'{keystone}/{kind}s', json={kind: body}).json()[kind]['id']
service = create('service', type='metric')
create('region', id='there')
for interface, region, path in ('internal', 'there', '/x'), ('public', 'here', '/x'), ('internal', 'here', '/'):
    create('endpoint', service_id=service, interface=interface, region_id=region, url=url + path)
";

/// Token lifetime in seconds. It is shorter than the collector's retry delay, so tokens expire between attempts.
const TOKEN_SECONDS: u32 = 8;

/// The name and password of the admin user.
pub const USER: [&str; 2] = ["ceilometer", "a secret of Keystone's"];

/// Running Gnocchi and Keystone servers, which are stopped on drop.
pub struct Gnocchi {
    folder: TempDir,
    index: Server,
    ip: Ipv4Addr,
    keystone: Process,
    /// The Gnocchi process, or `None` while it is stopped.
    process: Option<Process>,
}

impl Gnocchi {
    /// Starts Gnocchi and Keystone on this address.
    pub fn start(ip: Ipv4Addr) -> Self {
        Gnocchi::start_with_token_lifetime(ip, TOKEN_SECONDS)
    }

    /// Starts Gnocchi and Keystone, with tokens that expire after `seconds`.
    pub fn start_with_token_lifetime(ip: Ipv4Addr, seconds: u32) -> Self {
        let folder = tempfile::tempdir().expect("create a directory");
        let home = folder.path();
        let (index, keystone) = thread::scope(|scope| {
            let keystone = scope.spawn(|| start_keystone(home, ip, seconds));
            let index = prepare_gnocchi(home, ip);
            (index, keystone.join().expect("Keystone"))
        });
        let mut gnocchi = Gnocchi {
            folder,
            index,
            ip,
            keystone,
            process: None,
        };
        gnocchi.start_again();
        gnocchi
    }

    /// Returns Gnocchi's URL.
    pub fn url(&self) -> String {
        format!("http://{}:8041", self.ip)
    }

    /// Returns Keystone's URL.
    pub fn keystone_url(&self) -> String {
        keystone_url(self.ip)
    }

    /// Adds Gnocchi to Keystone's catalog. Only the internal endpoint in the region `here` works.
    pub fn register(&self) {
        let [user, password] = USER;
        run(python("python", self.folder.path()).args([
            "-c",
            REGISTER,
            &self.keystone_url(),
            user,
            password,
            &self.url(),
        ]));
    }

    /// Kills Gnocchi.
    pub fn kill(&mut self) {
        self.process.take().expect("Gnocchi is running").kill();
    }

    /// Starts Gnocchi and waits until it answers.
    pub fn start_again(&mut self) {
        let address = format!("{}:8041", self.ip);
        let process = serve(self.folder.path(), "gnocchi", &address);
        self.process = Some(process);
    }

    /// Runs the `gnocchi` command-line client and returns its JSON output.
    pub fn run_client(&self, words: &[&str]) -> Json {
        let [user, password] = USER;
        let text = run(python("gnocchi", self.folder.path())
            .env("OS_AUTH_TYPE", "password")
            .env("OS_AUTH_URL", self.keystone_url())
            .env("OS_ENDPOINT_OVERRIDE", self.url())
            .env("OS_USERNAME", user)
            .env("OS_PASSWORD", password)
            .env("OS_PROJECT_NAME", "service")
            .env("OS_USER_DOMAIN_ID", "default")
            .env("OS_PROJECT_DOMAIN_ID", "default")
            .args(words)
            .args(["-f", "json"]));
        serde_json::from_str(&text).expect("JSON")
    }
}

fn keystone_url(ip: Ipv4Addr) -> String {
    format!("http://{ip}:5000/v3")
}

/// Returns a command for a program in the test virtual environment.
fn python(program: &str, home: &Path) -> Command {
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/test-venv/bin");
    let mut command = Command::new(programs.join(program));
    command.env("HOME", home);
    command
}

fn serve(home: &Path, name: &str, address: &str) -> Process {
    let log = home.join(format!("{name}.log"));
    let module = format!("{name}.wsgi.api");
    let mut process = Process::start(
        python("python", home).args(["-c", SERVE, &module, address]),
        &log,
    );
    wait_until(&format!("{name} to answer"), || {
        assert!(process.is_running(), "{name} exited: {}", process.log());
        let url = format!("http://{address}/");
        let answer =
            run_unchecked(Command::new("curl").args(["--silent", "--max-time", "5", &url]));
        answer.status.success().then_some(()).ok_or(process.log())
    });
    process
}

fn start_keystone(home: &Path, ip: Ipv4Addr, token_seconds: u32) -> Process {
    let keys = home.join("keys");
    fs::create_dir(&keys).expect("create a directory");
    for (number, key) in ["0", "1"].into_iter().zip(["A", "B"]) {
        fs::write(keys.join(number), format!("{}=", key.repeat(43))).expect("write a key");
    }
    let text = format!(
        "[database]\nconnection = sqlite:///{home}/keystone.sqlite\n[token]\nexpiration = {token_seconds}\n\
         [fernet_tokens]\nkey_repository = {keys}\n[fernet_receipts]\nkey_repository = {keys}\n\
         [credential]\nkey_repository = {keys}\n[identity]\npassword_hash_rounds = 4\n",
        home = home.display(),
        keys = keys.display(),
    );
    fs::write(home.join("keystone.conf"), text).expect("write a file");
    run(python("keystone-manage", home).arg("db_sync"));
    let [user, password] = USER;
    run(python("keystone-manage", home)
        .args(["bootstrap", "--bootstrap-username", user])
        .args(["--bootstrap-password", password])
        .args(["--bootstrap-project-name", "service"])
        .args(["--bootstrap-region-id", "here"])
        .args(["--bootstrap-internal-url", &keystone_url(ip)]));
    serve(home, "keystone", &format!("{ip}:5000"))
}

fn prepare_gnocchi(home: &Path, ip: Ipv4Addr) -> Server {
    let index = Server::start_with(&["--innodb-flush-log-at-trx-commit=0"]);
    let [user, password] = USER;
    let text = format!(
        "[DEFAULT]\ncoordination_url = file://{home}/locks\n[indexer]\nurl = {index}\n\
         [incoming]\ndriver = file\nfile_basepath = {home}/samples\n\
         [storage]\ndriver = file\nfile_basepath = {home}/samples\n[api]\nauth_mode = keystone\n\
         [keystone_authtoken]\nauth_type = password\nauth_url = {keystone}\nusername = {user}\npassword = {password}\n\
         project_name = service\nuser_domain_id = default\nproject_domain_id = default\ntoken_cache_time = -1\n",
        home = home.display(),
        index = index.url(),
        keystone = keystone_url(ip),
    );
    fs::write(home.join("gnocchi.conf"), text).expect("write a file");
    run(&mut python("gnocchi-upgrade", home));
    index
}
