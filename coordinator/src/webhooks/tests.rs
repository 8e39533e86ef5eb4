//! Tests of the formats, the signature, the files and the retry rules of webhooks.

use std::fs;
use std::time::Duration;

use convoy_common::config::{CoordinatorConfig, WebhookConfig, WebhookFormat};
use convoy_common::ids::JobId;
use convoy_state_machine::event::{Event, EventKind, EventSubject};
use convoy_stores::PostError;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::delivery::{is_repeat, retry_delay};
use super::message::Message;
use super::request::{check_webhook_files, read_files, sign};
use crate::api::status_event;

const MARKUP: &str = "<!channel> @everyone <@1>\n[a](https://b.example) *c* & d";

fn event(unix_ms: u64, kind: EventKind, job: &str) -> Event {
    let subject = EventSubject {
        job: Some(JobId::try_from(job.to_owned()).unwrap()),
        ..EventSubject::default()
    };
    Event::from_text(unix_ms, kind, String::new(), subject)
}

fn body(text: &str, format: WebhookFormat) -> Value {
    let mut event = status_event(7, event(1_500, EventKind::JobFailed, "a-1"));
    text.clone_into(&mut event.text);
    Message::new("lab", &event).body(format)
}

fn config(url: &str, secret: &str) -> (TempDir, WebhookConfig) {
    let folder = tempfile::tempdir().unwrap();
    let [url_file, secret_file] = ["url", "secret"].map(|name| folder.path().join(name));
    fs::write(&url_file, url).unwrap();
    fs::write(&secret_file, secret).unwrap();
    let config = json!({"name": "chat", "url_file": url_file, "secret_file": secret_file});
    (folder, serde_json::from_value(config).unwrap())
}

#[test]
fn signature_matches_the_test_vector_of_standard_webhooks() {
    let secret = concat!("whsec", "_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n");
    let (_folder, config) = config("http://127.0.0.1/\n", secret);
    let key = read_files(&config).unwrap().1.unwrap();
    let (id, body) = ("msg_p5jXN8AQM9LWM0D4loKWxJek", r#"{"test": 2432232314}"#);
    let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
    assert_eq!(sign(&key, id, 1_614_265_330, body), expected);
}

#[test]
fn json_has_the_event_as_the_status_api_shows_it() {
    let body = body(MARKUP, WebhookFormat::Json);
    assert_eq!(body["id"], "event_7_1500");
    assert_eq!(body["type"], "job-failed");
    assert_eq!(body["timestamp"], "1970-01-01T00:00:01.500Z");
    assert_eq!(body["cluster"], "lab");
    assert_eq!(body["data"]["job"], "a-1");
    assert_eq!(body["data"]["text"], MARKUP);
}

#[test]
fn markup_stays_text_in_every_chat_service() {
    let slack = body(MARKUP, WebhookFormat::Slack);
    let text = "[lab] &lt;!channel&gt; @everyone &lt;@1&gt; [a](https://b.example) *c* &amp; d";
    let block = json!({"type": "plain_text", "text": text, "emoji": false});
    assert_eq!(slack["blocks"], json!([{"type": "section", "text": block}]));
    assert_eq!(
        (&slack["text"], &slack["mrkdwn"]),
        (&json!(text), &json!(false))
    );

    let text =
        r"\[lab\] \<\!channel\> \@everyone \<\@1\> \[a\]\(https\:\/\/b\.example\) \*c\* \& d";
    let discord = json!({"content": text, "allowed_mentions": {"parse": []}, "flags": 4});
    assert_eq!(body(MARKUP, WebhookFormat::Discord), discord);

    let teams = body(MARKUP, WebhookFormat::Teams);
    let run = json!({"type": "TextRun", "text": format!("[lab] {}", MARKUP.replace('\n', " "))});
    let blocks = json!([{"type": "RichTextBlock", "inlines": [run]}]);
    assert_eq!(teams["attachments"][0]["content"]["body"], blocks);
}

#[test]
fn long_text_is_cut_between_escapes() {
    for (format, field, end) in [
        (WebhookFormat::Slack, "text", "&lt;…"),
        (WebhookFormat::Discord, "content", r"\<…"),
    ] {
        let body = body(&"<".repeat(3_000), format);
        let text = body[field].as_str().unwrap();
        assert!(text.len() <= 2_000 && text.ends_with(end), "{text}");
    }
}

#[test]
fn errors_about_settings_show_neither_address_nor_secret() {
    for (url, secret, expected) in [
        ("hooks.example/hidden", "", "begins with https://"),
        (
            "https://a/hidden\nhttps://b",
            "",
            "a single line without spaces",
        ),
        ("https://a/hidden", "whsec_hidden", "no valid key"),
    ] {
        let (_folder, config) = config(url, secret);
        let error = format!("{:#}", check_webhook_files(&[config]).unwrap_err());
        assert!(
            error.contains(expected) && !error.contains("hidden"),
            "{error}"
        );
    }
    let start = "id = 1\nlisten = '127.0.0.1:1'\ndata_dir = 'd'\n";
    let table = "[[webhooks]]\nname = 'a'\nurl_file = 'f'\n";
    for (more, expected) in [
        ("url = 'https://a/hidden'", "url_file"),
        ("events = ['job-done']", "job-failed"),
        (table, "another webhook has this name"),
    ] {
        let error = CoordinatorConfig::parse(&[start, table, more].concat(), "c.toml");
        let error = error.unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("hidden"),
            "{error}"
        );
    }
}

#[test]
fn rejected_message_is_dropped_after_ten_attempts_and_any_other_after_a_day() {
    let delay_s = |status, retry_after: Option<u64>, attempts, hours| {
        let retry_after = retry_after.map(Duration::from_secs);
        let error = PostError::Status {
            status,
            retry_after,
        };
        retry_delay(&error, attempts, Duration::from_hours(hours)).map(|delay| delay.as_secs())
    };
    let delays = [1, 2, 3, 9, 10].map(|attempts| delay_s(400, None, attempts, 0));
    assert_eq!(delays, [Some(1), Some(2), Some(4), Some(60), None]);
    assert_eq!(delay_s(410, None, 1, 0), None);
    assert_eq!(delay_s(429, Some(120), 1, 0), Some(120));
    assert_eq!(delay_s(500, None, 1_000, 23), Some(60));
    assert_eq!(delay_s(500, None, 1_000, 25), None);
    assert_eq!(
        delay_s(500, None, 1, 25),
        Some(1),
        "old messages get retries too"
    );
}

#[test]
fn step_that_is_not_finite_is_sent_only_after_an_hour_without_one() {
    let earlier = event(1_000, EventKind::StepNotFinite, "a-1");
    let repeats =
        |unix_ms, kind, job| is_repeat(&event(unix_ms, kind, job), [(1, &earlier)].into_iter());
    assert!(repeats(2_000, EventKind::StepNotFinite, "a-1"));
    assert!(!repeats(2_000, EventKind::StepNotFinite, "a-2"));
    assert!(!repeats(2_000, EventKind::JobFailed, "a-1"));
    assert!(!repeats(3_700_000, EventKind::StepNotFinite, "a-1"));
}
