//! A real Keystone and Nova from `tests/openstack-lab`, and an HTTP server that can proxy or replace them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use rustls_connector::rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::{LIMIT, run, wait_within, wall_clock};

/// A running lab with the compute services `node-1` to `node-3`.
pub struct OpenStack {
    /// The lab process, which stops all services when its stdin closes, even if the test is killed.
    process: Child,
    facts: Json,
    /// Cached Keystone tokens by user name.
    tokens: Mutex<BTreeMap<String, String>>,
    folder: TempDir,
}

impl OpenStack {
    /// Starts a lab, with these lines appended to `nova.conf`.
    pub fn start(nova_options: &str) -> Self {
        Self::with_computes(3, 0, nova_options)
    }

    /// Like [`Self::start`], with this many compute services, and instances on `node-1`.
    pub fn with_computes(computes: usize, instances: usize, nova_options: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("override")).unwrap();
        fs::write(folder.path().join("override/nova.conf"), nova_options).unwrap();
        let mut command = lab();
        command.arg("run").arg(folder.path());
        command.env("LAB_COMPUTES", computes.to_string());
        command.env("LAB_INSTANCES", instances.to_string());
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        OpenStack {
            process,
            facts: serde_json::from_str(&line).expect("the lab to start"),
            tokens: Mutex::default(),
            folder,
        }
    }

    /// The versioned URL of `keystone` or `nova`.
    pub fn url(&self, service: &str) -> &str {
        self.facts[service].as_str().unwrap()
    }

    /// A file of the lab, such as `etc/nova-policy.yaml`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Applies `kill`, `hang` or `start` to a service such as `keystone` or `nova-compute@node-1`.
    pub fn control(&self, action: &str, service: &str) {
        run(lab().args([action, service]).arg(self.folder.path()));
    }

    /// Returns a `clouds.yaml` for one of the lab's users. The text in `further` is appended to the cloud's settings.
    pub fn clouds_yaml(&self, user: &str, further: &str) -> String {
        clouds_yaml(self.url("keystone"), user, further)
    }

    /// Sends a request such as `GET /servers` with curl, and returns the status and body.
    pub fn request(&self, user: &str, service: &str, line: &str, body: &Json) -> (u16, Json) {
        let (method, path) = line.split_once(' ').unwrap();
        let mut curl = curl(method, &format!("{}{path}", self.url(service)), body);
        curl.args(["-H", &format!("X-Auth-Token: {}", self.token(user))]);
        curl.args(["-H", "OpenStack-API-Version: compute 2.94"]);
        if (service, method) == ("glance", "PATCH") {
            curl.args([
                "-H",
                "Content-Type: application/openstack-images-v2.1-json-patch",
            ]);
        }
        let output = run(curl.args(["--write-out", "\n%{http_code}"]));
        let (body, status) = output.rsplit_once('\n').unwrap();
        let body = serde_json::from_str(body).unwrap_or_default();
        (status.parse().unwrap(), body)
    }

    /// Sends a request to Nova as the administrator. It must succeed.
    #[track_caller]
    pub fn nova(&self, line: &str, body: &Json) -> Json {
        let (status, answer) = self.request("admin", "nova", line, body);
        assert!(status < 300, "{line}: {status} {answer}");
        answer
    }

    /// Creates one instance on each of these hosts, and returns the IDs once all are active. The lab provides the
    /// flavor `small`.
    pub fn create_servers<const N: usize>(&self, flavor: &str, hosts: [&str; N]) -> [String; N] {
        let ids = hosts.map(|host| {
            let server = json!({
                "name": format!("from {host}"), "host": host, "networks": "none", "metadata": {"born": host},
                "imageRef": self.facts["image"], "flavorRef": flavor,
            });
            let created = self.nova("POST /servers", &json!({"server": server}));
            created["server"]["id"].as_str().unwrap().to_owned()
        });
        for id in &ids {
            self.wait_for_server(id, "to start", |server| server["status"] == "ACTIVE");
        }
        ids
    }

    pub fn server(&self, id: &str) -> Json {
        self.nova(&format!("GET /servers/{id}"), &Json::Null)["server"].take()
    }

    /// Waits until an instance has no task and meets a condition.
    #[track_caller]
    pub fn wait_for_server(&self, id: &str, what: &str, predicate: impl Fn(&Json) -> bool) -> Json {
        wait_within(3 * LIMIT, &format!("{id} {what}"), || {
            let server = self.server(id);
            if server["OS-EXT-STS:task_state"].is_null() && predicate(&server) {
                Ok(server)
            } else {
                Err(format!("{server:#}"))
            }
        })
    }

    /// A host's compute service.
    pub fn service(&self, host: &str) -> Json {
        let line = format!("GET /os-services?binary=nova-compute&host={host}");
        self.nova(&line, &Json::Null)["services"][0].take()
    }

    /// The statuses of an instance's migrations, newest first.
    pub fn migrations(&self, id: &str) -> Vec<String> {
        let line = format!("GET /os-migrations?instance_uuid={id}");
        let answer = self.nova(&line, &Json::Null);
        let rows = answer["migrations"].as_array().unwrap().iter();
        rows.map(|row| row["status"].as_str().unwrap().to_owned())
            .collect()
    }

    /// The guests of a host's fake hypervisor, as `{UUID: {"name": NAME, "running": BOOL}}`.
    pub fn guests(&self, host: &str) -> Json {
        let file = self.path(&format!("nova/{host}/guests.json"));
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    /// Replaces the guests of a host whose nova-compute is not running.
    pub fn set_guests(&self, host: &str, guests: &Json) {
        let draft = self.path(&format!("nova/{host}/guests.new"));
        fs::write(&draft, guests.to_string()).unwrap();
        fs::rename(&draft, draft.with_extension("json")).unwrap();
    }

    /// Starts a proxy to Nova. `respond` gets each request and a function that forwards it.
    pub fn proxy(
        &self,
        respond: impl Fn(&Request, &dyn Fn(&Request) -> Response) -> Response + Send + Sync + 'static,
    ) -> HttpServer {
        let address = self.url("nova").split('/').nth(2).unwrap().to_owned();
        HttpServer::start(None, move |request| {
            respond(request, &|request| request.forward(&address))
        })
    }

    fn token(&self, user: &str) -> String {
        let log_in = || {
            let project = json!({"name": user, "domain": {"id": "default"}});
            let user = json!({"name": user, "domain": {"id": "default"}, "password": user});
            let identity = json!({"methods": ["password"], "password": {"user": user}});
            let body = json!({"auth": {"identity": identity, "scope": {"project": project}}});
            let url = format!("{}/auth/tokens", self.url("keystone"));
            let format = "\n%header{x-subject-token}";
            let output = run(curl("POST", &url, &body).args(["--write-out", format]));
            output.rsplit('\n').next().unwrap().to_owned()
        };
        let mut tokens = self.tokens.lock().unwrap();
        tokens.entry(user.to_owned()).or_insert_with(log_in).clone()
    }
}

impl Drop for OpenStack {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

fn lab() -> Command {
    Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/openstack-lab/lab"))
}

fn curl(method: &str, url: &str, body: &Json) -> Command {
    let mut curl = Command::new("curl");
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "--max-time",
        "90",
        "-X",
        method,
        url,
    ]);
    if !body.is_null() {
        curl.args(["--json", &body.to_string()]);
    }
    curl
}

/// Returns a `clouds.yaml` for a user whose password and project name are the same as the user name.
pub fn clouds_yaml(auth_url: &str, user: &str, further: &str) -> String {
    format!(
        "clouds:\n  lab:\n    auth:\n      auth_url: {auth_url}\n      username: {user}\n      \
         password: {user}\n      project_name: {user}\n    {further}\n"
    )
}

/// A request that an [`HttpServer`] received.
#[derive(Debug, Clone)]
pub struct Request {
    /// The arrival time in Unix seconds.
    pub at: f64,
    /// The request line and the headers.
    pub head: String,
    pub body: String,
}

/// An [`HttpServer`]'s response to a request.
pub enum Response {
    /// Sends these bytes, which may be none, and closes the connection.
    Raw(Vec<u8>),
    /// Sends nothing until the client gives up.
    Hang,
}

/// An HTTP server on loopback that records its requests. It runs until the test ends.
pub struct HttpServer {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Request {
    /// Whether this request starts a real evacuation. A request with `force` and no host only checks whether the caller
    /// is permitted to evacuate.
    pub fn is_evacuation(&self) -> bool {
        self.body.contains("\"evacuate\"") && !self.body.contains("\"force\"")
    }

    fn read(stream: impl Read) -> io::Result<Request> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut lines = head.lines();
        let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = String::new();
        reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
        let at = wall_clock();
        Ok(Request { at, head, body })
    }

    /// Sends the request to another server, and returns its response.
    pub fn forward(&self, address: &str) -> Response {
        let head = self.head.replacen("\r\n", "\r\nconnection: close\r\n", 1);
        let mut answer = Vec::new();
        // If the server is down, the client gets no answer either.
        let _ = TcpStream::connect(address).and_then(|mut stream| {
            stream.write_all((head + &self.body).as_bytes())?;
            stream.read_to_end(&mut answer)
        });
        Response::Raw(answer)
    }
}

impl Response {
    /// Builds a JSON response. Each line of `headers` must end with CRLF.
    pub fn json(status: u16, headers: &str, body: &Json) -> Self {
        let body = body.to_string();
        let length = body.len();
        let text =
            format!("HTTP/1.1 {status} X\r\n{headers}content-length: {length}\r\n\r\n{body}");
        Response::Raw(text.into_bytes())
    }
}

impl HttpServer {
    pub fn start(
        tls: Option<ServerConfig>,
        respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let respond = Arc::new(move |request: Request| {
            log.lock().unwrap().push(request.clone());
            respond(&request)
        });
        let tls = tls.map(Arc::new);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (tls, respond) = (tls.clone(), Arc::clone(&respond));
                thread::spawn(move || match tls {
                    Some(tls) => {
                        let connection = ServerConnection::new(tls).unwrap();
                        serve(StreamOwned::new(connection, stream), &*respond)
                    }
                    None => serve(stream, &*respond),
                });
            }
        });
        HttpServer { url, requests }
    }

    /// The requests so far whose head or body contains this text.
    pub fn requests(&self, text: &str) -> Vec<Request> {
        let mut requests = self.requests.lock().unwrap().clone();
        requests.retain(|request| request.head.contains(text) || request.body.contains(text));
        requests
    }
}

fn serve(mut stream: impl Read + Write, respond: &dyn Fn(Request) -> Response) -> io::Result<()> {
    match respond(Request::read(&mut stream)?) {
        Response::Raw(bytes) => stream.write_all(&bytes).and_then(|()| stream.flush()),
        Response::Hang => io::copy(&mut stream, &mut io::sink()).map(drop),
    }
}
