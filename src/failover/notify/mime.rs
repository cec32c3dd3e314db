//! Encodes a notification as a 7-bit mail (RFC 5322, with RFC 2045 and RFC 2047 for other text).
//!
//! Pure: no I/O and no clock.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lettre::Address;

use super::message::Notification;
use crate::model::UtcTime;

/// The longest line that SMTP allows. A body with a longer one is encoded.
const LINE_BYTES_MAX: usize = 998;

/// The number of input bytes per base64 line of 76 characters.
const BODY_CHUNK_BYTES: usize = 57;

/// The number of input bytes per encoded word, so that a line with `Subject: ` stays within 76 characters.
const WORD_CHUNK_BYTES: usize = 39;

pub(super) fn encode(
    notification: &Notification,
    from: &Address,
    to: &Address,
    now: UtcTime,
) -> String {
    let (encoding, body) = body(&notification.body());
    let date = jiff::Timestamp::from_microsecond(now.unix_micros()).unwrap_or_default();
    let headers = [
        format!("Date: {}", date.strftime("%a, %d %b %Y %H:%M:%S +0000")),
        format!("From: {from}"),
        format!("To: {to}"),
        format!("Subject: {}", header(&notification.subject())),
        format!("Message-ID: <{}@{}>", notification.id, from.domain()),
        "Auto-Submitted: auto-generated".to_owned(),
        "MIME-Version: 1.0".to_owned(),
        "Content-Type: text/plain; charset=utf-8".to_owned(),
        format!("Content-Transfer-Encoding: {encoding}"),
    ];
    format!("{}\r\n\r\n{body}", headers.join("\r\n"))
}

/// Text that looks like an encoded word is encoded too, or the reader would decode it.
fn header(mut text: &str) -> String {
    if is_plain(text) && !text.contains("=?") {
        return text.to_owned();
    }
    let mut words = Vec::new();
    while !text.is_empty() {
        let (word, rest) = text.split_at(text.floor_char_boundary(WORD_CHUNK_BYTES));
        words.push(format!("=?utf-8?b?{}?=", STANDARD.encode(word)));
        text = rest;
    }
    words.join("\r\n ")
}

fn body(text: &str) -> (&'static str, String) {
    let canonical = text.replace('\n', "\r\n");
    if text.split('\n').all(is_plain) {
        return ("7bit", canonical);
    }
    let chunks = canonical.as_bytes().chunks(BODY_CHUNK_BYTES);
    let lines = chunks.map(|chunk| STANDARD.encode(chunk) + "\r\n");
    ("base64", lines.collect())
}

fn is_plain(line: &str) -> bool {
    line.len() <= LINE_BYTES_MAX && line.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}
