//! Builds the body of a webhook request in each supported format. For chat services, text from
//! users is escaped so that it can never become markup, a link or a mention.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use convoy_common::config::WebhookFormat;
use convoy_status::Event;
use serde_json::{Value, json};

use crate::random::random_u64;

/// The lowest limit among the chat services: Discord allows 2,000 characters, Slack 3,000 per
/// block, and Teams 28 kB in all.
const MAX_TEXT_BYTES: usize = 2_000;

/// Discord's message flag that turns off link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

#[derive(Debug)]
pub(super) struct Message {
    /// Identifies the message to the receiver. It is the same in every attempt, whichever
    /// coordinator makes it.
    pub(super) id: String,
    pub(super) time: SystemTime,
    cluster_name: String,
    kind: String,
    text: String,
    data: Value,
}

impl Message {
    pub(super) fn new(cluster_name: &str, event: &Event) -> Self {
        let text = match (&event.job, &event.not_finite) {
            // The text of an event about a non-finite step is the only one that doesn't name its
            // job.
            (Some(job), Some(_)) => format!("job {job}: {}", event.text),
            _ => event.text.clone(),
        };
        Self {
            // The id includes the time, because event numbers repeat in other clusters and after a
            // recovery from a backup.
            id: format!("event_{}_{}", event.number, event.unix_ms),
            time: UNIX_EPOCH + Duration::from_millis(event.unix_ms),
            cluster_name: cluster_name.to_owned(),
            kind: event.kind.clone(),
            text,
            data: json!(event),
        }
    }

    pub(super) fn test(cluster_name: &str) -> Self {
        let text = "this is a test message from Convoy";
        Self {
            id: format!("test_{:016x}", random_u64()),
            time: SystemTime::now(),
            cluster_name: cluster_name.to_owned(),
            kind: "test".to_owned(),
            text: text.to_owned(),
            data: json!({ "text": text }),
        }
    }

    pub(super) fn body(&self, format: WebhookFormat) -> Value {
        match format {
            WebhookFormat::Json => json!({
                "id": self.id,
                "type": self.kind,
                "timestamp": humantime::format_rfc3339_millis(self.time).to_string(),
                "cluster": self.cluster_name,
                "data": self.data,
            }),
            WebhookFormat::Slack => {
                let text = self.line(escape_for_slack);
                let plain_text = json!({ "type": "plain_text", "text": text, "emoji": false });
                // The block is displayed, and `text` appears in notifications.
                json!({
                    "blocks": [{ "type": "section", "text": plain_text }],
                    "text": text,
                    "mrkdwn": false,
                    "parse": "none",
                    "unfurl_links": false,
                    "unfurl_media": false,
                })
            }
            WebhookFormat::Discord => json!({
                "content": self.line(escape_for_discord),
                "allowed_mentions": { "parse": [] },
                "flags": SUPPRESS_EMBEDS,
            }),
            WebhookFormat::Teams => {
                // Unlike a `TextBlock`, a `TextRun` is not read as Markdown.
                let run = json!({ "type": "TextRun", "text": self.line(String::from) });
                let card = json!({
                    "type": "AdaptiveCard",
                    "version": "1.2",
                    "body": [{ "type": "RichTextBlock", "inlines": [run] }],
                });
                let content_type = "application/vnd.microsoft.card.adaptive";
                json!({
                    "type": "message",
                    "attachments": [{ "contentType": content_type, "content": card }],
                })
            }
        }
    }

    /// The text as one escaped line of at most [`MAX_TEXT_BYTES`], never cut within an escape.
    fn line(&self, escape: fn(char) -> String) -> String {
        let text = format!("[{}] {}", self.cluster_name, self.text);
        let mut line = String::new();
        for escaped in text.replace(char::is_control, " ").chars().map(escape) {
            if line.len() + escaped.len() + '…'.len_utf8() > MAX_TEXT_BYTES {
                return line + "…";
            }
            line += &escaped;
        }
        line
    }
}

fn escape_for_slack(character: char) -> String {
    match character {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        other => other.to_string(),
    }
}

fn escape_for_discord(character: char) -> String {
    match character.is_ascii_punctuation() {
        true => format!("\\{character}"),
        false => character.to_string(),
    }
}
