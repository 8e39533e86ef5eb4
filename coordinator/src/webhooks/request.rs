//! Signs and posts one message, as the Standard Webhooks specification describes.
//!
//! The address and the secret are read for each request, so they can be replaced without a restart.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use convoy_common::config::WebhookConfig;
use convoy_common::diagnostic::Diagnostic;
use convoy_stores::{PostError, post_json};
use ring::hmac;
use tokio::sync::oneshot;

use super::message::Message;

/// The timeout for a whole request.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The size limit for a URL or secret file. Teams has the longest URLs, at a few hundred bytes.
const MAX_FILE_BYTES: u64 = 4_096;

/// The minimum key length in the Standard Webhooks specification.
const MIN_KEY_BYTES: usize = 24;

/// Checks that each webhook's files contain a valid URL and, if configured, a valid secret.
///
/// # Errors
/// Returns the error for the first webhook that fails the check.
pub fn check_webhook_files(configs: &[WebhookConfig]) -> anyhow::Result<()> {
    for config in configs {
        read_files(config).with_context(|| format!("webhook {}", config.name))?;
    }
    Ok(())
}

pub(super) async fn send(config: &WebhookConfig, message: &Message) -> Result<(), PostError> {
    let (id, body) = (message.id.clone(), message.body(config.format).to_string());
    let (config, (sender, result)) = (config.clone(), oneshot::channel());
    // Use a thread of its own, because a shutdown would wait for the runtime's blocking pool.
    let thread = thread::Builder::new().spawn(move || drop(sender.send(post(&config, id, &body))));
    thread.map_err(|error| PostError::NoResponse(format!("cannot start a thread: {error}")))?;
    let panicked = |_| {
        Err(PostError::NoResponse(
            Diagnostic::bug("the request panicked").to_string(),
        ))
    };
    result.await.unwrap_or_else(panicked)
}

fn post(config: &WebhookConfig, id: String, body: &str) -> Result<(), PostError> {
    let unusable = |error| PostError::NoResponse(format!("{error:#}"));
    let (url, key) = read_files(config).map_err(unusable)?;
    let timestamp = convoy_access::unix_seconds();
    let signature = key.map(|key| ("webhook-signature", sign(&key, &id, timestamp, body)));
    let mut headers = vec![
        ("webhook-id", id),
        ("webhook-timestamp", timestamp.to_string()),
    ];
    headers.extend(signature);
    match post_json(&url, &headers, body, TIMEOUT) {
        // Replace the HTTP client's message, which says only "timeout: global".
        Err(PostError::NoResponse(reason)) if reason.starts_with("timeout") => {
            let reason = format!("no answer within {} s", TIMEOUT.as_secs());
            Err(PostError::NoResponse(reason))
        }
        result => result,
    }
}

pub(super) fn sign(key: &hmac::Key, id: &str, timestamp: u64, body: &str) -> String {
    let tag = hmac::sign(key, format!("{id}.{timestamp}.{body}").as_bytes());
    format!("v1,{}", BASE64.encode(tag))
}

/// Reads the webhook's URL and signing key. Errors name the configuration key instead of the file's
/// path, because an admin may have put the secret URL itself there by mistake.
pub(super) fn read_files(config: &WebhookConfig) -> anyhow::Result<(String, Option<hmac::Key>)> {
    let url = read_line(&config.url_file).context("cannot read its url_file")?;
    ensure!(
        url.starts_with("https://") || url.starts_with("http://"),
        "its url_file must contain a single URL that begins with https:// or http://"
    );
    let Some(secret_file) = &config.secret_file else {
        return Ok((url, None));
    };
    let secret = read_line(secret_file).context("cannot read its secret_file")?;
    let key = secret
        .strip_prefix("whsec_")
        .and_then(|key| BASE64.decode(key).ok());
    let key = key.filter(|key| key.len() >= MIN_KEY_BYTES).context(
        "its secret_file has no valid key; make one with: echo whsec_$(head -c 32 /dev/urandom | base64)",
    )?;
    Ok((url, Some(hmac::Key::new(hmac::HMAC_SHA256, &key))))
}

fn read_line(path: &Path) -> anyhow::Result<String> {
    let metadata = fs::metadata(path)?;
    ensure!(
        metadata.is_file() && metadata.len() <= MAX_FILE_BYTES,
        "the path must be a regular file of at most {MAX_FILE_BYTES} bytes"
    );
    let text = io::read_to_string(File::open(path)?.take(MAX_FILE_BYTES))?;
    let line = text.trim();
    ensure!(
        !line.contains(char::is_whitespace),
        "the file must contain a single line without spaces"
    );
    Ok(line.to_owned())
}
