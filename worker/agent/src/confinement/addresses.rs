//! Checks whether a URL is under one of the prefixes that the agent's `member_folders` or
//! `member_buckets` setting opens to non-admin users.

use anyhow::ensure;
use convoy_common::redaction::redacted;

const SCHEMES: [&str; 5] = ["s3://", "gs://", "https://", "http://", "hf://"];

/// Validates a URL prefix from the configuration and gives it a trailing slash, so that only whole
/// path segments match.
pub(super) fn parse_prefix(entry: &str) -> anyhow::Result<String> {
    ensure!(
        SCHEMES.iter().any(|scheme| entry.starts_with(scheme)) && !entry.contains(['?', '#']),
        "invalid URL {:?} in member_folders or member_buckets: it must begin with one of {} and \
         have no query string or fragment",
        redacted(entry),
        SCHEMES.join(", ")
    );
    Ok(format!("{}/", entry.strip_suffix('/').unwrap_or(entry)))
}

/// Whether `address` is at or below `prefix`, which must come from [`parse_prefix`].
pub(super) fn is_within(address: &str, prefix: &str) -> bool {
    let path = address.split_once('?').map_or(address, |(path, _)| path);
    let path = format!("{path}/");
    path.strip_prefix(prefix)
        .is_some_and(|rest| !may_contain_traversal(rest))
}

/// Whether a client or server could interpret part of `path` as `..`. URL parsers drop tabs,
/// newlines and trailing spaces, treat `\` as `/`, and percent-decode dots; brace patterns can join
/// dots.
fn may_contain_traversal(path: &str) -> bool {
    const ENCODED: [&str; 4] = ["%2e", "%2f", "%5c", "%25"];
    let lower = path.to_ascii_lowercase();
    let may_be_dot_dot = |part: &str| {
        let mut pieces = part.split(['{', '}', ',', ';', '#', ' ']);
        pieces.any(|piece| piece == "..") || part.starts_with(".{")
    };
    path.contains(|letter: char| letter == '\\' || letter.is_control())
        || ENCODED.iter().any(|encoded| lower.contains(encoded))
        || path.split('/').any(may_be_dot_dot)
}
