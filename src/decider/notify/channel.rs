//! Builds the notification channels from the options, and makes a single delivery attempt on a channel.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_config::spec::OptionSpec;
use ha_config::{EventSeverity, NotifySettings, Problem};
use ha_fence::secret_file;
use ha_model::{Secret, closed_list};
use reqwest::Url;

use super::error::{SendError, invalid};
use super::mail::{self, Relay};
use super::message::Notification;
use super::webhook::Webhook;

closed_list! {
    /// The kinds of channel.
    pub(crate) Medium {
        Mail = "mail";
        Webhook = "webhook";
    }
}

/// A notification channel: the webhook, or one mail recipient. Each recipient is a separate channel, so that one full
/// mailbox cannot delay mail to the other recipients.
#[derive(Clone)]
pub(crate) struct Channel {
    target: Target,
    timeout: Duration,
    min_severity: EventSeverity,
}

#[derive(Clone)]
enum Target {
    Mail(Arc<Relay>, lettre::Address),
    Webhook(Arc<Webhook>),
}

impl Channel {
    /// Validates the options and reads the files that they name, with blocking I/O. No server is contacted. `host` is
    /// this machine's host name.
    pub(crate) fn load_all(
        settings: &NotifySettings,
        host: &str,
    ) -> Result<Vec<Channel>, Vec<Problem>> {
        let mut targets = Vec::new();
        let mut problems = Vec::new();
        for loaded in [load_mail(settings, host), load_webhook(settings)] {
            match loaded {
                Ok(more) => targets.extend(more),
                Err(problem) => problems.push(problem),
            }
        }
        let is_web_address = |url: &String| {
            Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
        };
        if !settings.dashboard_url.iter().all(is_web_address) {
            let why = "expected an address such as https://ha.example.org:8780";
            problems.push(invalid(&NotifySettings::dashboard_url, why));
        }
        if !problems.is_empty() {
            return Err(problems);
        }

        let channel = |target| Channel {
            timeout: settings.notification_timeout,
            min_severity: match target {
                Target::Mail(..) => settings.mail_min_severity,
                Target::Webhook(_) => settings.webhook_min_severity,
            },
            target,
        };
        Ok(targets.into_iter().map(channel).collect())
    }

    /// Whether an event of this severity is sent on the channel.
    pub(crate) fn takes(&self, severity: EventSeverity) -> bool {
        severity as u8 >= self.min_severity as u8
    }

    /// Returns the channel's name for logs and the database. It contains no secret.
    pub(crate) fn name(&self) -> String {
        match &self.target {
            Target::Mail(_, recipient) => format!("mail:{recipient}"),
            Target::Webhook(_) => "webhook".to_owned(),
        }
    }

    pub(crate) fn medium(&self) -> Medium {
        match self.target {
            Target::Mail(..) => Medium::Mail,
            Target::Webhook(_) => Medium::Webhook,
        }
    }

    /// Makes one delivery attempt, which ends within the timeout.
    pub(crate) async fn send(&self, notification: &Notification) -> Result<(), SendError> {
        let attempt = async {
            match &self.target {
                Target::Mail(relay, recipient) => relay.send(recipient, notification).await,
                Target::Webhook(webhook) => webhook.send(notification).await,
            }
        };
        let result = tokio::time::timeout(self.timeout, attempt).await;
        result.unwrap_or_else(|_| {
            let message = format!("timed out after {} s", self.timeout.as_secs_f64());
            Err(SendError::transient(&message))
        })
    }
}

/// Returns one target per recipient, or none if mail is not configured.
fn load_mail(settings: &NotifySettings, host: &str) -> Result<Vec<Target>, Problem> {
    let recipients = mail::recipients(settings)?;
    if recipients.is_empty() {
        if settings.smtp_host.is_some() {
            return Err(invalid(&NotifySettings::mail_to, "required with smtp_host"));
        }
        return Ok(Vec::new());
    }
    let path = settings.smtp_password_file.as_deref();
    let password = read_secret(&NotifySettings::smtp_password_file, path)?;
    let relay = Arc::new(Relay::new(settings, host, password.as_ref())?);
    let target = |recipient| Target::Mail(Arc::clone(&relay), recipient);
    Ok(recipients.into_iter().map(target).collect())
}

/// Returns the webhook as the only target, or none if it is not configured.
fn load_webhook(settings: &NotifySettings) -> Result<Vec<Target>, Problem> {
    let path = settings.webhook_url_file.as_deref();
    let Some(url) = read_secret(&NotifySettings::webhook_url_file, path)? else {
        return Ok(Vec::new());
    };
    let webhook = Webhook::new(&url, settings.webhook_ca_file.as_deref())?;
    Ok(vec![Target::Webhook(Arc::new(webhook))])
}

/// Reads a secret from a file. The file must contain exactly one line and must not be accessible to other users.
/// Returns None if no file is configured. `option` names the setting in an error.
fn read_secret(option: &OptionSpec, path: Option<&Path>) -> Result<Option<Secret>, Problem> {
    let Some(path) = path else { return Ok(None) };
    let unusable = |why: &str| invalid(option, format!("cannot use {}: {why}", path.display()));
    let contents = secret_file::read(path).map_err(|error| unusable(&error.to_string()))?;
    if let Some(permission_problem) = contents.exposure {
        return Err(unusable(&permission_problem));
    }
    let line = secret_file::secret_in(&contents.text);
    if line.is_empty() || line.contains('\n') {
        return Err(unusable("it must contain exactly one line"));
    }
    Ok(Some(Secret::new(line)))
}
