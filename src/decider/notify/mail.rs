//! Submits a notification to an SMTP server.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ha_config::spec::OptionSpec;
use ha_config::{NotifySettings, Problem, SmtpTls, host_in, is_dns_name};
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::Chain;
use lettre::Address;
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use lettre::transport::smtp::extension::ClientId;
use tokio::net::{UdpSocket, lookup_host};

use super::error::{SendError, invalid};
use super::mail_tls::{self, MailTls};
use super::message::Notification;
use super::mime;

/// Maximum number of recipients. Each recipient has its own task and connection. Exceeding the limit is a configuration
/// error.
const RECIPIENTS_MAX: usize = 20;

/// Maximum length of a mail address. The database tracks each recipient's deliveries under the name `mail:ADDRESS`,
/// which can have at most 255 characters.
const ADDRESS_BYTES_MAX: usize = 250;

/// How long the server has to answer `QUIT`.
const QUIT_TIMEOUT: Duration = Duration::from_secs(5);

/// An SMTP server's address and connection settings.
pub(super) struct Relay {
    host: String,
    port: u16,
    security: Security,
    credentials: Option<Credentials>,
    /// This host's name for `EHLO`. None if the host name is not fully qualified, and an address is sent instead.
    ehlo_name: Option<ClientId>,
    from: Address,
    /// The timeout for the server's greeting. It is slightly shorter than the attempt's timeout, so that the error can
    /// name the cause.
    greeting_timeout: Duration,
}

enum Security {
    StartTls(MailTls),
    Implicit(MailTls),
    None,
}

/// The distinct addresses in `mail_to`.
pub(super) fn recipients(settings: &NotifySettings) -> Result<BTreeSet<Address>, Problem> {
    if settings.mail_to.len() > RECIPIENTS_MAX {
        let why = format!("more than {RECIPIENTS_MAX} recipients; use a mailing list");
        return Err(invalid(&NotifySettings::mail_to, why));
    }
    let recipients = settings.mail_to.iter();
    recipients
        .map(|text| parse_address(&NotifySettings::mail_to, text))
        .collect()
}

impl Relay {
    pub(super) fn new(
        settings: &NotifySettings,
        own_host: &str,
        password: Option<&Secret>,
    ) -> Result<Relay, Problem> {
        let host = parse_smtp_host(settings)?;
        let (security, default_port) = match settings.smtp_tls {
            SmtpTls::StartTls => (Security::StartTls(MailTls::new(settings, &host)?), 587),
            SmtpTls::Implicit => (Security::Implicit(MailTls::new(settings, &host)?), 465),
            SmtpTls::None => (Security::None, 25),
        };
        let default_from = format!("compute-ha@{own_host}");
        let from = settings.mail_from.as_ref().unwrap_or(&default_from);
        Ok(Relay {
            host,
            port: settings.smtp_port.unwrap_or(default_port),
            security,
            credentials: build_credentials(settings, password)?,
            ehlo_name: ehlo_name_for(own_host),
            greeting_timeout: settings.notification_timeout.mul_f64(0.9),
            from: parse_address(&NotifySettings::mail_from, from)?,
        })
    }

    pub(super) async fn send(
        &self,
        recipient: &Address,
        notification: &Notification,
    ) -> Result<(), SendError> {
        let mail = mime::encode(notification, &self.from, recipient, clock::utc());
        let mail = mail.map_err(|error| SendError::permanent(&error.to_string()))?;
        let mut connection = self.connect().await?;
        let sent = connection.send(mail.envelope(), &mail.formatted()).await;
        sent.map_err(|error| {
            let message = format!("the SMTP server did not accept the mail: {}", Chain(&error));
            SendError::new(&message, error.is_permanent())
        })?;
        // The server has accepted the mail. Close the connection in the background, so that a server that hangs now
        // cannot cause a duplicate mail.
        tokio::spawn(tokio::time::timeout(QUIT_TIMEOUT, async move {
            connection.abort().await;
        }));
        Ok(())
    }

    /// The name in `EHLO`. RFC 5321 asks for a full host name or an address, and many relays refuse anything else.
    async fn choose_ehlo_name(&self) -> ClientId {
        if let Some(ehlo_name) = &self.ehlo_name {
            return ehlo_name.clone();
        }
        match self.source_address().await {
            Some(address) => address_literal(address),
            None => ClientId::default(),
        }
    }

    /// This host's address on the route to the relay. Connecting a UDP socket selects it, and sends nothing.
    async fn source_address(&self) -> Option<IpAddr> {
        for server in lookup_host((self.host.as_str(), self.port)).await.ok()? {
            let unspecified = match server.ip() {
                IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            };
            if let Ok(socket) = UdpSocket::bind((unspecified, 0)).await
                && socket.connect(server).await.is_ok()
            {
                return Some(socket.local_addr().ok()?.ip());
            }
        }
        None
    }

    /// Connects and logs in. A failure at this stage is never treated as permanent, because it is not specific to one
    /// notification and an operator can fix it.
    async fn connect(&self) -> Result<AsyncSmtpConnection, SendError> {
        let ehlo_name = self.choose_ehlo_name().await;
        let mut connection = self.open(&ehlo_name).await?;
        if let Security::StartTls(tls) = &self.security {
            self.start_tls(&mut connection, tls, &ehlo_name).await?;
        }
        // The TLS handshake does not check the certificate, so that must happen here, before the password is sent.
        if let Security::StartTls(tls) | Security::Implicit(tls) = &self.security {
            tls.verify(&connection)
                .map_err(|why| self.connect_failure(&why))?;
        }
        if let Some(credentials) = &self.credentials {
            let reply = connection.auth(DEFAULT_MECHANISMS, credentials).await;
            reply.map_err(|error| login_failure(&error))?;
        }
        Ok(connection)
    }

    /// Opens the connection, with TLS if the server expects it at once, and exchanges greetings.
    async fn open(&self, ehlo_name: &ClientId) -> Result<AsyncSmtpConnection, SendError> {
        let implicit_tls = match &self.security {
            Security::Implicit(tls) => Some(tls.unverified_parameters()),
            Security::StartTls(_) | Security::None => None,
        };
        let timeout_message = match implicit_tls {
            Some(_) => "timed out waiting for the server's greeting",
            None => {
                "timed out waiting for the server's greeting; if this port expects TLS at once, as 465 does, set smtp_tls = implicit"
            }
        };
        let server = (self.host.as_str(), self.port);
        let timeout = None;
        let local_address = None;
        let opening = AsyncSmtpConnection::connect_tokio1(
            server,
            timeout,
            ehlo_name,
            implicit_tls,
            local_address,
        );
        match tokio::time::timeout(self.greeting_timeout, opening).await {
            Ok(result) => result.map_err(|error| self.handshake_failure(&error)),
            Err(_) => Err(self.connect_failure(timeout_message)),
        }
    }

    /// Upgrades a plain connection to TLS.
    async fn start_tls(
        &self,
        connection: &mut AsyncSmtpConnection,
        tls: &MailTls,
        ehlo_name: &ClientId,
    ) -> Result<(), SendError> {
        if !connection.can_starttls() {
            let why = "STARTTLS is not supported on this port; use the submission port, or smtp_tls = none";
            return Err(self.connect_failure(why));
        }
        let result = connection
            .starttls(tls.unverified_parameters(), ehlo_name)
            .await;
        result.map_err(|error| self.handshake_failure(&error))?;
        Ok(())
    }

    fn handshake_failure(&self, error: &smtp::Error) -> SendError {
        if mail_tls::is_non_tls_reply(error) {
            self.connect_failure(
                "the server does not begin with TLS; set smtp_tls = starttls, or use port 465",
            )
        } else {
            self.connect_failure(&Chain(error).to_string())
        }
    }

    fn connect_failure(&self, why: &str) -> SendError {
        let message = format!("cannot connect to {} port {}: {why}", self.host, self.port);
        SendError::transient(&message)
    }
}

/// Describes a failed login. The server's text is omitted, because it may repeat the credentials.
fn login_failure(error: &smtp::Error) -> SendError {
    let why = match error.status() {
        Some(code) => format!("the server answered {code}"),
        None if error.is_client() => "the server supports neither PLAIN nor LOGIN".to_owned(),
        None => "no valid response".to_owned(),
    };
    SendError::transient(&format!("SMTP login failed: {why}"))
}

fn parse_smtp_host(settings: &NotifySettings) -> Result<String, Problem> {
    let Some(text) = settings.smtp_host.as_deref() else {
        return Err(invalid(&NotifySettings::smtp_host, "required with mail_to"));
    };
    let expected = "expected a host name or IP address; the port is smtp_port";
    host_in(text).ok_or_else(|| invalid(&NotifySettings::smtp_host, expected))
}

/// Parses a mail address from an option. The address must be printable ASCII without spaces.
fn parse_address(option: &OptionSpec, text: &str) -> Result<Address, Problem> {
    let is_plain =
        text.len() <= ADDRESS_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && let Ok(address) = text.parse() {
        return Ok(address);
    }
    let expected = "a plain ASCII address such as ops@example.org";
    Err(invalid(option, format!("{text:?} is not {expected}")))
}

/// Combines the SMTP user and password. They must be set together, and require TLS.
fn build_credentials(
    settings: &NotifySettings,
    password: Option<&Secret>,
) -> Result<Option<Credentials>, Problem> {
    match (&settings.smtp_user, password) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(invalid(
            &NotifySettings::smtp_user,
            "required with smtp_password_file",
        )),
        (Some(_), None) => Err(invalid(
            &NotifySettings::smtp_password_file,
            "required with smtp_user",
        )),
        (Some(user), Some(password)) => {
            if settings.smtp_tls == SmtpTls::None {
                return Err(invalid(
                    &NotifySettings::smtp_tls,
                    "a login requires starttls or implicit",
                ));
            }
            Ok(Some((user, password.expose()).into()))
        }
    }
}

/// Returns the `EHLO` name for this host, or None if `host` is neither an IP address nor a DNS name with a dot.
fn ehlo_name_for(host: &str) -> Option<ClientId> {
    if let Ok(address) = host.parse() {
        return Some(address_literal(address));
    }
    let is_full_name = is_dns_name(host) && host.contains('.');
    is_full_name.then(|| ClientId::Domain(host.to_owned()))
}

fn address_literal(address: IpAddr) -> ClientId {
    match address {
        IpAddr::V4(address) => ClientId::Ipv4(address),
        IpAddr::V6(address) => ClientId::Ipv6(address),
    }
}
