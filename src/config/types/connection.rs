//! Parses SQLAlchemy database URLs, including PyMySQL and mysqlclient parameters.
//!
//! ```text
//! sqlite:////var/lib/ceilometer/ha.db
//! mysql+pymysql://USER:PASSWORD@HOST1,HOST2:3307/DATABASE?ssl_ca=/etc/ssl/ca.pem
//! ```
//!
//! [`Connection::parse`] is the entry point. The parsers of other options share the helpers for hosts, ports and
//! percent-encoding.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ha_model::Secret;
use percent_encoding::percent_decode_str;

use super::dns_name::is_dns_name;
use super::value;

/// Maximum number of servers in one connection URL. Clusters have three or five, and each unreachable server delays
/// failover by five seconds.
pub const ENDPOINTS_MAX: usize = 16;

/// The default MySQL and MariaDB port.
const MYSQL_PORT: u16 = 3306;

/// The expected URL format, for error messages.
const EXPECTED: &str = "sqlite:////path or mysql+pymysql://USER:PASSWORD@HOST/DATABASE";

/// Unsupported engines that are safe to name in an error message. Any other text before `://` might be a secret.
const UNSUPPORTED_ENGINES: &[&str] = &[
    "postgresql",
    "postgres",
    "mongodb",
    "oracle",
    "mssql",
    "db2",
    "hbase",
    "es",
    "log",
    "gnocchi",
    "influxdb",
    "monasca",
];

/// Driver parameters that produce no warning, because they are either supported or harmless to ignore.
const ACCEPTED_PARAMETERS: &[&str] = &[
    "host",
    "unix_socket",
    "charset",
    "use_unicode",
    "collation",
    "autocommit",
    "connect_timeout",
    "read_timeout",
    "write_timeout",
    "max_allowed_packet",
    "local_infile",
    "client_flag",
    "binary_prefix",
    "program_name",
    "compress",
];

/// Supported TLS parameters.
const TLS_PARAMETERS: &[&str] = &[
    "ssl_ca",
    "ssl_cert",
    "ssl_key",
    "ssl_mode",
    "ssl_disabled",
    "ssl_check_hostname",
    "ssl_verify_identity",
    "ssl_verify_cert",
];

/// Login and address parameters that must be given before the `?`, not in the query string.
const FORBIDDEN_PARAMETERS: &[&str] = &[
    "user", "username", "password", "passwd", "port", "database", "db",
];

/// A parsed database URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Connection {
    /// The path of an SQLite database file.
    Sqlite(PathBuf),
    /// A MySQL or MariaDB database.
    Mysql(MysqlConnection),
}

/// Connection parameters for a MySQL or MariaDB database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MysqlConnection {
    /// The user name.
    pub user: String,
    /// The password, if any.
    pub password: Option<Secret>,
    /// The server addresses, in the order they are tried. Never empty.
    pub endpoints: Vec<Endpoint>,
    /// The database's name.
    pub database: String,
    /// Whether and how TLS is used over TCP.
    pub tls: Tls,
}

/// The address of a database server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// A host name or unbracketed IP address, and a port.
    Tcp(String, u16),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// TLS settings for a database connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// Whether TLS is required and how the server is verified.
    pub mode: TlsMode,
    /// A file of CA certificates to trust in addition to the system's.
    pub ca: Option<PathBuf>,
    /// The paths of the client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Whether TLS is required and how the server is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// No TLS.
    Off,
    /// Use TLS if the server supports it, without verifying the certificate.
    Preferred,
    /// Require TLS, without verifying the certificate.
    Required,
    /// Require a server certificate signed by a trusted CA.
    VerifyCa,
    /// Like `VerifyCa`, and the certificate must also match the host name.
    VerifyIdentity,
}

/// An invalid database URL; the message describes the expected format. The URL may contain a password, so the message
/// quotes only parameter and engine names from it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConnectionError(String);

impl Connection {
    /// Parses a database URL.
    ///
    /// A password may contain `@` or `?`. If it contains both, they must be encoded as `%40` and `%3F`.
    pub fn parse(url: &str) -> Result<Connection, ConnectionError> {
        let (scheme, rest) = url.split_once("://").ok_or_else(|| invalid(EXPECTED))?;
        let scheme = scheme.to_ascii_lowercase();
        // In `mysql+pymysql`, the part after the `+` names a Python driver, which does not matter here.
        let engine = scheme.split('+').next().unwrap_or_default();
        match engine {
            "sqlite" => parse_sqlite_path(rest).map(Connection::Sqlite),
            "mysql" | "mariadb" => parse_mysql_url(rest).map(Connection::Mysql),
            _ if UNSUPPORTED_ENGINES.contains(&engine) => Err(invalid(format!(
                "{EXPECTED}: {engine} is not supported, only mysql and sqlite"
            ))),
            _ => Err(invalid(EXPECTED)),
        }
    }

    /// Returns warnings for URL parameters that are ignored although an operator would expect them to have an effect.
    pub(crate) fn ignored_parameter_warnings(url: &str) -> Vec<&'static str> {
        let rest = url.split_once("://").map_or("", |(_, rest)| rest);
        // The login is split off first, because a password may contain `?`.
        let (_, location) = split_login(rest);
        let query = location.split_once('?').map_or("", |(_, query)| query);
        let names = query.split('&').filter_map(|pair| pair.split('=').next());
        let mut warnings = Vec::new();
        for warning in names.filter_map(parameter_warning) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        warnings
    }

    /// Resolves a relative SQLite path against `base`. The rest of the URL is unchanged.
    pub(crate) fn resolve_sqlite_path(url: &str, base: &Path) -> Result<String, ConnectionError> {
        let Connection::Sqlite(file) = Connection::parse(url)? else {
            return Ok(url.to_owned());
        };
        let query = url
            .split_once('?')
            .map_or(String::new(), |(_, query)| format!("?{query}"));
        let file = base.join(file);
        Ok(format!("sqlite:///{}{query}", file.to_string_lossy()))
    }
}

impl fmt::Display for Connection {
    /// Formats the URL for display, without the password and the query string.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Connection::Sqlite(file) => write!(f, "sqlite:///{}", file.display()),
            Connection::Mysql(mysql) => {
                let endpoints: Vec<_> = mysql.endpoints.iter().map(Endpoint::to_string).collect();
                write!(
                    f,
                    "mysql://{}@{}/{}",
                    mysql.user,
                    endpoints.join(","),
                    mysql.database
                )
            }
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp(host, port) => f.write_str(&join_host_port(host, *port)),
            Endpoint::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

fn invalid(expected: impl Into<String>) -> ConnectionError {
    ConnectionError(expected.into())
}

/// Returns the warning for a query parameter that is ignored, or `None` if the parameter needs no warning.
fn parameter_warning(name: &str) -> Option<&'static str> {
    if name.starts_with("read_default_") {
        return Some(
            "read_default_file and read_default_group are ignored; put the host, user and TLS \
             settings (ssl_ca) in the URL",
        );
    }
    // An unknown TLS parameter is not ignored: it makes the URL invalid.
    if name.is_empty() || name.starts_with("ssl") || ACCEPTED_PARAMETERS.contains(&name) {
        return None;
    }
    Some("an unsupported URL parameter is ignored")
}

/// Parses the text after `sqlite://`. The path follows one more slash, so an absolute path makes four in all.
fn parse_sqlite_path(rest: &str) -> Result<PathBuf, ConnectionError> {
    let file = rest.split('?').next().unwrap_or(rest);
    match file.strip_prefix('/') {
        Some(":memory:") => Err(invalid(
            "sqlite:////path: an in-memory database would be lost when the process exits",
        )),
        Some(path) if !path.is_empty() => Ok(PathBuf::from(path)),
        _ => Err(invalid(
            "sqlite:////absolute/path or sqlite:///relative/path",
        )),
    }
}

/// Parses the text after `mysql://`: `USER:PASSWORD@HOSTS/DATABASE?QUERY`.
fn parse_mysql_url(rest: &str) -> Result<MysqlConnection, ConnectionError> {
    let (login, location) = split_login(rest);
    let (hosts_and_database, query) = location.split_once('?').unwrap_or((location, ""));
    let (hosts, database) = hosts_and_database
        .split_once('/')
        .unwrap_or((hosts_and_database, ""));
    let options = parse_query(query)?;
    if login.user.is_empty() {
        let expected = "a user before @: mysql+pymysql://USER:PASSWORD@HOST/DATABASE";
        return Err(invalid(expected));
    }
    if database.is_empty() || database.contains('/') {
        return Err(invalid(
            "a database name after the host: mysql+pymysql://USER:PASSWORD@HOST/DATABASE",
        ));
    }
    let endpoints = match path_parameter(&options, "unix_socket")? {
        Some(path) => vec![Endpoint::Unix(path)],
        None => parse_endpoints(hosts, &options)?,
    };
    let user = percent_decode(login.user, "the user").map_err(invalid)?;
    let password = match login.password {
        Some(encoded) => {
            let password = percent_decode(encoded, "the password").map_err(invalid)?;
            Some(Secret::new(password))
        }
        None => None,
    };
    Ok(MysqlConnection {
        user,
        password,
        endpoints,
        database: database.to_owned(),
        tls: parse_tls(&options)?,
    })
}

/// The credentials in a URL, still percent-encoded. The default stands for a URL without any.
#[derive(Default)]
struct Login<'a> {
    user: &'a str,
    password: Option<&'a str>,
}

/// Splits `USER:PASSWORD@LOCATION` into the login and the location. Without a login, the whole text is the location.
fn split_login(text: &str) -> (Login<'_>, &str) {
    // The first delimiter shows whether there is a login. An `@` ends a user without a password, and a `:` may start a
    // password. Any other delimiter belongs to the host, database or query, so there is no login.
    let user_length = text.find([':', '/', '@', '?', '[']).unwrap_or(text.len());
    let (user, after_user) = text.split_at(user_length);
    if let Some(location) = after_user.strip_prefix('@') {
        let password = None;
        return (Login { user, password }, location);
    }
    if let Some(after_colon) = after_user.strip_prefix(':')
        && let Some((password, location)) = split_password(after_colon)
    {
        let password = Some(password);
        return (Login { user, password }, location);
    }
    (Login::default(), text)
}

/// Splits `PASSWORD@LOCATION`. Returns `None` without any `@`, in which case the preceding `:` was that of `HOST:PORT`.
///
/// The password may contain an unencoded `@` or `?`, and the query may contain `@`:
///
/// | Text | Password |
/// |-|-|
/// | `p@ss@host/db` | `p@ss` |
/// | `pass@host/db?ssl_ca=/a@b` | `pass` |
/// | `p?ss@host/db` | `p?ss` |
fn split_password(text: &str) -> Option<(&str, &str)> {
    let before_question_mark = text.split('?').next().unwrap_or(text);
    let at_sign = if before_question_mark.contains('@') {
        before_question_mark.rfind('@')?
    } else {
        // The `?`, if any, is part of the password.
        text.rfind('@')?
    };
    let password = text.get(..at_sign)?;
    let location = text.get(at_sign + 1..)?;
    Some((password, location))
}

/// Parses comma-separated hosts (MariaDB connector syntax) and repeated `host` parameters (SQLAlchemy syntax).
fn parse_endpoints(
    hosts: &str,
    options: &[(&str, String)],
) -> Result<Vec<Endpoint>, ConnectionError> {
    let mut host_lists = vec![hosts];
    for (name, value) in options {
        if *name == "host" {
            host_lists.push(value.as_str());
        }
    }
    let mut endpoints = Vec::new();
    for list in host_lists {
        for host in list.split(',').filter(|host| !host.is_empty()) {
            endpoints.push(parse_tcp_endpoint(host)?);
        }
    }
    if endpoints.is_empty() {
        endpoints.push(Endpoint::Tcp("localhost".to_owned(), MYSQL_PORT));
    }
    if endpoints.len() > ENDPOINTS_MAX {
        return Err(invalid(format!("at most {ENDPOINTS_MAX} hosts")));
    }
    Ok(endpoints)
}

fn parse_tcp_endpoint(text: &str) -> Result<Endpoint, ConnectionError> {
    parse_host_port(text, MYSQL_PORT)
        .map(|(host, port)| Endpoint::Tcp(host, port))
        .ok_or_else(|| {
            invalid("hosts as host, host:port or [IPv6 address]:port, separated by commas")
        })
}

/// Parses a host name or IP address with an optional port. An IPv6 address needs brackets only if a port follows.
pub(crate) fn parse_host_port(text: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match text.rsplit_once(':') {
        // The last colon starts a port in `host:3306` and `[fd00::1]:3306`, but not in a bare IPv6 address such as
        // `fd00::1`.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            (host, port.parse().ok()?)
        }
        _ => (text, default_port),
    };
    if port == 0 {
        return None;
    }
    Some((host_in(host)?, port))
}

/// Parses a host name or IP address. Addresses are returned in canonical form, without brackets.
pub fn host_in(text: &str) -> Option<String> {
    let host = value::without_brackets(text);
    match host.parse::<IpAddr>() {
        Ok(address) => Some(address.to_string()),
        Err(_) => is_dns_name(host).then(|| host.to_owned()),
    }
}

/// Formats a host and port in the form that [`parse_host_port`] parses.
pub(crate) fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Parses the query string. Unknown driver parameters are ignored, but an unknown TLS parameter is an error, because
/// ignoring it could weaken the requested security.
fn parse_query(query: &str) -> Result<Vec<(&str, String)>, ConnectionError> {
    let mut options = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if FORBIDDEN_PARAMETERS.contains(&name) {
            return Err(invalid(
                "user, password, port and database before the ?: \
                 mysql+pymysql://USER:PASSWORD@HOST:PORT/DATABASE",
            ));
        }
        if name.starts_with("ssl") && !TLS_PARAMETERS.contains(&name) {
            let known = value::one_of(TLS_PARAMETERS);
            return Err(invalid(format!("a supported TLS parameter: {known}")));
        }
        options.push((name, percent_decode_query(value).map_err(invalid)?));
    }
    Ok(options)
}

/// Returns the last value of a query parameter.
fn last_parameter<'a>(options: &'a [(&str, String)], name: &str) -> Option<&'a str> {
    let (_, value) = options.iter().rfind(|(other, _)| *other == name)?;
    Some(value.as_str())
}

/// Returns the path in a query parameter, or `None` if the parameter is absent. The path must be absolute.
fn path_parameter(
    options: &[(&str, String)],
    name: &str,
) -> Result<Option<PathBuf>, ConnectionError> {
    match last_parameter(options, name) {
        None => Ok(None),
        Some(path) if path.starts_with('/') => Ok(Some(PathBuf::from(path))),
        Some(_) => Err(invalid(format!("an absolute path for {name}"))),
    }
}

/// Returns the value of a boolean query parameter, or `None` if the parameter is absent.
fn bool_parameter(options: &[(&str, String)], name: &str) -> Result<Option<bool>, ConnectionError> {
    let Some(word) = last_parameter(options, name) else {
        return Ok(None);
    };
    match value::parse_bool(word) {
        Some(flag) => Ok(Some(flag)),
        None => Err(invalid(format!("true or false for {name}"))),
    }
}

/// Reads the TLS settings from the `ssl_*` query parameters.
fn parse_tls(options: &[(&str, String)]) -> Result<Tls, ConnectionError> {
    let ca = path_parameter(options, "ssl_ca")?;
    let identity = match (
        path_parameter(options, "ssl_cert")?,
        path_parameter(options, "ssl_key")?,
    ) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => return Err(invalid("ssl_cert and ssl_key together")),
    };
    let mode = derive_tls_mode(options, ca.is_some(), identity.is_some())?;
    Ok(Tls { mode, ca, identity })
}

/// Derives the TLS mode from the URL's parameters. The Python drivers offer several overlapping ones, so the checks
/// below are in order of precedence.
fn derive_tls_mode(
    options: &[(&str, String)],
    has_ca: bool,
    has_cert: bool,
) -> Result<TlsMode, ConnectionError> {
    // Each of the boolean parameters is `None` if the URL does not set it, which differs from setting it to false.
    let ssl_disabled = bool_parameter(options, "ssl_disabled")?;
    if ssl_disabled == Some(true) {
        return Ok(TlsMode::Off);
    }
    if let Some(word) = last_parameter(options, "ssl_mode") {
        return parse_ssl_mode(word);
    }
    let verify_cert = bool_parameter(options, "ssl_verify_cert")?;
    // These two are synonyms.
    let check_hostname = bool_parameter(options, "ssl_check_hostname")?;
    let verify_identity = bool_parameter(options, "ssl_verify_identity")?;
    let verify_host = check_hostname.or(verify_identity);
    if verify_cert == Some(false) {
        return Ok(TlsMode::Required);
    }
    let wants_verification = has_ca || verify_cert == Some(true) || verify_host == Some(true);
    if wants_verification {
        // The host name is checked too, unless that is explicitly turned off.
        return Ok(match verify_host {
            Some(false) => TlsMode::VerifyCa,
            Some(true) | None => TlsMode::VerifyIdentity,
        });
    }
    let wants_encryption = has_cert || ssl_disabled == Some(false);
    if wants_encryption {
        Ok(TlsMode::Required)
    } else {
        Ok(TlsMode::Preferred)
    }
}

fn parse_ssl_mode(word: &str) -> Result<TlsMode, ConnectionError> {
    match word.to_ascii_uppercase().as_str() {
        "DISABLED" => Ok(TlsMode::Off),
        "PREFERRED" => Ok(TlsMode::Preferred),
        "REQUIRED" => Ok(TlsMode::Required),
        "VERIFY_CA" => Ok(TlsMode::VerifyCa),
        "VERIFY_IDENTITY" => Ok(TlsMode::VerifyIdentity),
        _ => Err(invalid(
            "ssl_mode to be DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY",
        )),
    }
}

/// Percent-decodes a part of a URL. The error describes the expected text, and calls that part `what`.
pub(super) fn percent_decode(text: &str, what: &str) -> Result<String, String> {
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => Err(format!("valid percent-encoded UTF-8 in {what}")),
    }
}

/// Percent-decodes a name or value of a query string, where `+` also stands for a space.
pub(super) fn percent_decode_query(text: &str) -> Result<String, String> {
    percent_decode(&text.replace('+', " "), "the query string")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mysql(url: &str) -> MysqlConnection {
        match Connection::parse(url) {
            Ok(Connection::Mysql(mysql)) => mysql,
            other => panic!("{url}: {other:?}"),
        }
    }

    #[test]
    fn parses_sqlite_urls() {
        for (url, file) in [
            ("sqlite:////var/lib/ha.sqlite", "/var/lib/ha.sqlite"),
            ("sqlite:///ha.sqlite", "ha.sqlite"),
            ("sqlite+pysqlite:////x/y?timeout=20", "/x/y"),
        ] {
            let expected = Connection::Sqlite(PathBuf::from(file));
            assert_eq!(Connection::parse(url), Ok(expected), "{url}");
        }
    }

    #[test]
    fn parses_mysql_credentials_and_endpoints() {
        for (url, shown, password) in [
            (
                "mysql+pymysql://c:s3cret@10.0.0.1/ceilometer?charset=utf8",
                "mysql://c@10.0.0.1:3306/ceilometer",
                Some("s3cret"),
            ),
            (
                "mysql://c@db.example/x",
                "mysql://c@db.example:3306/x",
                None,
            ),
            (
                "mariadb+mysqldb://c:a%40b%2Fc%3Ad+%zz@[fd00::1]:3307,db2/x",
                "mysql://c@[fd00::1]:3307,db2:3306/x",
                Some("a@b/c:d+%zz"),
            ),
            ("mysql://c:a@b@h/x", "mysql://c@h:3306/x", Some("a@b")),
            ("mysql://c:a/b:c@h/x", "mysql://c@h:3306/x", Some("a/b:c")),
            ("mysql://c:a?b@h/x", "mysql://c@h:3306/x", Some("a?b")),
            ("mysql://c:@h/x", "mysql://c@h:3306/x", Some("")),
            ("mysql://c:p@/x", "mysql://c@localhost:3306/x", Some("p")),
            (
                "mysql://c:p@/x?host=a:1&host=[::1]:2",
                "mysql://c@a:1,[::1]:2/x",
                Some("p"),
            ),
            (
                "mysql://c@localhost/x?unix_socket=/run/my%20sql.sock&charset=utf8mb4",
                "mysql://c@/run/my sql.sock/x",
                None,
            ),
        ] {
            let found = mysql(url);
            let exposed = found.password.as_ref().map(Secret::expose);
            assert_eq!(exposed, password, "{url}");
            assert_eq!(Connection::Mysql(found).to_string(), shown, "{url}");
        }
    }

    #[test]
    fn tls_mode_is_derived_from_url_parameters() {
        for (options, expected) in [
            ("", TlsMode::Preferred),
            ("connect_timeout=3&whatever=x", TlsMode::Preferred),
            ("ssl_ca=/ca", TlsMode::VerifyIdentity),
            ("ssl_ca=/ca&ssl_check_hostname=false", TlsMode::VerifyCa),
            ("ssl_ca=/ca&ssl_verify_cert=false", TlsMode::Required),
            ("ssl_verify_cert=true", TlsMode::VerifyIdentity),
            ("ssl_verify_cert=1&ssl_verify_identity=0", TlsMode::VerifyCa),
            ("ssl_verify_identity=true", TlsMode::VerifyIdentity),
            ("ssl_check_hostname=false", TlsMode::Preferred),
            ("ssl_cert=/c&ssl_key=/k", TlsMode::Required),
            ("ssl_disabled=false", TlsMode::Required),
            ("ssl_ca=/ca&ssl_disabled=True", TlsMode::Off),
            ("ssl_ca=/ca&ssl_mode=verify_ca", TlsMode::VerifyCa),
            ("ssl_mode=REQUIRED", TlsMode::Required),
        ] {
            let tls = mysql(&format!("mysql://c@h/x?{options}")).tls;
            assert_eq!(tls.mode, expected, "{options}");
        }
    }

    #[test]
    fn errors_give_the_expected_format_without_quoting_the_url() {
        for (url, word) in [
            ("", "sqlite:////path or mysql"),
            ("/var/lib/s3cret.sqlite", "sqlite:////path or mysql"),
            ("s3cret://h", "sqlite:////path or mysql"),
            ("sqlite://", "sqlite:////absolute"),
            ("sqlite:///", "sqlite:////absolute"),
            ("sqlite://s3cret", "sqlite:////absolute"),
            ("sqlite:///:memory:", "memory"),
            (
                "postgresql+psycopg2://c:s3cret@h/x",
                "postgresql is not supported",
            ),
            ("mysql://h/s3cret", "a user before @"),
            ("mysql://:s3cret@h/x", "a user before @"),
            ("mysql://c:s3cret@h", "a database name"),
            ("mysql://c:s3cret@h/", "a database name"),
            ("mysql://c:s3cret@h/x/y", "a database name"),
            ("mysql://c:s3cret@h:port/x", "host:port"),
            ("mysql://c:s3cret@h:0/x", "host:port"),
            ("mysql://c:s3cret@[h]/x", "host:port"),
            ("mysql://c:s3cret@[::1/x", "host:port"),
            ("mysql://c:s3cret@a b/x", "host:port"),
            (
                "mysql://c:s3cret%ff@h/x",
                "percent-encoded UTF-8 in the password",
            ),
            (
                "mysql://c:s3cret@h/x?unix_socket=s",
                "absolute path for unix_socket",
            ),
            ("mysql://c:s3cret@h/x?port=3307", "database before the ?"),
            ("mysql://c:s3cret@h/x?ssl_cert=/c", "ssl_cert and ssl_key"),
            ("mysql://c:s3cret@h/x?ssl_capath=/c", "parameter: ssl_ca"),
            ("mysql://c:s3cret@h/x?ssl_disabled=s3cret", "true or false"),
            ("mysql://c:s3cret@h/x?ssl_mode=s3cret", "VERIFY_IDENTITY"),
        ] {
            let error = Connection::parse(url).unwrap_err();
            let text = format!("{error} {error:?}");
            assert!(text.contains(word), "{url}: {text}");
            assert!(!text.contains("s3cret"), "{url}: {text}");
        }
        let hosts = vec!["h"; ENDPOINTS_MAX].join(",");
        assert_eq!(
            mysql(&format!("mysql://c@{hosts}/x")).endpoints.len(),
            ENDPOINTS_MAX
        );
        assert!(Connection::parse(&format!("mysql://c@{hosts},h/x")).is_err());
    }

    proptest! {
        #[test]
        fn any_encoded_password_is_decoded_and_never_displayed(
            password in "[^\\p{C}]{0,12}",
        ) {
            let coded: String = password.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let found = mysql(&format!("mysql://c:{coded}@h/x"));
            prop_assert_eq!(found.password.as_ref().unwrap().expose(), &password);
            let long = password.chars().count() > 4;
            let shown = format!("{found:?} {}", Connection::Mysql(found.clone()));
            prop_assert!(!long || !shown.contains(&password));
        }

        #[test]
        fn arbitrary_urls_never_panic_or_appear_in_errors(text in "\\PC{0,40}", begin in 0..3usize) {
            let begin = ["", "mysql://", "mysql://c:"][begin];
            if let Err(error) = Connection::parse(&format!("{begin}{text}")) {
                prop_assert!(text.len() < 8 || !error.to_string().contains(&text));
            }
        }
    }
}
