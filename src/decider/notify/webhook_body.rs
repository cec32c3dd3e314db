//! Builds the JSON body of a webhook request. The format depends on the chat service, which is detected from the URL.
//!
//! Pure: no I/O and no clock.

use reqwest::Url;
use serde_json::{Map, Value, json};

use super::message::Notification;

/// Maximum size of the text, because chat servers truncate or reject long messages. Events that do not fit are counted
/// but not shown.
const TEXT_BYTES_MAX: usize = 3500;

// These characters look like `@`, `<` and `>`, but chat servers do not interpret them.
const FULL_WIDTH_AT: &str = "\u{ff20}";
const FULL_WIDTH_LESS_THAN: &str = "\u{ff1c}";
const FULL_WIDTH_GREATER_THAN: &str = "\u{ff1e}";

pub(super) fn build(url: &Url, notification: &Notification) -> Value {
    // Google Chat refuses fields that it does not know.
    if is_google_chat(url) {
        let text = fitting_paragraphs(notification, escape_for_google).join("\n\n");
        return json!({"text": text});
    }
    let text = fitting_paragraphs(notification, escape_chat_markup).join("\n\n");
    let mut body = Map::new();
    body.insert("id".to_owned(), json!(notification.id));
    body.insert("decider".to_owned(), json!(notification.decider));
    body.insert("cloud".to_owned(), json!(notification.cloud));
    body.insert(
        "severity".to_owned(),
        json!(notification.severity().to_string()),
    );
    body.insert("text".to_owned(), json!(text));
    body.insert("events".to_owned(), json!(notification.events));
    // A Teams workflow accepts any JSON, but shows only cards.
    if is_teams_workflow(url) {
        body.insert("type".to_owned(), json!("message"));
        body.insert(
            "attachments".to_owned(),
            json!([adaptive_card(notification)]),
        );
    }
    body.into()
}

fn is_google_chat(url: &Url) -> bool {
    url.path().starts_with("/v1/spaces/") && url.path().ends_with("/messages")
}

fn is_teams_workflow(url: &Url) -> bool {
    url.path().contains("/workflows/") && url.path().contains("/triggers/")
}

/// Builds an Adaptive Card for Microsoft Teams, with one block per line and each paragraph's first line in bold.
///
/// The text needs no escaping, because a `TextRun` is not read as Markdown.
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
fn escape_chat_markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', FULL_WIDTH_AT)
        .replace("](", "] (")
}

/// Escapes `<users/all>` and `<URL|label>` with full-width brackets, because Google Chat has no HTML entities.
fn escape_for_google(text: &str) -> String {
    text.replace('<', FULL_WIDTH_LESS_THAN)
        .replace('>', FULL_WIDTH_GREATER_THAN)
}
