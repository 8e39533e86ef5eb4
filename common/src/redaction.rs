//! Removes secrets from URLs and job specs before they are displayed or logged.

mod arguments;
mod tokens;

use std::path::{Path, PathBuf};

use serde_json::Value;

pub use self::arguments::{AmbiguousArgument, ambiguous_arguments};
pub use self::tokens::has_known_token;
use crate::inputs::Digest;

/// Replaces the value of a secret variable in a [`redacted_spec`].
const HIDDEN: &str = "(hidden)";
/// Replaces every value of `[env]` in a [`masked_spec`]. No valid spec has this value.
pub const MASK: &str = "(masked)";
/// Name suffixes that mark a variable as secret, as in `HF_TOKEN` or `PGPASSWORD`.
const SECRET_SUFFIXES: [&str; 4] = ["TOKEN", "KEY", "SECRET", "PASSWORD"];
/// These mark a secret only as the whole last word of a name, as in `DB_AUTH` but not `OAUTH`.
const SECRET_LAST_WORDS: [&str; 9] = [
    "AUTH",
    "CREDENTIAL",
    "CREDENTIALS",
    "DSN",
    "PASS",
    "PASSPHRASE",
    "PASSWD",
    "PWD",
    "WEBHOOK",
];
/// Separates several paths or URLs in one value of a spec, as in WebDataset.
pub(crate) const LIST_SEPARATOR: &str = "::";

/// Strips a URL's query and user info, either of which may grant access. Other text is unchanged.
#[must_use]
pub fn redacted(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once("://") else {
        return address.to_owned();
    };
    let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
    let has_bad_port = !authority.ends_with(']')
        && (authority.rsplit_once(':')).is_some_and(|(_, port)| port.parse::<u16>().is_err());
    // The user info normally ends at the authority's last `@`. But a password may contain a slash,
    // as in `https://user:pa/ss@host`, which makes `user:pa` look like a host with a bad port. In
    // that case, look for the `@` beyond the authority.
    let user_info_end = (authority.rfind('@')).or_else(|| rest.find('@').filter(|_| has_bad_port));
    let rest = &rest[user_info_end.map_or(0, |at| at + 1)..];
    let rest = rest.split_once('?').map_or(rest, |(path, _)| path);
    format!("{scheme}://{rest}")
}

/// Applies [`redacted`] to a spec path, which may be a URL.
#[must_use]
pub fn redacted_path(path: &Path) -> PathBuf {
    path.to_str()
        .map_or_else(|| path.to_path_buf(), |text| redacted(text).into())
}

/// A spec's JSON with all URLs [`redacted`] and the secrets in `[env]` and in arguments hidden.
/// `None` if there is nothing to hide.
#[must_use]
pub fn redacted_spec(json: &str) -> Option<String> {
    let original: Value = serde_json::from_str(json).ok()?;
    let mut sanitized = original.clone();
    redact_addresses(&mut sanitized);
    let variables = sanitized.get_mut("env").and_then(Value::as_object_mut);
    for (name, value) in variables.into_iter().flatten() {
        let name = name.to_uppercase();
        let has_suffix = SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        if has_suffix || SECRET_LAST_WORDS.contains(&last_word(&name)) {
            *value = HIDDEN.into();
        }
    }
    arguments::hide(&mut sanitized, HIDDEN);
    (sanitized != original).then(|| sanitized.to_string())
}

fn last_word(name: &str) -> &str {
    let mut words = name.split(['-', '_', '.']).filter(|word| !word.is_empty());
    words.next_back().unwrap_or_default()
}

/// A spec's JSON for a bucket, from which the job can continue: all URLs are [`redacted`], and
/// secret arguments and every value of `[env]` are [`MASK`]. Returns `json` unchanged if there is
/// nothing to hide, and `{}` if it is invalid.
#[must_use]
pub fn masked_spec(json: &str) -> String {
    masked_with(json, |_| ())
}

/// A spec's JSON for users other than its owner and admins. It is a [`masked_spec`] in which the
/// digests of inputs are masked too.
#[must_use]
pub fn public_spec(json: &str) -> String {
    masked_with(json, mask_digests)
}

/// Whether `json` is a [`masked_spec`] that lacks a secret argument.
#[must_use]
pub fn has_masked_argument(json: &str) -> bool {
    let Ok(mut spec) = serde_json::from_str::<Value>(json) else {
        return false;
    };
    let masks = |spec: &Value| spec.to_string().matches(MASK).count();
    let before = masks(&spec);
    arguments::hide(&mut spec, HIDDEN);
    masks(&spec) < before
}

fn mask_digests(spec: &mut Value) {
    let mask = |value: &mut Value| {
        if let Some(Ok(digest)) = value.as_str().map(str::parse::<Digest>) {
            *value = digest.masked().to_string().into();
        }
    };
    if let Some(Value::Object(inputs)) = spec.get_mut("inputs") {
        inputs.values_mut().for_each(mask);
    }
    if let Some(Value::Array(versions)) = spec.pointer_mut("/fork/earlier_code") {
        let digests = versions
            .iter_mut()
            .filter_map(|code| code.get_mut("digest"));
        digests.for_each(mask);
    }
}

fn masked_with(json: &str, mask_more: impl FnOnce(&mut Value)) -> String {
    let Ok(original) = serde_json::from_str::<Value>(json) else {
        return "{}".to_owned();
    };
    let mut sanitized = original.clone();
    redact_addresses(&mut sanitized);
    let variables = sanitized.get_mut("env").and_then(Value::as_object_mut);
    for (_, value) in variables.into_iter().flatten() {
        *value = MASK.into();
    }
    arguments::hide(&mut sanitized, MASK);
    mask_more(&mut sanitized);
    match sanitized == original {
        true => json.to_owned(),
        false => sanitized.to_string(),
    }
}

/// Splits only before a URL or after the name of a shard, since an IPv6 address or a query may
/// contain the separator too.
#[must_use]
pub fn split_list(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (end, _) in text.match_indices(LIST_SEPARATOR) {
        let part = &text[start..end];
        let next = end + LIST_SEPARATOR.len();
        if is_shard_name(part) || starts_with_scheme(&text[next..]) {
            parts.push(part);
            start = next;
        }
    }
    parts.push(&text[start..]);
    parts
}

fn is_shard_name(text: &str) -> bool {
    let extension = text.rsplit_once('.').map(|(_, end)| end.to_lowercase());
    matches!(extension.as_deref(), Some("tar" | "parquet"))
}

fn starts_with_scheme(text: &str) -> bool {
    let rest = text.trim_start_matches(|character: char| character.is_ascii_alphanumeric());
    rest.starts_with("://")
}

fn redact_addresses(value: &mut Value) {
    match value {
        Value::String(text) => {
            let parts = split_list(text).into_iter().map(redacted);
            *text = Vec::from_iter(parts).join(LIST_SEPARATOR);
        }
        Value::Array(values) => values.iter_mut().for_each(redact_addresses),
        Value::Object(values) => values.values_mut().for_each(redact_addresses),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn redaction_removes_only_user_info_and_query() {
        for text in [
            "photos/what?.csv",
            "s3://bucket/a@b#c",
            "https://[::1]/a@b",
            "http://localhost:80/a@b",
        ] {
            assert_eq!(redacted(text), text);
        }
        assert_eq!(
            redacted("https://me:p@ss@example.com/a?x=@y"),
            "https://example.com/a"
        );
    }

    #[test]
    fn list_is_split_into_the_paths_that_were_joined() {
        for paths in [
            ["https://a/1.tar?download=1", "https://a/3.tar?download=1"],
            ["http://[::1]/1.tar?role=a::b", "http://[::1]/3.tar"],
            ["s3://a/first/", "s3://a/second/"],
            ["/a::b/1.TAR", "2.parquet"],
        ] {
            assert_eq!(split_list(&paths.join(LIST_SEPARATOR)), paths);
        }
    }

    #[test]
    fn masked_spec_hides_all_env_values_and_signatures() {
        let spec = |query: &str, value: &str| {
            let data = json!({"train": format!("https://example.com/a.tar{query}")});
            json!({"data": data, "env": {"HF_TOKEN": value, "ANYTHING": value}}).to_string()
        };
        assert_eq!(masked_spec(&spec("?sig=1", "secret")), spec("", MASK));
        let plain = r#"{"name": "toy", "env": {}}"#;
        assert_eq!(masked_spec(plain), plain);
        assert_eq!(masked_spec(r#"{"env": {"A": "secret""#), "{}");
    }

    #[test]
    fn public_spec_hides_secret_arguments_and_all_but_the_start_of_digests() {
        let spec = |digest: &str, token: &str| {
            let fork = json!({"earlier_code": [{"digest": digest}]});
            let python = json!({"arguments": ["--hub_token", token]});
            json!({"inputs": {"data": digest}, "fork": fork, "python": python}).to_string()
        };
        let original = spec(&"ab".repeat(32), "secret");
        let shown = public_spec(&original);
        assert_eq!(shown, spec(&format!("{:0<64}", "ab".repeat(6)), MASK));
        assert!(has_masked_argument(&shown) && !has_masked_argument(&original));
        assert_eq!(masked_spec(&original), spec(&"ab".repeat(32), MASK));
    }

    #[test]
    fn redacted_spec_hides_signatures_and_secret_variables() {
        let spec = |query: &str, token: &str| {
            let data =
                json!({"train": format!("https://example.com/a.tar{query}"), "test_share": 0.1});
            let env = json!({"HF_TOKEN": token, "AWS_SECRET_ACCESS_KEY": token, "PGPASSWORD": token,
                "HF_TOKEN_PATH": "a"});
            json!({"data": data, "env": env}).to_string()
        };
        assert_eq!(
            redacted_spec(&spec("?sig=1", "secret")),
            Some(spec("", HIDDEN))
        );
        assert_eq!(redacted_spec(r#"{"data": {"train": "what?"}}"#), None);
    }
}
