//! Builds the JSON body of a webhook request. The format depends on the chat service, which is detected from the URL.
//!
//! Pure: no I/O and no clock.

use reqwest::Url;
use serde_json::{Map, Value, json};

use super::message::Notification;

/// Maximum size of the text, because chat servers truncate or reject long messages. Events that do not fit are counted
/// but not shown.
const TEXT_BYTES_MAX: usize = 3500;

pub(super) fn body(url: &Url, notification: &Notification) -> Value {
    let path = url.path();
    // Google Chat refuses fields that it does not know.
    if path.starts_with("/v1/spaces/") && path.ends_with("/messages") {
        return json!({"text": fitting_paragraphs(notification, escape_for_google).join("\n\n")});
    }
    let text = fitting_paragraphs(notification, escape).join("\n\n");
    let mut body = Map::new();
    body.insert("id".to_owned(), json!(notification.id));
    body.insert("decider".to_owned(), json!(notification.decider));
    body.insert("text".to_owned(), json!(text));
    body.insert("events".to_owned(), json!(notification.events));
    // A Teams workflow accepts any JSON, but shows only cards.
    if path.contains("/workflows/") && path.contains("/triggers/") {
        body.insert("type".to_owned(), json!("message"));
        body.insert(
            "attachments".to_owned(),
            json!([adaptive_card(notification)]),
        );
    }
    body.into()
}

/// An Adaptive Card. Unlike a `TextBlock`, a `TextRun` is not read as Markdown.
fn adaptive_card(notification: &Notification) -> Value {
    let mut blocks = Vec::new();
    for paragraph in fitting_paragraphs(notification, str::to_owned) {
        for (number, line) in paragraph.lines().enumerate() {
            let (weight, spacing) = if number == 0 {
                ("Bolder", "Default")
            } else {
                ("Default", "None")
            };
            let run = json!({"type": "TextRun", "text": line.trim_start(), "weight": weight});
            blocks.push(json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]}));
        }
    }
    json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "content": {"type": "AdaptiveCard", "version": "1.2", "body": blocks},
    })
}

/// Returns the subject and as many event paragraphs as fit in [`TEXT_BYTES_MAX`].
fn fitting_paragraphs(notification: &Notification, escape: fn(&str) -> String) -> Vec<String> {
    let mut shown = vec![escape(&notification.subject())];
    let paragraphs = notification.paragraphs();
    for (index, paragraph) in paragraphs.iter().enumerate() {
        let paragraph = escape(paragraph);
        let bytes: usize = shown.iter().map(|text| text.len() + "\n\n".len()).sum();
        // The first event is shown even if it is too long.
        if index > 0 && bytes + paragraph.len() > TEXT_BYTES_MAX {
            let more = paragraphs.len() - index;
            shown.push(format!("And {more} more; run compute-ha incidents"));
            break;
        }
        shown.push(paragraph);
    }
    shown
}

/// Escapes Slack's `<!channel>` and `<URL|label>`, other servers' `@all`, and Markdown's `[label](URL)`.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', "\u{ff20}")
        .replace("](", "] (")
}

/// Escapes `<users/all>` and `<URL|label>` with full-width brackets, because Google Chat has no HTML entities.
fn escape_for_google(text: &str) -> String {
    text.replace('<', "\u{ff1c}").replace('>', "\u{ff1e}")
}
