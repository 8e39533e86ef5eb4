//! What is left of addresses and specs when they are shown to people or logged.

use std::path::{Path, PathBuf};

use serde_json::Value;

/// Stands for the value of a variable that is a secret.
const HIDDEN: &str = "(hidden)";
/// Stands for every value of `[env]` in a [`masked_spec`]. No valid spec has this value.
pub const MASK: &str = "(masked)";
/// The last words of the names of such variables: `HF_TOKEN`, `AWS_SECRET_ACCESS_KEY`.
const SECRET_WORDS: [&str; 4] = ["TOKEN", "KEY", "SECRET", "PASSWORD"];

/// The address without its query and its user info, either of which may grant access. Text that
/// is no address stays as it is.
#[must_use]
pub fn redacted(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once("://") else {
        return address.to_owned();
    };
    let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
    let has_bad_port = !authority.ends_with(']')
        && (authority.rsplit_once(':')).is_some_and(|(_, port)| port.parse::<u16>().is_err());
    // What looks like a bad port may be the start of a password with a slash in it.
    let user_info_end = (authority.rfind('@')).or_else(|| rest.find('@').filter(|_| has_bad_port));
    let rest = &rest[user_info_end.map_or(0, |at| at + 1)..];
    let rest = rest.split_once('?').map_or(rest, |(path, _)| path);
    format!("{scheme}://{rest}")
}

/// A path of a spec, which may be an address, [`redacted`].
#[must_use]
pub fn redacted_path(path: &Path) -> PathBuf {
    path.to_str()
        .map_or_else(|| path.to_path_buf(), |text| redacted(text).into())
}

/// The JSON of a spec with all addresses [`redacted`], and without the values of secrets in
/// `[env]`. None if it has nothing to hide.
#[must_use]
pub fn redacted_spec(json: &str) -> Option<String> {
    let whole: Value = serde_json::from_str(json).ok()?;
    let mut shown = whole.clone();
    redact_addresses(&mut shown);
    let variables = shown.get_mut("env").and_then(Value::as_object_mut);
    for (name, value) in variables.into_iter().flatten() {
        let last_word = name.rsplit('_').next().unwrap_or_default();
        if SECRET_WORDS.contains(&&*last_word.to_uppercase()) {
            *value = HIDDEN.into();
        }
    }
    (shown != whole).then(|| shown.to_string())
}

/// The JSON of a spec for those who are neither its owner nor an admin: all addresses [`redacted`],
/// and [`MASK`] for every value of `[env]`. It equals `json` if there is nothing to hide. Of text
/// that is no JSON, nothing is left.
#[must_use]
pub fn masked_spec(json: &str) -> String {
    let Ok(whole) = serde_json::from_str::<Value>(json) else {
        return "{}".to_owned();
    };
    let mut shown = whole.clone();
    redact_addresses(&mut shown);
    let variables = shown.get_mut("env").and_then(Value::as_object_mut);
    for (_, value) in variables.into_iter().flatten() {
        *value = MASK.into();
    }
    match shown == whole {
        true => json.to_owned(),
        false => shown.to_string(),
    }
}

fn redact_addresses(value: &mut Value) {
    match value {
        Value::String(text) => *text = redacted(text),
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
    fn redaction_leaves_what_is_no_secret() {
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
    fn masked_spec_has_no_value_of_env_and_no_signature() {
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
    fn spec_is_shown_without_signatures_and_tokens() {
        let spec = |query: &str, token: &str| {
            let data =
                json!({"train": format!("https://example.com/a.tar{query}"), "test_share": 0.1});
            let env =
                json!({"HF_TOKEN": token, "AWS_SECRET_ACCESS_KEY": token, "HF_TOKEN_PATH": "a"});
            json!({"data": data, "env": env}).to_string()
        };
        assert_eq!(
            redacted_spec(&spec("?sig=1", "secret")),
            Some(spec("", HIDDEN))
        );
        assert_eq!(redacted_spec(r#"{"data": {"train": "what?"}}"#), None);
    }
}
