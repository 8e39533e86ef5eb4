//! Whether an address lies below one of `member_folders`.

use anyhow::ensure;
use convoy_common::redaction::redacted;

const SCHEMES: [&str; 5] = ["s3://", "gs://", "https://", "http://", "hf://"];

/// An entry of `member_folders`, ending in a slash so that only whole names match.
pub(super) fn prefix(entry: &str) -> anyhow::Result<String> {
    ensure!(
        SCHEMES.iter().any(|scheme| entry.starts_with(scheme)) && !entry.contains(['?', '#']),
        "member_folders has {:?}: an address there begins with one of {}, and has no query",
        redacted(entry),
        SCHEMES.join(", ")
    );
    Ok(format!("{}/", entry.strip_suffix('/').unwrap_or(entry)))
}

/// `prefix` is one of [`prefix`].
pub(super) fn is_within(address: &str, prefix: &str) -> bool {
    let path = address.split_once('?').map_or(address, |(path, _)| path);
    let path = format!("{path}/");
    path.strip_prefix(prefix)
        .is_some_and(|rest| !may_climb(rest))
}

/// Whether a client or a server may find a `..` in it. URL parsers drop tabs, line ends and closing
/// spaces, take `\` for `/`, and decode dots; patterns in braces may put dots together.
fn may_climb(path: &str) -> bool {
    const ENCODED: [&str; 4] = ["%2e", "%2f", "%5c", "%25"];
    let lower = path.to_ascii_lowercase();
    let is_dots = |part: &str| {
        let mut pieces = part.split(['{', '}', ',', ';', '#', ' ']);
        pieces.any(|piece| piece == "..") || part.starts_with(".{")
    };
    path.contains(|letter: char| letter == '\\' || letter.is_control())
        || ENCODED.iter().any(|encoded| lower.contains(encoded))
        || path.split('/').any(is_dots)
}
