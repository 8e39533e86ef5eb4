//! Reads and edits the options in a script's command line (`python.arguments`) by name. A *word* is
//! one element of that list.

use std::collections::BTreeMap;
use std::ops::Range;

use convoy_common::diagnostic::{Code, Diagnostic};

/// The prefix that turns an option name into a key for `--set` and for spec comparisons, as in
/// `python.arguments.lr`.
pub const KEY_PREFIX: &str = "python.arguments.";

/// One option, such as `--lr 0.1`, `--lr=0.1`, `--amp` or Hydra's `lr=0.1`.
struct ScriptOption<'a> {
    /// The name as written, including any leading `-` or `+`, such as `--lr`.
    flag: &'a str,
    /// The value after an equals sign.
    joined_value: Option<&'a str>,
    /// The positions of the flag and its values in the argument list.
    words: Range<usize>,
}

impl ScriptOption<'_> {
    fn name(&self) -> &str {
        bare_name(self.flag)
    }
}

fn bare_name(flag: &str) -> &str {
    flag.trim_start_matches(['-', '+'])
}

/// Whether `word` is a flag. Negative numbers and a lone `-` are values, not flags.
fn is_flag(word: &str) -> bool {
    word.starts_with('-') && word.len() > 1 && word.parse::<f64>().is_err()
}

/// Groups the words into options. Only the script knows how many values a flag takes, so all words
/// up to the next option count as its values. A word such as `lr=0.1` is a value if it directly
/// follows a flag without `=`, and otherwise a separate option in the syntax of the Hydra
/// configuration library.
fn parse(words: &[String]) -> Vec<ScriptOption<'_>> {
    let mut options: Vec<ScriptOption<'_>> = Vec::new();
    for (index, word) in words.iter().enumerate() {
        // The previous option, if this word is one of its values.
        let open = options
            .last_mut()
            .filter(|last| last.joined_value.is_none() && !is_flag(word))
            .filter(|last| last.words.len() == 1 || !word.contains('='));
        match (open, word.split_once('=')) {
            (Some(open), _) => open.words.end = index + 1,
            (None, Some((flag, value))) => options.push(ScriptOption {
                flag,
                joined_value: Some(value),
                words: index..index + 1,
            }),
            (None, None) if is_flag(word) => options.push(ScriptOption {
                flag: word,
                joined_value: None,
                words: index..index + 1,
            }),
            // A positional argument.
            (None, None) => {}
        }
    }
    options
}

/// The value of each option by its name; `true` for a flag without one. Positional arguments have
/// their position as their name, from 1.
#[must_use]
pub fn values_by_name(words: &[String]) -> BTreeMap<String, String> {
    let options = parse(words);
    let mut values = BTreeMap::<String, String>::new();
    for option in &options {
        let value = match (option.joined_value, &words[option.words.clone()][1..]) {
            (Some(value), _) => value.to_owned(),
            (None, []) => "true".to_owned(),
            (None, following) => following.join(" "),
        };
        let entry = values.entry(option.name().to_owned());
        entry
            .and_modify(|earlier| *earlier = format!("{earlier} {value}"))
            .or_insert(value);
    }
    for (index, word) in words.iter().enumerate() {
        if !options.iter().any(|option| option.words.contains(&index)) {
            values.insert((index + 1).to_string(), word.clone());
        }
    }
    values
}

/// Sets the option `name` to `value`, or removes it if `value` is empty. A missing option is added
/// only if `name` starts with `-` or `+`, which shows the syntax to use.
///
/// # Errors
/// If the option is missing and cannot be added, or its current value is ambiguous.
pub fn set(words: &mut Vec<String>, name: &str, value: &str) -> Result<(), Diagnostic> {
    let options = parse(words);
    let same_name = |option: &&ScriptOption<'_>| {
        option.name().replace('-', "_") == bare_name(name).replace('-', "_")
    };
    let Some(option) = options.iter().rfind(same_name) else {
        let added = new_option(name, value)?;
        words.extend(added);
        return Ok(());
    };
    let flag = option.flag.to_owned();
    // Match on the current `=` value, the option's number of words, and the new value.
    // An empty value removes the option, and so does `false` for a flag without a value.
    let replacement = match (option.joined_value, option.words.len(), value) {
        (_, _, "") | (None, 1, "false") => Vec::new(),
        (Some(_), _, _) => vec![format!("{flag}={value}")],
        (None, 1, "true") => vec![flag],
        (None, 2, "true" | "false") if !is_boolean(&words[option.words.start + 1]) => {
            let headline = format!(
                "cannot tell whether the word after {flag} is its value or another argument"
            );
            return Err(error(headline)
                .hint("set python.arguments to the complete list of arguments instead"));
        }
        (None, 1 | 2, _) => vec![flag, value.to_owned()],
        (None, count, _) => {
            let following = count - 1;
            let headline =
                format!("{flag} is followed by {following} words, so its value is ambiguous");
            return Err(error(headline).hint(format!(
                "write it as {flag}=VALUE in the spec, or set python.arguments to the complete \
                 list of arguments"
            )));
        }
    };
    let range = option.words.clone();
    words.splice(range, replacement);
    Ok(())
}

fn is_boolean(word: &str) -> bool {
    word.eq_ignore_ascii_case("true") || word.eq_ignore_ascii_case("false")
}

fn new_option(name: &str, value: &str) -> Result<Vec<String>, Diagnostic> {
    match value {
        "" => Err(error(format!(
            "python.arguments has no option {name} to remove"
        ))),
        "true" if name.starts_with('-') => Ok(vec![name.to_owned()]),
        "false" if name.starts_with('-') => {
            let hint = format!("if that option takes a value, write {KEY_PREFIX}{name}=False");
            Err(error(format!("python.arguments has no flag {name} to remove")).hint(hint))
        }
        _ if name.starts_with(['-', '+']) => Ok(vec![format!("{name}={value}")]),
        _ => {
            let hint = format!(
                "to add one, write {KEY_PREFIX}--{name}={value}, or for Hydra \
                 '{KEY_PREFIX}\"++{name}\"={value}'"
            );
            Err(error(format!("python.arguments has no option {name}")).hint(hint))
        }
    }
}

fn error(headline: String) -> Diagnostic {
    Diagnostic::error(Code::INVALID_USAGE, headline)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    fn edited(line: &str, name: &str, value: &str) -> Result<String, String> {
        let mut words = words(line);
        set(&mut words, name, value)
            .map(|()| words.join(" "))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn option_is_changed_in_the_form_in_which_it_is_written() {
        for (line, name, value, expected) in [
            ("data --lr 0.1 --amp", "lr", "1e-3", "data --lr 1e-3 --amp"),
            ("--lr=0.1 data", "lr", "2", "--lr=2 data"),
            ("--min-x -1 -b 8", "min_x", "-2", "--min-x -2 -b 8"),
            ("a=1 +optim.lr=2", "optim.lr", "3", "a=1 +optim.lr=3"),
            ("-cn big optim.lr=2", "optim.lr", "3", "-cn big optim.lr=3"),
            ("--amp --lr 1", "amp", "false", "--lr 1"),
            ("--amp true", "amp", "false", "--amp false"),
            ("--amp --lr 1", "lr", "", "--amp"),
            ("--lr 1", "--amp", "true", "--lr 1 --amp"),
            ("--lr 1", "--decay", "0", "--lr 1 --decay=0"),
            ("--lr 1", "--shuffle", "False", "--lr 1 --shuffle=False"),
            ("a=1", "++b", "2", "a=1 ++b=2"),
        ] {
            assert_eq!(edited(line, name, value).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn unknown_or_ambiguous_option_is_refused() {
        let unknown = edited("--lr 1", "rate", "2").unwrap_err();
        assert!(unknown.contains("python.arguments.--rate=2"), "{unknown}");
        assert!(edited("--lr 1", "--amp", "false").is_err());
        assert!(edited("--amp data", "amp", "false").is_err());
        let ambiguous = edited("--lr 1 data", "lr", "2").unwrap_err();
        assert!(ambiguous.contains("--lr=VALUE"), "{ambiguous}");
    }

    #[test]
    fn every_word_is_part_of_some_value() {
        let values = values_by_name(&words("data --size 3 4 --amp --tag=a --tag=b"));
        let expected = [
            ("1", "data"),
            ("amp", "true"),
            ("size", "3 4"),
            ("tag", "a b"),
        ];
        let values = values.iter().map(|(name, value)| (&**name, &**value));
        assert!(values.eq(expected));
    }
}
