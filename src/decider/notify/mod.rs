//! Formats notifications, and sends them by mail or to a webhook.
//!
//! Each call makes one delivery attempt. Queueing and retries are implemented in `daemon::outbox`.
//!
//! | module | job |
//! |---|---|
//! | `channel` | validates the options, reads the secrets and limits an attempt's time |
//! | `message` | a notification's events and text |
//! | `mail`, `mime` | the SMTP session and the mail's encoding |
//! | `webhook` | the JSON body and its request |

mod channel;
mod error;
mod mail;
mod mail_tls;
mod message;
mod mime;
mod text;
mod webhook;
mod webhook_body;

pub(crate) use self::channel::{Channel, Medium};
pub(crate) use self::error::SendError;
pub(crate) use self::message::{
    Action, Event, Kind, Notification, OutageTotals, Remedy, fit_outages,
};
