//! Runs a private RabbitMQ for one test: temporary data, loopback ports and its own epmd.
//!
//! The default is Debian's RabbitMQ. Set `CEILOMETER_HA_TEST_RABBITMQ` to a conda prefix, such as
//! `target/servers/rabbitmq-4`, to run every test against that installation instead.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::process::Process;
use super::{assert_servers_are_allowed, run, wait_until, wait_within};

/// The virtual host that the tests use.
pub const VHOST: &str = "ha";
/// The user that the tests log in as.
pub const USER: &str = "ceilometer";
/// The user's password, with characters that must be escaped in a URL.
pub const PASSWORD: &str = "p@ss:w/rd";
const PASSWORD_IN_URL: &str = "p%40ss%3Aw%2Frd";

/// Options for `start_tls_with` that require a client certificate signed by the test CA.
pub const REQUIRE_CLIENT_CERTIFICATE: [(&str, &str); 2] = [
    ("ssl_options.verify", "verify_peer"),
    ("ssl_options.fail_if_no_peer_cert", "true"),
];

/// Erlang flags that replace those of the start script. They disable busy waiting, because a spinning thread yields its
/// time slice to every other runnable process. The script's default flags would also pin the scheduler to one core and
/// allocate tables for a million processes.
const ERLANG: &str = "+S 1:1 +SDcpu 1:1 +SDio 2 +sbwt none +sbwtdcpu none +sbwtdio none \
                      -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}";
/// The default memory limit above which the server blocks publishers.
const MEMORY: &str = "\"1GB\"";
/// The protocol header that an AMQP 0-9-1 client sends first.
const PROTOCOL_HEADER: &[u8] = b"AMQP\x00\x00\x09\x01";
/// Timeout for one readiness probe of a server.
const PROBE_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for starting a server. A start needs about four seconds of CPU time, and the machine may be busy.
pub const START_LIMIT: Duration = Duration::from_secs(100);

/// A RabbitMQ server, running or stopped. Dropping it ends its processes and deletes its files.
// The field order matters: the server is dropped before epmd, and the files last.
pub struct Server {
    server: Option<Process>,
    installation: Installation,
    name: String,
    _epmd: Arc<Process>,
    ports: Ports,
    tls: Option<Tls>,
    dir: PathBuf,
    _temp_dir: tempfile::TempDir,
}

/// An installed RabbitMQ and the Erlang that runs it.
struct Installation {
    /// Contains `sbin` and `plugins`.
    home: PathBuf,
    /// Contains `erl`, `erl_call` and `epmd`.
    erlang: PathBuf,
}

impl Installation {
    /// Returns the installation under the conda prefix in `CEILOMETER_HA_TEST_RABBITMQ`, or Debian's package if that
    /// variable is unset.
    fn selected() -> Self {
        if let Some(prefix) = std::env::var_os("CEILOMETER_HA_TEST_RABBITMQ") {
            return Installation::conda(Path::new(&prefix));
        }
        let script = fs::canonicalize("/usr/lib/rabbitmq/bin/rabbitmq-server")
            .expect("RabbitMQ is not installed: run `make test-system`");
        Installation {
            home: script.ancestors().nth(2).expect("a parent").to_owned(),
            erlang: "/usr/bin".into(),
        }
    }

    /// Returns the installation under a conda prefix. The prefix is absolute or relative to the project's root.
    fn conda(prefix: &Path) -> Self {
        let prefix = Path::new(env!("CARGO_MANIFEST_DIR")).join(prefix);
        let home = prefix.join("lib/rabbitmq");
        assert!(
            home.is_dir(),
            "no RabbitMQ in {}: `make test-long` installs it",
            prefix.display()
        );
        Installation {
            home,
            erlang: prefix.join("lib/erlang/bin"),
        }
    }

    /// Copies the installation without the optional plug-ins, to speed up the start. The start script adds every
    /// plug-in to the code path, and Erlang searches that path for every module that it loads.
    fn copy_core(&self, to: &Path) {
        fs::create_dir_all(to.join("plugins")).expect("create a directory");
        // Copy the scripts instead of linking them, because they resolve symbolic links to find the installation
        // directory.
        run(Command::new("cp")
            .arg("-rL")
            .arg(self.home.join("sbin"))
            .arg(to));
        symlink(self.home.join("escript"), to.join("escript")).expect("create a link");
        for entry in fs::read_dir(self.home.join("plugins")).expect("list the plug-ins") {
            let entry = entry.expect("list the plug-ins");
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with("rabbitmq_") || name.starts_with("rabbitmq_prelaunch") {
                symlink(entry.path(), to.join("plugins").join(name)).expect("create a link");
            }
        }
    }
}

/// The ports that a server and its epmd listen on.
#[derive(Clone, Copy)]
struct Ports {
    amqp: u16,
    tls: u16,
    erlang: u16,
    epmd: u16,
}

/// A server's TLS port, and the certificate files for its clients.
#[derive(Clone)]
pub struct Tls {
    pub port: u16,
    /// The CA that signed both the client and the server certificate. The server certificate is valid for `localhost`
    /// and 127.0.0.1.
    pub ca: PathBuf,
    pub client_certificate: PathBuf,
    pub client_key: PathBuf,
    /// An unrelated CA. The next two fields are a client certificate signed by this CA, and its key.
    pub other_ca: PathBuf,
    pub other_certificate: PathBuf,
    pub other_key: PathBuf,
}

impl Server {
    /// Starts a server with an empty virtual host.
    pub fn start() -> Self {
        Server::start_with(&[])
    }

    /// Like [`Self::start`], with extra lines of rabbitmq.conf that override the defaults.
    pub fn start_with(options: &[(&str, &str)]) -> Self {
        Server::start_as(options, false)
    }

    /// Like [`Self::start`], with TLS on a second port. Client certificates are optional.
    pub fn start_tls() -> Self {
        Server::start_tls_with(&[])
    }

    /// Like [`Self::start_tls`], with extra lines of rabbitmq.conf, such as [`REQUIRE_CLIENT_CERTIFICATE`].
    pub fn start_tls_with(options: &[(&str, &str)]) -> Self {
        Server::start_as(options, true)
    }

    /// Starts RabbitMQ 4 with extra lines of rabbitmq.conf. Only for `long` tests.
    pub fn start_version_4(options: &[(&str, &str)]) -> Self {
        let installation = Installation::conda(Path::new("target/servers/rabbitmq-4"));
        Server::start_member(installation, NODE, None, options, false)
    }

    /// Starts a cluster of three nodes.
    pub fn start_cluster() -> Vec<Self> {
        let mut epmd = None;
        let start = |member| {
            // RabbitMQ 4 ignores a peer list that doesn't include the node itself.
            let (first, own) = (
                format!("{NODE}1@localhost"),
                format!("{NODE}{member}@localhost"),
            );
            let mut peers = vec![("cluster_formation.classic_config.nodes.1", first.as_str())];
            if own != first {
                peers.push(("cluster_formation.classic_config.nodes.2", own.as_str()));
            }
            let name = format!("{NODE}{member}");
            let server =
                Server::start_member(Installation::selected(), &name, epmd.clone(), &peers, false);
            epmd = Some((Arc::clone(&server._epmd), server.ports.epmd));
            server
        };
        (1..=3).map(start).collect()
    }

    fn start_as(options: &[(&str, &str)], has_tls: bool) -> Self {
        Server::start_member(Installation::selected(), NODE, None, options, has_tls)
    }

    /// Starts a node. If `epmd` is given, the node shares that epmd with other nodes, so that it can join their
    /// cluster. Otherwise it starts its own epmd.
    fn start_member(
        installation: Installation,
        name: &str,
        epmd: Option<(Arc<Process>, u16)>,
        options: &[(&str, &str)],
        has_tls: bool,
    ) -> Self {
        assert_servers_are_allowed();
        let own = tempfile::tempdir().expect("create a directory");
        let dir = own.path().to_owned();
        let mut ports = free_ports();
        let epmd = match epmd {
            Some((epmd, port)) => {
                ports.epmd = port;
                epmd
            }
            None => Arc::new(start_epmd(&installation, &dir, ports.epmd)),
        };
        let tls = has_tls.then(|| make_certificates(&dir, ports.tls));
        write_files(&dir, ports, tls.as_ref(), options);
        installation.copy_core(&dir.join("home"));
        let mut server = Server {
            server: None,
            installation,
            name: format!("{name}@localhost"),
            _epmd: epmd,
            ports,
            tls,
            dir,
            _temp_dir: own,
        };
        server.start_again();
        server
    }

    /// Starts the server on its existing data, and waits until it accepts connections.
    pub fn start_again(&mut self) {
        assert!(self.server.is_none(), "the server is already running");
        let mut command = self.command("rabbitmq-server");
        let log = self.dir.join("log");
        self.server = Some(Process::start(&mut command, &log));
        self.wait_until_it_serves();
    }

    /// The plain AMQP port.
    pub fn port(&self) -> u16 {
        self.ports.amqp
    }

    /// The TLS port and certificate files.
    pub fn tls(&self) -> &Tls {
        self.tls.as_ref().expect("it was started with TLS")
    }

    /// The server's `transport_url`.
    pub fn url(&self) -> String {
        url_on(self.ports.amqp)
    }

    /// The `transport_url` of the TLS port.
    pub fn tls_url(&self) -> String {
        url_on(self.tls().port)
    }

    /// The pid of the Erlang VM, which is the whole server.
    pub fn pid(&self) -> u32 {
        self.running().pid()
    }

    /// The server's output so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Stops the server gracefully.
    pub fn stop(&mut self) -> ExitStatus {
        self.server
            .take()
            .expect("the server is running")
            .terminate()
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.server.take().expect("the server is running").kill();
    }

    /// Sends the server a signal, such as SIGSTOP.
    pub fn signal(&self, signal: Signal) {
        self.running().signal(signal);
    }

    /// Like `rabbitmqctl stop_app`: closes the ports and keeps the Erlang VM running.
    pub fn stop_app(&self) {
        self.eval("rabbit:stop()");
    }

    /// Restarts the application after `stop_app`, and waits until it accepts connections.
    pub fn start_app(&mut self) {
        self.eval("rabbit:start()");
        self.wait_until_it_serves();
    }

    /// The number of messages in a queue, including unacknowledged ones. `None` if the queue doesn't exist.
    #[track_caller]
    pub fn queue_length(&self, queue: &str) -> Option<u64> {
        let text = self.with_queue(queue, "[{_, N}] = rabbit_amqqueue:info(Q, [messages]), N");
        (text != "none").then(|| number(&text))
    }

    /// Deletes a queue and its messages. Returns whether it existed.
    #[track_caller]
    pub fn delete_queue(&self, queue: &str) -> bool {
        let delete = "{ok, _} = rabbit_amqqueue:delete(Q, false, false, <<\"test\">>), deleted";
        self.with_queue(queue, delete) == "deleted"
    }

    /// Deletes an exchange; returns whether it existed.
    #[track_caller]
    pub fn delete_exchange(&self, name: &str) -> bool {
        self.eval(&format!(
            "X = rabbit_misc:r(<<\"{VHOST}\">>, exchange, <<\"{name}\">>), Found = rabbit_exchange:lookup(X), \
             rabbit_exchange:delete(X, false, <<\"test\">>), element(1, Found)"
        )) == "ok"
    }

    /// Raises or clears the memory alarm, which blocks publishing connections.
    #[track_caller]
    pub fn memory_alarm(&self, is_on: bool) {
        let limit = if is_on { "1" } else { MEMORY };
        self.eval(&format!(
            "vm_memory_monitor:set_vm_memory_high_watermark({{absolute, {limit}}})"
        ));
        wait_until("the memory alarm", || {
            let alarms = self.eval("rabbit_alarm:get_alarms()");
            let is_raised = alarms.contains("memory");
            if is_raised == is_on {
                Ok(())
            } else {
                Err(alarms)
            }
        });
    }

    /// The number of client connections, including those that are still logging in.
    #[track_caller]
    pub fn connections(&self) -> u64 {
        number(&self.eval("length(rabbit_networking:connections())"))
    }

    /// Closes all client connections gracefully (320, CONNECTION_FORCED), as an operator can.
    #[track_caller]
    pub fn close_connections(&self) {
        self.eval("rabbit_networking:close_all_connections(\"the test says so\")");
    }

    /// Evaluates an Erlang expression in the server and returns the printed result. Unlike `ctl`, this starts no Erlang
    /// VM and takes only milliseconds.
    #[track_caller]
    pub fn eval(&self, expression: &str) -> String {
        let output = self.call(&format!("begin {expression} end.\n"));
        let printed = String::from_utf8_lossy(&output.stdout);
        let result = printed.trim().strip_prefix("{ok, ");
        let result = result.and_then(|rest| rest.strip_suffix('}'));
        let errors = String::from_utf8_lossy(&output.stderr);
        let Some(result) = result.filter(|_| output.status.success()) else {
            panic!("{expression}: {printed}{errors}\n{}", self.log());
        };
        result.to_owned()
    }

    /// Runs rabbitmqctl. It takes seconds, so prefer the other methods.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> String {
        let mut command = self.command("rabbitmqctl");
        command.args(["--quiet", "--timeout", "20"]);
        run(command.args(arguments))
    }

    /// Evaluates an expression with the queue bound to `Q`. Returns "none" if the queue doesn't exist.
    #[track_caller]
    fn with_queue(&self, queue: &str, expression: &str) -> String {
        let name = queue.replace('\\', "\\\\").replace('"', "\\\"");
        self.eval(&format!(
            "case rabbit_amqqueue:lookup(rabbit_misc:r(<<\"{VHOST}\">>, queue, <<\"{name}\"/utf8>>)) of \
             {{ok, Q}} -> {expression}; {{error, not_found}} -> none end"
        ))
    }

    fn call(&self, code: &str) -> Output {
        let mut command = Command::new(self.installation.erlang.join("erl_call"));
        command
            .env("HOME", &self.dir)
            .arg("-address")
            .arg(format!("localhost:{}", self.ports.erlang))
            // `-R` lets the server assign the node name, so that concurrent calls don't collide.
            .args(["-R", "-timeout", "20", "-e"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("run erl_call");
        let mut input = child.stdin.take().expect("a pipe");
        // erl_call exits without reading its input if it can't reach the server.
        let _ = input.write_all(code.as_bytes());
        drop(input);
        child.wait_with_output().expect("wait for erl_call")
    }

    /// A command for one of RabbitMQ's programs, isolated from the machine's own configuration and data.
    fn command(&self, program: &str) -> Command {
        let in_dir = |name: &str| self.dir.join(name);
        let mut command = Command::new(in_dir("home/sbin").join(program));
        let erlang = self.installation.erlang.display();
        command
            .current_dir(&self.dir)
            .env_clear()
            .env("PATH", format!("{erlang}:/usr/sbin:/usr/bin:/sbin:/bin"))
            .env("LANG", "C.UTF-8")
            .env("HOME", &self.dir)
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.ports.epmd.to_string())
            .env("ERL_CRASH_DUMP", in_dir("crash"))
            .env("RABBITMQ_NODENAME", &self.name)
            .env("RABBITMQ_DIST_PORT", self.ports.erlang.to_string())
            // An empty file instead of the machine's configuration.
            .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
            .env("RABBITMQ_CONFIG_FILE", in_dir("rabbitmq.conf"))
            .env("RABBITMQ_CONFIG_FILES", in_dir("conf.d"))
            .env("RABBITMQ_ADVANCED_CONFIG_FILE", in_dir("advanced"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", in_dir("plugins"))
            .env("RABBITMQ_PLUGINS_DIR", in_dir("home/plugins"))
            .env("RABBITMQ_MNESIA_BASE", in_dir("data"))
            .env("RABBITMQ_LOG_BASE", in_dir("logs"))
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_PID_FILE", in_dir("pid"))
            // With this variable, the start script execs the Erlang VM, so the child's pid is the VM's pid.
            .env("RUNNING_UNDER_SYSTEMD", "true")
            .env("RABBITMQ_SERVER_ERL_ARGS", ERLANG)
            .env("RABBITMQ_CTL_ERL_ARGS", ERLANG);
        command
    }

    /// Waits until the server answers the AMQP handshake and reports that it is running.
    fn wait_until_it_serves(&mut self) {
        let ports = [Some(self.ports.amqp), self.tls.as_ref().map(|tls| tls.port)];
        wait_within(START_LIMIT, "RabbitMQ to answer", || {
            let process = self.server.as_mut().expect("it was started");
            assert!(
                process.is_running(),
                "the process exited: {}",
                process.log()
            );
            let log = process.log();
            let with_log = |error: io::Error| format!("{error}; its log:\n{log}");
            probe_amqp(self.ports.amqp).map_err(with_log)?;
            for port in ports.into_iter().flatten() {
                TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(with_log)?;
            }
            let output = self.call("rabbit:is_running().\n");
            if output.stdout.starts_with(b"{ok, true}") {
                Ok(())
            } else {
                Err(format!("{output:?}; its log:\n{log}"))
            }
        });
    }

    fn running(&self) -> &Process {
        self.server.as_ref().expect("the server is running")
    }
}

/// The Erlang node name. All servers can use the same name, because each has its own epmd.
const NODE: &str = "ha";

fn url_on(port: u16) -> String {
    url_at(&format!("127.0.0.1:{port}"))
}

/// The `transport_url` of a cluster.
pub fn url_of_cluster(members: &[Server]) -> String {
    let logins: Vec<String> = members
        .iter()
        .map(|member| format!("{USER}:{PASSWORD_IN_URL}@127.0.0.1:{}", member.ports.amqp))
        .collect();
    format!("rabbit://{}/{VHOST}", logins.join(","))
}

/// The `transport_url` of a server that is reached at this address.
pub fn url_at(place: &str) -> String {
    format!("rabbit://{USER}:{PASSWORD_IN_URL}@{place}/{VHOST}")
}

#[track_caller]
fn number(text: &str) -> u64 {
    text.parse()
        .unwrap_or_else(|_| panic!("{text} is no whole number"))
}

/// Sends the AMQP protocol header. Succeeds if the server replies with a method frame.
fn probe_amqp(port: u16) -> io::Result<()> {
    let mut client = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    client.set_read_timeout(Some(PROBE_LIMIT))?;
    client.write_all(PROTOCOL_HEADER)?;
    let mut kind = [0];
    client.read_exact(&mut kind)?;
    if kind == [1] {
        Ok(())
    } else {
        Err(io::Error::other(format!("no AMQP 0-9-1: {kind:?}")))
    }
}

/// Writes the server's configuration files.
fn write_files(dir: &Path, ports: Ports, tls: Option<&Tls>, options: &[(&str, &str)]) {
    let mut lines = vec![
        format!("listeners.tcp.1 = 127.0.0.1:{}", ports.amqp),
        format!("default_vhost = {VHOST}"),
        format!("default_user = {USER}"),
        format!("default_pass = {PASSWORD}"),
        format!(
            "vm_memory_high_watermark.absolute = {}",
            MEMORY.trim_matches('"')
        ),
        "disk_free_limit.absolute = 1MB".to_owned(),
    ];
    if let Some(tls) = tls {
        lines.extend([
            format!("listeners.ssl.1 = 127.0.0.1:{}", tls.port),
            format!("ssl_options.cacertfile = {}", tls.ca.display()),
            format!("ssl_options.certfile = {}/server.pem", dir.display()),
            format!("ssl_options.keyfile = {}/server.key", dir.display()),
        ]);
    }
    // If an option appears twice, the later line wins.
    lines.extend(
        options
            .iter()
            .map(|(name, value)| format!("{name} = {value}")),
    );
    let write = |name: &str, text: &str| fs::write(dir.join(name), text).expect("write a file");
    write("rabbitmq.conf", &(lines.join("\n") + "\n"));
    write("plugins", "[].\n");
    // Erlang refuses a cookie that others can read.
    write(".erlang.cookie", &format!("cookie{}", ports.epmd));
    let mode = fs::Permissions::from_mode(0o400);
    fs::set_permissions(dir.join(".erlang.cookie"), mode)
        .expect("restrict the cookie's permissions");
}

/// Starts a private epmd, Erlang's name server. The default epmd would keep running after the test.
fn start_epmd(installation: &Installation, dir: &Path, port: u16) -> Process {
    let mut command = Command::new(installation.erlang.join("epmd"));
    command.args(["-address", "127.0.0.1", "-port", &port.to_string()]);
    let mut process = Process::start(&mut command, &dir.join("names.log"));
    wait_until("epmd to answer", || {
        assert!(
            process.is_running(),
            "the process exited: {}",
            process.log()
        );
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(|error| error.to_string())
    });
    process
}

/// Reserves a block of 16 ports for this test process. The process keeps the first port bound for its lifetime, so that
/// no other test takes the remaining ports while a server is down. The blocks lie below Linux's ephemeral port range.
static LEASE: LazyLock<(TcpListener, u16)> = LazyLock::new(|| {
    const LEASES: u32 = 1_400;
    let own = std::process::id();
    let mut firsts = (own..own + LEASES).map(|lease| 10_000 + lease % LEASES * 16);
    let held = firsts.find_map(|first| {
        let first = u16::try_from(first).ok()?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        Some((listener, first))
    });
    held.expect("free ports")
});

/// Picks unused ports from this process's reserved block. The kernel never assigns these ports to a client, so they
/// stay free while a server is down.
fn free_ports() -> Ports {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let own = std::iter::from_fn(|| {
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        (next < 16).then_some(LEASE.1 + next)
    });
    let mut free = own.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    let mut port = || free.next().expect("a free port");
    Ports {
        amqp: port(),
        tls: port(),
        erlang: port(),
        epmd: port(),
    }
}

/// Creates a CA with a server and a client certificate, and an unrelated CA with a client certificate.
fn make_certificates(dir: &Path, port: u16) -> Tls {
    let openssl = |arguments: &str| {
        let arguments = arguments.split_whitespace();
        run(Command::new("openssl").current_dir(dir).args(arguments));
    };
    let key = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2";
    for ca in ["ca", "other_ca"] {
        openssl(&format!(
            "{key} -keyout {ca}.key -out {ca}.pem -subj /CN={ca} \
             -addext basicConstraints=critical,CA:TRUE"
        ));
    }
    for (ca, name, subject_names) in [
        ("ca", "server", "DNS:localhost,IP:127.0.0.1"),
        ("ca", "client", "DNS:client"),
        ("other_ca", "other", "DNS:other"),
    ] {
        openssl(&format!(
            "{key} -CA {ca}.pem -CAkey {ca}.key -keyout {name}.key -out {name}.pem -subj /CN={name} \
             -addext subjectAltName={subject_names} -addext basicConstraints=CA:FALSE"
        ));
    }
    Tls {
        port,
        ca: dir.join("ca.pem"),
        client_certificate: dir.join("client.pem"),
        client_key: dir.join("client.key"),
        other_ca: dir.join("other_ca.pem"),
        other_certificate: dir.join("other.pem"),
        other_key: dir.join("other.key"),
    }
}
