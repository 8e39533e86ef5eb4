//! Hides the values of secret arguments and parameters, such as `--hub_token X`.

use serde_json::Value;

use super::{MASK, SECRET_LAST_WORDS, SECRET_SUFFIXES, has_known_token, last_word};

/// The keys of a spec that hold command lines, as JSON pointers.
const COMMAND_LINES: [&str; 3] = [
    "/command/arguments",
    "/command/restart_arguments",
    "/python/arguments",
];

/// After one of these words, `token` and `key` mean a word of a vocabulary or a field of a sample.
const ORDINARY_WORDS: &str = "BOS CAPTION CLASS CLS EOS IMAGE INPUT LABEL MASK MAX METRIC OUTPUT \
                              PAD PLACEHOLDER SEP SORT TARGET TEXT UNK";

/// After one of these words, `pass` means a round or a filter.
const ORDINARY_PASSES: &str = "BACKWARD BAND FIRST FORWARD HIGH LOW MULTI PER SECOND SINGLE TWO";

/// After one of these words, `token`, `key` and `pass` mean a credential.
const CREDENTIAL_WORDS: &str = "ACCESS API AUTH DB HF HUB PRIVATE SECRET WANDB";

/// Stands for the name of an argument that is secret because of its value.
const KNOWN_TOKEN: &str = "secret";

/// Gets the name and the value of a secret argument, and returns the text to put in its place.
type Mask<'a> = dyn FnMut(&str, &str) -> String + 'a;

/// An argument or parameter that is hidden because of its name, but may be an ordinary setting.
#[derive(Debug, PartialEq, Eq)]
pub struct AmbiguousArgument {
    pub name: String,
    pub value: String,
}

/// The secret arguments of a spec's JSON that are not clearly credentials, such as `--prompt_key`.
#[must_use]
pub fn ambiguous_arguments(json: &str) -> Vec<AmbiguousArgument> {
    let mut spec = serde_json::from_str(json).unwrap_or_default();
    let mut found = Vec::new();
    replace(&mut spec, &mut |name, value| {
        if secrecy(name) == Secrecy::Ambiguous {
            found.push(AmbiguousArgument {
                name: name.to_owned(),
                value: value.to_owned(),
            });
        }
        value.to_owned()
    });
    found
}

/// Replaces each secret value in the command lines and `python.parameters` of `spec` with `mask`.
pub(super) fn hide(spec: &mut Value, mask: &str) {
    replace(spec, &mut |_, _| mask.to_owned());
}

fn replace(spec: &mut Value, mask: &mut Mask<'_>) {
    for pointer in COMMAND_LINES {
        if let Some(Value::Array(arguments)) = spec.pointer_mut(pointer) {
            hide_in_command_line(arguments, mask);
        }
    }
    if let Some(parameters) = spec.pointer_mut("/python/parameters") {
        hide_in_parameters(parameters, mask);
    }
}

/// What the name of an argument says about its value.
#[derive(PartialEq, Eq)]
enum Secrecy {
    Ordinary,
    Ambiguous,
    Credential,
}

fn secrecy(name: &str) -> Secrecy {
    let name = name.to_uppercase();
    let ending = last_word(&name);
    let mut suffixes = SECRET_SUFFIXES.iter();
    let (stem, ordinary_words) = match suffixes.find_map(|suffix| name.strip_suffix(suffix)) {
        Some(stem) => (stem, ORDINARY_WORDS),
        None if ending == "PASS" => (name.trim_end_matches(ending), ORDINARY_PASSES),
        None if SECRET_LAST_WORDS.contains(&ending) => return Secrecy::Credential,
        None => return Secrecy::Ordinary,
    };
    let qualifier = last_word(stem);
    let is_password = name.ends_with("SECRET") || name.ends_with("PASSWORD");
    if is_among(ordinary_words, qualifier) {
        Secrecy::Ordinary
    } else if is_password || is_among(CREDENTIAL_WORDS, qualifier) {
        Secrecy::Credential
    } else {
        Secrecy::Ambiguous
    }
}

fn is_among(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|other| other == word)
}

fn is_secret_name(name: &str) -> bool {
    secrecy(name) != Secrecy::Ordinary
}

/// A masked value counts too, so that a masked spec shows that it lacks one.
fn is_secret_value(text: &str) -> bool {
    text == MASK || has_known_token(text)
}

/// Whether the next word is this flag's secret value, unless it is a flag itself.
fn is_secret_flag(word: &str) -> bool {
    word.starts_with('-') && !word.contains('=') && is_secret_name(word)
}

fn hide_in_command_line(arguments: &mut [Value], mask: &mut Mask<'_>) {
    let mut previous_flag: Option<String> = None;
    for argument in arguments {
        let Value::String(text) = argument else {
            continue;
        };
        if let Some(flag) = previous_flag.take().filter(|_| !text.starts_with("--")) {
            *text = mask(&flag, text);
            continue;
        }
        previous_flag = is_secret_flag(text).then(|| text.clone());
        *text = hide_in_words(text, mask);
    }
}

/// Handles `name=value`, and a whole command line in one argument, as after `sh -c`.
fn hide_in_words(text: &str, mask: &mut Mask<'_>) -> String {
    let mut shown = String::new();
    let mut previous_flag = None;
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        if word.is_empty() {
            shown.push_str(piece);
            continue;
        }
        let assignment = word.split_once('=');
        if let Some(flag) = previous_flag.filter(|_| !word.starts_with("--")) {
            shown.push_str(&mask(flag, word));
        } else if let Some((name, value)) = assignment.filter(|(name, _)| is_secret_name(name)) {
            shown.push_str(&format!("{name}={}", mask(name, value)));
        } else if is_secret_value(word) {
            shown.push_str(&mask(KNOWN_TOKEN, word));
        } else {
            shown.push_str(word);
        }
        shown.push_str(&piece[word.len()..]);
        previous_flag = is_secret_flag(word).then_some(word);
    }
    shown
}

fn hide_in_parameters(parameters: &mut Value, mask: &mut Mask<'_>) {
    for (name, value) in parameters.as_object_mut().into_iter().flatten() {
        match value.as_str() {
            Some(text) if is_secret_name(name) => *value = mask(name, text).into(),
            Some(text) if is_secret_value(text) => *value = mask(KNOWN_TOKEN, text).into(),
            Some(_) | None => hide_in_parameters(value, mask),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hidden(mut spec: Value) -> Value {
        hide(&mut spec, "*");
        spec
    }

    #[test]
    fn secret_values_are_hidden_in_every_form_of_argument() {
        for (given, shown) in [
            ("--hub_token|a b|--lr|1", "--hub_token|*|--lr|1"),
            ("--api-key=a|wandb.key=b", "--api-key=*|wandb.key=*"),
            ("env|HF_TOKEN=a|python", "env|HF_TOKEN=*|python"),
            ("-c|run --password  a --lr 1", "-c|run --password  * --lr 1"),
            ("--use_token|--secret|a", "--use_token|--secret|*"),
            ("--pad_token|a|label_key=b", "--pad_token|a|label_key=b"),
            (
                "--db_pass|a|--auth=b|target.dsn=c",
                "--db_pass|*|--auth=*|target.dsn=*",
            ),
            ("--bypass|a|--low-pass|2", "--bypass|a|--low-pass|2"),
        ] {
            let spec = |line: &str| {
                let line = Vec::from_iter(line.split('|'));
                let command = json!({"arguments": line, "restart_arguments": line});
                json!({"python": {"arguments": line}, "command": command})
            };
            assert_eq!(hidden(spec(given)), spec(shown));
        }
    }

    #[test]
    fn token_of_a_known_service_is_hidden_under_any_name() {
        let spec = |value: &str| json!({"python": {"arguments": ["--hf_login", value], "parameters": {"login": value}}});
        assert_eq!(hidden(spec(&format!("hf_{}", "qW".repeat(17)))), spec("*"));
        assert!(crate::redaction::has_masked_argument(
            &spec(MASK).to_string()
        ));
    }

    #[test]
    fn only_hidden_arguments_that_may_be_settings_are_ambiguous() {
        let line = "--hub_token a --prompt_key b --db-password=c --pad_token d --use_token";
        let arguments = Vec::from_iter(line.split(' '));
        let parameters = json!({"apiKey": "e", "start_token": "f"});
        let spec = json!({"python": {"arguments": arguments, "parameters": parameters}});
        let found = ambiguous_arguments(&spec.to_string()).into_iter();
        let found = Vec::from_iter(found.map(|found| format!("{} {}", found.name, found.value)));
        assert_eq!(found, ["--prompt_key b", "start_token f"]);
    }

    #[test]
    fn secret_parameters_are_hidden_at_any_depth() {
        let spec = |value: &str| {
            let parameters = json!({"token": value, "hub": {"apiKey": value}, "per_token": 2});
            json!({"python": {"parameters": parameters}})
        };
        assert_eq!(hidden(spec("a")), spec("*"));
    }
}
