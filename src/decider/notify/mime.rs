//! Encodes a notification as a 7-bit mail.
//!
//! Pure: no I/O and no clock.

use std::time::SystemTime;

use email_encoding::headers::rfc2047;
use email_encoding::headers::writer::EmailWriter;
use ha_model::UtcTime;
use lettre::message::SinglePart;
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::{Address, Message};

use super::message::Notification;

pub(super) fn encode(
    notification: &Notification,
    from: &Address,
    to: &Address,
    now: UtcTime,
) -> Result<Message, lettre::error::Error> {
    let date = jiff::Timestamp::from_microsecond(now.unix_micros()).unwrap_or_default();
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    Message::builder()
        .date(SystemTime::try_from(date).unwrap_or(SystemTime::UNIX_EPOCH))
        .from(from.clone().into())
        .to(to.clone().into())
        .raw_header(subject_header(notification.subject()))
        .message_id(Some(format!("<{}@{}>", notification.id, from.domain())))
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .singlepart(SinglePart::plain(notification.body()))
}

/// Builds the subject header. Text that looks like an RFC 2047 encoded word must itself be encoded, or the mail client
/// would decode it. The `lettre` crate does not handle this case.
fn subject_header(text: String) -> HeaderValue {
    let name = HeaderName::new_from_ascii_str("Subject");
    if !text.contains("=?") {
        return HeaderValue::new(name, text);
    }
    let mut encoded = String::new();
    // Writing to a string cannot fail.
    let _ = rfc2047::encode(
        &text,
        &mut EmailWriter::new(&mut encoded, "Subject: ".len(), 0, false),
    );
    HeaderValue::dangerous_new_pre_encoded(name, text, encoded)
}
