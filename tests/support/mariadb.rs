//! A private MariaDB or MySQL server that a test can stop, kill and restart.
//!
//! [`Server::start`] runs the system's MariaDB, or the MySQL installed under the prefix that
//! `CEILOMETER_HA_TEST_MYSQL` names. [`Server::start_mysql`] always runs MySQL.

use std::env;
use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::process::Process;
use super::{assert_servers_are_allowed, run, run_unchecked, wait_until, wait_within};

/// The name of the test database.
pub const DATABASE: &str = "ceilometer";
/// The database user. It is unprivileged, so it cannot write to a read-only server.
pub const USER: &str = "ceilometer";
/// The user's password, with characters that a URL must percent-encode.
pub const PASSWORD: &str = "p@ss:w/rd";
const PASSWORD_IN_URL: &str = "p%40ss%3Aw%2Frd";

/// How long a server may take to start, including crash recovery on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(120);

/// A server, running or stopped. Its processes and files are removed when the test ends.
pub struct Server {
    flavor: Flavor,
    directory: PathBuf,
    process: Option<Process>,
    options: Vec<String>,
    _own: Option<tempfile::TempDir>,
}

impl Server {
    /// Starts a server with an empty database.
    pub fn start() -> Self {
        Server::start_with(&[])
    }

    /// Like [`Server::start`], with extra `mariadbd` options. `TZ=` and `PATH=` options set the environment instead.
    pub fn start_with(options: &[&str]) -> Self {
        Server::start_temporary(Flavor::from_env(), options)
    }

    /// Starts a MySQL version, such as `8.4`, from `target/servers`. For `long` tests only.
    ///
    /// Like MariaDB, the server listens on TCP if `options` include `--port` (and `--bind-address`).
    pub fn start_mysql(version: &str, options: &[&str]) -> Self {
        let prefix = target_dir().join(format!("servers/mysql-{version}"));
        Server::start_temporary(Flavor::mysql(&prefix), options)
    }

    /// Like [`Server::start_with`], in a directory that outlives the server.
    pub fn start_in(directory: &Path, options: &[&str]) -> Self {
        Server::start_new(Flavor::from_env(), directory, options)
    }

    /// Whether the server is MySQL rather than MariaDB.
    pub fn is_mysql(&self) -> bool {
        matches!(self.flavor, Flavor::Mysql(_))
    }

    fn start_temporary(flavor: Flavor, options: &[&str]) -> Self {
        let own = tempfile::tempdir().expect("create a directory");
        let mut server = Server::start_new(flavor, own.path(), options);
        server._own = Some(own);
        server
    }

    fn start_new(flavor: Flavor, directory: &Path, options: &[&str]) -> Self {
        let mut server = Server::make(flavor, directory, options);
        server.start_again();
        server.make_database();
        server
    }

    /// Creates a server's data directory without starting it.
    fn make(flavor: Flavor, directory: &Path, options: &[&str]) -> Self {
        assert_servers_are_allowed();
        let data = directory.join("data");
        run(Command::new("cp")
            .args(["-r", "--sparse=always"])
            .arg(flavor.template())
            .arg(&data));
        Server {
            flavor,
            directory: directory.to_owned(),
            process: None,
            options: options.iter().map(|option| (*option).to_owned()).collect(),
            _own: None,
        }
    }

    fn make_database(&self) {
        let prepare = format!(
            "CREATE DATABASE {DATABASE} CHARACTER SET utf8; \
             CREATE USER {USER}@localhost IDENTIFIED BY '{PASSWORD}'; \
             CREATE USER {USER}@'127.0.0.1' IDENTIFIED BY '{PASSWORD}'; \
             GRANT ALL ON {DATABASE}.* TO {USER}@localhost; \
             GRANT ALL ON {DATABASE}.* TO {USER}@'127.0.0.1'"
        );
        run(self.client().args(["-e", &prepare]));
    }

    /// Starts the server on its existing data, and waits until it accepts queries.
    pub fn start_again(&mut self) {
        self.start_once_with(&[]);
    }

    /// Like [`Server::start_again`], with extra options for this run only.
    fn start_once_with(&mut self, once: &[&str]) {
        assert!(self.process.is_none(), "the server is already running");
        let mut command = self.command();
        command.args(once);
        self.process = Some(Process::start(&mut command, &self.directory.join("log")));
        wait_within(START_LIMIT, "the database server to answer", || {
            let answer = run_unchecked(self.client().args(["-e", "SELECT 1"]));
            if answer.status.success() {
                Ok(())
            } else {
                let process = self.process.as_mut().expect("the server was started");
                assert!(process.is_running(), "the server exited: {}", process.log());
                Err(String::from_utf8_lossy(&answer.stderr).into_owned())
            }
        });
    }

    fn command(&self) -> Command {
        let mut command = self.flavor.daemon();
        command
            // This option is ignored unless it comes first.
            .arg("--no-defaults")
            .arg(format!(
                "--datadir={}",
                self.directory.join("data").display()
            ))
            .arg(format!("--socket={}", self.socket().display()))
            .arg(format!(
                "--pid-file={}",
                self.directory.join("pid").display()
            ))
            .arg(format!("--tmpdir={}", self.directory.display()))
            .args(["--skip-name-resolve", "--skip-log-bin"])
            .args(["--performance-schema=off", "--key-buffer-size=1M"])
            .args(self.flavor.options());
        if !self.is_mysql() {
            command.arg("--innodb-temp-data-file-path=ibtmp1:4M:autoextend");
        }
        let has = |name: &str| self.options.iter().any(|option| option.starts_with(name));
        if !has("--port") {
            command.arg("--skip-networking");
        }
        if !has("--user") {
            command.arg("--user=root");
        }
        for option in &self.options {
            match option.split_once('=') {
                Some((name @ ("TZ" | "PATH"), value)) => command.env(name, value),
                _ => command.arg(option),
            };
        }
        command
    }

    /// Restarts the server if it has exited.
    pub fn start_if_it_ended(&mut self) {
        if !self
            .process
            .as_mut()
            .expect("the server was started")
            .is_running()
        {
            self.process = None;
            self.start_again();
        }
    }

    /// The server's socket file.
    pub fn socket(&self) -> PathBuf {
        self.directory.join("socket")
    }

    /// The server's process ID.
    pub fn pid(&self) -> u32 {
        self.running().pid()
    }

    /// The database URL for `[database] connection`.
    pub fn url(&self) -> String {
        let socket = self.socket();
        format!(
            "mysql+pymysql://{USER}:{PASSWORD_IN_URL}@localhost/{DATABASE}?charset=utf8&unix_socket={}",
            socket.display()
        )
    }

    /// Shuts the server down cleanly.
    pub fn stop(&mut self) -> ExitStatus {
        self.process
            .take()
            .expect("the server is running")
            .terminate()
    }

    /// Kills the server.
    pub fn kill(&mut self) {
        self.process.take().expect("the server is running").kill();
    }

    /// Sends the server a signal, such as SIGSTOP.
    pub fn signal(&self, signal: Signal) {
        self.running().signal(signal);
    }

    /// Runs statements as root, and returns each row as a line of tab-separated columns.
    #[track_caller]
    pub fn sql(&self, statements: &str) -> Vec<String> {
        let text = run(self.client().arg(DATABASE).args(["-e", statements]));
        text.lines().map(str::to_owned).collect()
    }

    /// Runs a query that yields a single number, and returns that number. Returns 0 for NULL.
    #[track_caller]
    pub fn number(&self, sql: &str) -> u64 {
        let lines = self.sql(&format!("SELECT coalesce(({sql}), 0)"));
        let line = lines
            .first()
            .unwrap_or_else(|| panic!("no answer to {sql}"));
        line.parse()
            .unwrap_or_else(|_| panic!("{sql} is {line}, no whole number"))
    }

    /// A command that runs the command line client as root.
    pub fn client(&self) -> Command {
        let mut client = Command::new("mariadb");
        client
            .args(["--no-defaults", "--user=root", "--batch"])
            .args(["--skip-column-names", "--default-character-set=utf8mb4"])
            .arg(format!("--socket={}", self.socket().display()));
        client
    }

    fn running(&self) -> &Process {
        self.process.as_ref().expect("the server is running")
    }
}

/// A three-node Galera cluster, which is removed when the test ends.
pub struct Cluster {
    pub nodes: Vec<Server>,
    addresses: Vec<String>,
    _own: tempfile::TempDir,
}

/// The port for Galera's group communication.
const GROUP_PORT: u16 = 4567;
/// Galera options that mark a node as suspect after four seconds without a message from it. With shorter timeouts, the
/// whole cluster fails on a busy machine.
const GALERA_OPTIONS: &str = "evs.suspect_timeout=PT4S;evs.inactive_timeout=PT8S;evs.install_timeout=PT4S;pc.recovery=false;\
     gcache.size=16M";

impl Cluster {
    /// Starts a cluster with an empty database.
    pub fn start() -> Self {
        Cluster::start_with(&[])
    }

    /// Like [`Cluster::start`], with extra `mariadbd` options.
    pub fn start_with(extra: &[&str]) -> Self {
        let own = tempfile::tempdir().expect("create a directory");
        // The loopback network has sixteen million addresses, so each cluster can use addresses of its own.
        static CLUSTERS: AtomicU8 = AtomicU8::new(0);
        let first = CLUSTERS.fetch_add(4, Ordering::Relaxed);
        let [.., high, low] = std::process::id().to_be_bytes();
        let addresses = (1..=3).map(|node| format!("127.{}.{low}.{}", high | 0x80, first + node));
        let addresses: Vec<String> = addresses.collect();
        let group: Vec<String> = addresses
            .iter()
            .map(|address| format!("{address}:{GROUP_PORT}"))
            .collect();
        let programs = install_helpers(own.path());
        let make = |address: &String| {
            let directory = own.path().join(address);
            fs::create_dir(&directory).expect("create a directory");
            let options = [
                &format!("PATH={programs}"),
                "--user=nobody",
                "--port=3306",
                &format!("--bind-address={address}"),
                "--innodb-flush-log-at-trx-commit=0",
                "--binlog-format=ROW",
                "--innodb-autoinc-lock-mode=2",
                "--wsrep-on=ON",
                // MariaDB 11 would refuse changes of wsrep_provider_options.
                "--loose-plugin-wsrep-provider=OFF",
                "--wsrep-provider=/usr/lib/galera/libgalera_smm.so",
                &format!("--wsrep-cluster-address=gcomm://{}", group.join(",")),
                &format!("--wsrep-node-address={address}"),
                &format!("--wsrep-node-name={address}"),
                &format!(
                    "--wsrep-provider-options=gmcast.listen_addr=tcp://{address}:{GROUP_PORT};{GALERA_OPTIONS}"
                ),
                "--wsrep-sst-method=rsync",
            ];
            let node = Server::make(Flavor::Mariadb, &directory, &[&options, extra].concat());
            run(Command::new("chown").args(["-R", "nobody"]).arg(&directory));
            node
        };
        let mut nodes: Vec<Server> = addresses.iter().map(make).collect();
        let mut once = ["--wsrep-new-cluster"].as_slice();
        for node in &mut nodes {
            node.start_once_with(once);
            node.wait_until_ready(true);
            once = &[];
        }
        nodes.first().expect("three").make_database();
        Cluster {
            nodes,
            addresses,
            _own: own,
        }
    }

    /// Starts a killed node with the state of `donor`. MariaDB 11 gives up the transfer if a client of the donor keeps it
    /// from locking its tables at once.
    pub fn rejoin(&mut self, node: usize, donor: usize) {
        let donor = format!("--wsrep-sst-donor={}", self.addresses[donor]);
        self.nodes[node].start_once_with(&[&donor]);
    }

    /// The database URL for `[database] connection`, listing these nodes in order.
    pub fn url(&self, nodes: &[usize]) -> String {
        let hosts: Vec<&str> = nodes
            .iter()
            .map(|node| self.addresses[*node].as_str())
            .collect();
        url_at(&hosts.join(","))
    }
}

/// The database URL for `[database] connection`, with these hosts.
pub fn url_at(hosts: &str) -> String {
    format!("mysql+pymysql://{USER}:{PASSWORD_IN_URL}@{hosts}/{DATABASE}?charset=utf8")
}

impl Server {
    /// Waits until a cluster node's `wsrep_ready` matches `is_ready`.
    pub fn wait_until_ready(&self, is_ready: bool) {
        let wanted = format!("wsrep_ready\t{}", if is_ready { "ON" } else { "OFF" });
        wait_until(&wanted, || {
            let status = run(self.client().args(["-e", "SHOW STATUS LIKE 'wsrep_ready'"]));
            (status.trim() == wanted).then_some(()).ok_or(status)
        });
    }

    /// Isolates a node from its cluster, or reconnects it.
    pub fn isolate(&self, is_isolated: bool) {
        let isolate = u8::from(is_isolated);
        let text = format!("SET GLOBAL wsrep_provider_options = 'gmcast.isolate={isolate}'");
        run(self.client().args(["-e", &text]));
        self.wait_until_ready(!is_isolated);
    }
}

/// Copies Galera's helper programs, including the state transfer scripts, and returns the `PATH` for a node. The copies
/// must be world-readable, because the nodes run as `nobody`. They run as that user because an rsync that root starts
/// would write files as `nobody`.
fn install_helpers(directory: &Path) -> String {
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755))
        .expect("make a directory accessible");
    let programs = directory.join("programs");
    let taken = target_dir().join("galera");
    run(Command::new("cp").arg("-r").arg(taken).arg(&programs));
    format!(
        "{}:{}",
        programs.display(),
        env::var("PATH").expect("a PATH")
    )
}

/// Which server software to run.
enum Flavor {
    Mariadb,
    /// MySQL, installed under this prefix.
    Mysql(PathBuf),
}

impl Flavor {
    fn from_env() -> Self {
        let prefix = env::var_os("CEILOMETER_HA_TEST_MYSQL").filter(|prefix| !prefix.is_empty());
        prefix.map_or(Flavor::Mariadb, |prefix| Flavor::mysql(Path::new(&prefix)))
    }

    fn mysql(prefix: &Path) -> Self {
        assert!(
            prefix.join("bin/mysqld").exists(),
            "MySQL is not installed in {}; `make test-long` installs it",
            prefix.display()
        );
        Flavor::Mysql(prefix.canonicalize().expect("resolve the prefix"))
    }

    fn daemon(&self) -> Command {
        match self {
            Flavor::Mariadb => Command::new("mariadbd"),
            Flavor::Mysql(prefix) => Command::new(prefix.join("bin/mysqld")),
        }
    }

    /// Options that keep the server small, for both creating and using a data directory.
    fn options(&self) -> &'static [&'static str] {
        match self {
            Flavor::Mariadb => &[
                "--innodb-log-file-size=8M",
                "--innodb-buffer-pool-size=32M",
                "--aria-log-file-size=8M",
            ],
            Flavor::Mysql(_) => &[
                "--innodb-redo-log-capacity=32M",
                "--innodb-buffer-pool-size=32M",
                "--innodb-log-buffer-size=4M",
                "--innodb-log-writer-threads=OFF",
                "--innodb-doublewrite=OFF",
                "--innodb-flush-method=nosync",
                "--skip-log-bin",
                "--loose-mysqlx=OFF",
            ],
        }
    }

    /// Returns a data directory that each server copies. It is created only once for all tests, because creating it
    /// takes seconds.
    fn template(&self) -> PathBuf {
        let (name, mut install, options) = match self {
            Flavor::Mariadb => (
                "mariadb",
                Command::new("mariadb-install-db"),
                &["--skip-test-db", "--auth-root-authentication-method=normal"][..],
            ),
            Flavor::Mysql(_) => ("mysql", self.daemon(), &["--initialize-insecure"][..]),
        };
        let target = target_dir();
        let version = run(self.daemon().arg("--version"));
        let version = version.split_whitespace().nth(2).expect("a version");
        let made = target.join(format!("{name}-{version}"));
        // One test creates the template while the others wait.
        let lock = File::create(target.join(format!("{name}.lock"))).expect("make a file");
        lock.lock().expect("lock it");
        if made.exists() {
            return made;
        }
        let making = target.join(format!("{name}-making"));
        let _ = fs::remove_dir_all(&making);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&making)
            .expect("create a directory");
        let temporary = tempfile::tempdir().expect("create a directory");
        run(install
            .args(["--no-defaults", "--user=root"])
            .args(options)
            .args(self.options())
            // A server that starts deletes all temporary tables in its `tmpdir`, even those of another server.
            .arg(format!("--tmpdir={}", temporary.path().display()))
            .arg(format!("--datadir={}", making.display())));
        fs::rename(&making, &made).expect("rename a directory");
        made
    }
}

fn target_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("..")
}

/// Returns SQL for a derived table whose column `seq` counts from 0 to `count - 1`. The SQL works on both MariaDB and
/// MySQL.
pub fn sequence(count: usize) -> String {
    format!(
        "(SELECT CAST(n AS SIGNED) - 1 AS seq FROM JSON_TABLE(concat('[0', repeat(',0', {count} - 1), ']'), \
         '$[*]' COLUMNS (n FOR ORDINALITY)) AS items) AS numbers"
    )
}
