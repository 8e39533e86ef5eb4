//! Reports TOML syntax errors, with specific messages for common mistakes such as decimal commas
//! and Windows paths.

use std::collections::BTreeSet;
use std::ops::Range;

use super::errors::{DocumentErrors, place_of_span, start_of_file};
use crate::diagnostic::{Code, Diagnostic};
use crate::limits::MAX_SPEC_PROBLEMS;

/// Converts the parser's errors. A recognised mistake replaces the errors that it causes: all of
/// them for a mistake in the whole file, and those on its line for a mistake in one value. `kind`
/// is what the document is called.
pub(super) fn syntax_errors(
    source: &str,
    file_name: &str,
    kind: &str,
    errors: &[toml::de::Error],
) -> DocumentErrors {
    let only_problem = detect_carriage_return(source)
        .or_else(|| detect_code_fence(source))
        .or_else(|| detect_other_format(source, kind))
        .or_else(|| detect_deep_key(source, errors));
    if let Some(problem) = only_problem {
        return DocumentErrors::new(file_name, vec![problem], 0);
    }
    let (mut problems, mut explained_lines) = (Vec::new(), BTreeSet::new());
    for error in errors.iter().take(MAX_SPEC_PROBLEMS) {
        let span = error.span().unwrap_or(0..0);
        let place = place_of_span(source, span.clone());
        let line = line_around(source, span.start);
        match detect_decimal_comma(source, line.clone())
            .or_else(|| detect_colon(source, line.clone()))
            .or_else(|| detect_windows_path(source, line.clone()))
            .or_else(|| detect_unquoted_string(source, line.clone()))
            .or_else(|| detect_repeated_table(source, line.clone()))
            .or_else(|| detect_leading_point(source, line))
        {
            Some(cause) => {
                let is_first_on_line = explained_lines.insert(place.line);
                if is_first_on_line {
                    problems.push(cause);
                }
            }
            None => {
                let excerpt = place.excerpt.as_ref();
                let hint = excerpt.and_then(|excerpt| confusable_character_hint(&excerpt.text));
                let problem = Diagnostic::error(Code::INVALID_SYNTAX, error.message());
                problems.push(problem.hints(hint).at(place));
            }
        }
    }
    let omitted = errors.len().saturating_sub(MAX_SPEC_PROBLEMS);
    DocumentErrors::new(file_name, problems, omitted)
}

fn problem(source: &str, span: Range<usize>, reason: &str, note: String) -> Diagnostic {
    Diagnostic::error(Code::INVALID_SYNTAX, reason)
        .hint(note)
        .at(place_of_span(source, span))
}

fn line_around(source: &str, offset: usize) -> Range<usize> {
    let (before, after) = source.as_bytes().split_at(offset.min(source.len()));
    let is_newline = |byte: &u8| *byte == b'\n';
    let start = before
        .iter()
        .rposition(is_newline)
        .map_or(0, |index| index + 1);
    start..before.len() + after.iter().position(is_newline).unwrap_or(after.len())
}

fn detect_carriage_return(source: &str) -> Option<Diagnostic> {
    let mut offsets = source.match_indices('\r').map(|(offset, _)| offset);
    let offset = offsets.find(|offset| !source[offset + 1..].starts_with('\n'))?;
    Some(problem(
        // Otherwise the rest of the file would be displayed as one line.
        &source[..offset],
        offset..offset,
        "lines end with a carriage return (CR) alone",
        "save the file with LF or CRLF line endings".to_owned(),
    ))
}

/// Detects a line such as `epochs: 10`.
fn detect_colon(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    let text = source.get(line.clone())?;
    let colon = line.start + text.find(':')?;
    (starts_with_key(text.trim(), ':') && !text.contains('=')).then(|| {
        let hint = "write `=` instead of `:`".to_owned();
        problem(source, colon..colon + 1, "a colon can't follow a key", hint)
    })
}

fn detect_code_fence(source: &str) -> Option<Diagnostic> {
    let mut start = 0;
    for line in source.split_inclusive('\n') {
        if line.trim_start().starts_with("```") {
            return Some(problem(
                source,
                start..start + line.trim_end().len(),
                "this is the fence of a Markdown code block, not TOML",
                "keep only the lines between the two fences".to_owned(),
            ));
        }
        start += line.len();
    }
    None
}

/// Detects JSON or YAML by the first line, in a file without any `key = value`.
fn detect_other_format(source: &str, kind: &str) -> Option<Diagnostic> {
    let mut lines = source.lines().map(str::trim);
    if lines.clone().any(|line| starts_with_key(line, '=')) {
        return None;
    }
    let format = match lines.find(|line| !line.is_empty() && !line.starts_with('#'))? {
        line if line.starts_with('{') => "JSON",
        line if line == "---" || starts_with_key(line, ':') => "YAML",
        _ => return None,
    };
    let reason = format!("this file looks like {format}, but a {kind} is written in TOML");
    let hint = "write `key = value` lines under `[table]` headers, with strings in quotes";
    Some(
        Diagnostic::error(Code::INVALID_SYNTAX, reason)
            .hint(hint)
            .at(start_of_file()),
    )
}

/// Whether the line begins with an unquoted key and `separator`.
fn starts_with_key(line: &str, separator: char) -> bool {
    let is_key_character = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let key = line.split_once(separator).map_or("", |(key, _)| key.trim());
    !key.is_empty() && key.chars().all(is_key_character)
}

/// Finds the key that the parser rejects as "recursion limit", which it does without a location.
fn detect_deep_key(source: &str, errors: &[toml::de::Error]) -> Option<Diagnostic> {
    let is_deep_key = |error: &toml::de::Error| error.message() == "recursion limit";
    if !errors.iter().any(is_deep_key) {
        return None;
    }
    // Assume that the culprit is the key with the most dots.
    let mut deepest = 0..0;
    let mut max_dots = 0;
    let mut start = 0;
    for line in source.split_inclusive('\n') {
        // A key is before the last `=`, or in a table's header.
        let code = line.split('#').next().unwrap_or_default();
        let key = code.rsplit_once('=').map_or(code, |(key, _)| key);
        let dots = key.matches('.').count();
        if dots > max_dots {
            max_dots = dots;
            deepest = start..start + key.trim_end().len();
        }
        start += line.len();
    }
    let reason = format!("this key has {max_dots} dots, so it is nested too deeply");
    let note = "each dot in a key starts a nested table; remove the key, or quote its name";
    Some(problem(source, deepest, &reason, note.to_owned()))
}

/// For each `key = value` on the line: the value's offset in `source`, and the rest of the line
/// from there.
fn values(source: &str, line: Range<usize>) -> impl Iterator<Item = (usize, &str)> {
    let text = &source[line.clone()];
    let before_comment = text.split('#').next().unwrap_or_default();
    before_comment.match_indices('=').map(move |(equals, _)| {
        let value = text[equals + 1..].trim_start();
        // `value` runs to the end of the line, so its length gives its offset.
        (line.end - value.len(), value)
    })
}

/// Detects the header of a table that an earlier line has opened.
fn detect_repeated_table(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    let header = source[line.clone()].trim();
    if !header.starts_with('[') || header.starts_with("[[") || !header.ends_with(']') {
        return None;
    }
    let mut earlier_lines = source[..line.start].lines();
    let first = earlier_lines.position(|earlier| earlier.trim() == header)? + 1;
    let hint = format!("move its keys to the table on line {first}, and delete this line");
    Some(problem(source, line, "this table appears twice", hint))
}

/// Detects a value such as `0,001` or `-1,5`.
fn detect_decimal_comma(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    /// Longer runs of digits are not quoted back in a hint.
    const MAX_DIGITS: usize = 20;
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    values(source, line).find_map(|(start, value)| {
        let sign_len = usize::from(value.starts_with('-'));
        // `integer` includes the sign, so it has no digits if its length is `sign_len`.
        let (integer, rest) = value.split_at(sign_len + digits(&value[sign_len..]));
        let rest = rest.strip_prefix(',')?;
        let fraction = &rest[..digits(rest)];
        if integer.len() == sign_len || !(1..=MAX_DIGITS).contains(&fraction.len()) {
            return None;
        }
        // `1,000` may mean a thousand, but `0,001` can only be a fraction.
        let may_group_thousands = fraction.len() == 3 && !integer[sign_len..].starts_with('0');
        let note = match may_group_thousands {
            true => format!("write {integer}{fraction}, or {integer}.{fraction} for a fraction"),
            false => format!("write {integer}.{fraction}"),
        };
        let span = start..start + integer.len() + 1 + fraction.len();
        (integer.len() <= MAX_DIGITS)
            .then(|| problem(source, span, "a number can't contain a comma", note))
    })
}

/// Detects a double-quoted value with an unescaped backslash, such as `"C:\data"`.
fn detect_windows_path(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    values(source, line).find_map(|(start, value)| {
        let text = value.strip_prefix('"')?.split('"').next()?;
        // Ignore escaped backslashes, which are valid. The span includes both quotes.
        text.replace("\\\\", "").contains('\\').then(|| {
            problem(
                source,
                start..start + text.len() + 2,
                "a backslash between double quotes begins an escape sequence",
                "use single quotes for a literal backslash. For a path, use its Linux form with forward slashes; in WSL, C:\\ is /mnt/c/".to_owned(),
            )
        })
    })
}

/// Detects a word or a path without quotes, such as `sgd` or `./photos`, and Python's `True`.
fn detect_unquoted_string(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    if !starts_with_key(&source[line.clone()], '=') {
        return None;
    }
    let (start, rest) = values(source, line).next()?;
    let text = rest.split('#').next()?.trim_end();
    let is_text = text
        .trim_start_matches('.')
        .starts_with(|c: char| c.is_alphabetic() || "/~".contains(c));
    if !is_text || text.contains(['"', '\'']) {
        return None;
    }
    let (reason, note) = match text.split([' ', '\t', ',', ';']).next()?.trim_end() {
        "true" | "false" | "inf" | "nan" => return None,
        word @ ("True" | "False") => (
            "true and false are written in lower case",
            format!("write {}", word.to_lowercase()),
        ),
        "None" | "null" => ("TOML has no empty value", "remove the key".to_owned()),
        // The value is not repeated, since it may be a secret.
        _ => (
            "string values must be quoted",
            "add double quotes around the value".to_owned(),
        ),
    };
    Some(problem(source, start..start + text.len(), reason, note))
}

/// Detects a number such as `.05`, also in a list.
fn detect_leading_point(source: &str, line: Range<usize>) -> Option<Diagnostic> {
    let (start, rest) = values(source, line).next()?;
    let text = rest.split(['#', '"', '\'']).next()?;
    let number = text
        .split([' ', '\t', '\r', '=', ',', '[', ']', '}'])
        .find(|word| {
            word.trim_start_matches('-').starts_with('.')
                && word.len() <= 20
                && word.parse::<f64>().is_ok()
        })?;
    let start = start + (number.as_ptr().addr() - text.as_ptr().addr());
    let note = format!("write {}", number.replacen('.', "0.", 1));
    let reason = "a number needs a digit before its decimal point";
    Some(problem(source, start..start + number.len(), reason, note))
}

/// Detects curly quotes and non-ASCII spaces, which are hard to spot in pasted text.
fn confusable_character_hint(line: &str) -> Option<String> {
    let looks_like = |character: char| match character {
        '\u{2018}'..='\u{201f}' => Some("quote"),
        _ if character.is_whitespace() && !character.is_ascii() => Some("space"),
        _ => None,
    };
    let (character, kind) = line
        .chars()
        .find_map(|character| Some((character, looks_like(character)?)))?;
    Some(format!(
        "this line contains the Unicode character U+{:04X}, which looks like a plain {kind}; retype that character",
        u32::from(character)
    ))
}

#[cfg(test)]
mod tests {
    use crate::spec::JobSpec;

    #[test]
    fn key_with_too_many_dots_is_located() {
        let key = "a.".repeat(100_000) + "a";
        for line in [format!("{key} = 1"), format!("[{key}]")] {
            let text = format!("name = \"a.b\"\n{line}\n");
            let errors = JobSpec::parse(&text, "job.toml").unwrap_err().to_string();
            assert!(errors.contains("job.toml:2:1"), "{errors}");
            assert!(errors.contains("this key has 100000 dots"), "{errors}");
            assert!(errors.len() < 1_000);
        }
    }

    #[test]
    fn common_mistakes_get_one_specific_message() {
        for (text, line, expected) in [
            ("[optimizer]\nlearning_rate = 0,05\n", 2, "write 0.05"),
            ("optimizer = { learning_rate = 0,05 }", 1, "write 0.05"),
            ("[training]\nepochs = 1,000\n", 2, "write 1000, or 1.000"),
            (
                "[data]\ntrain = \"C:\\Users\\ada\\photos\"\n",
                2,
                "forward slashes",
            ),
            ("[data]\ntrain = \"D:\\photos\\\"\n", 2, "forward slashes"),
            ("[optimizer]\nlearning_rate = .05\n", 2, "write 0.05"),
            ("[data]\nmean = [0.5, .25]\n", 2, "write 0.25"),
            ("[data]\nroot = ./photos # here\n", 2, "add double quotes"),
            ("[optimizer]\nnesterov = True\n", 2, "write true"),
            ("name: a\nmodel:\n  name: x\n", 1, "looks like YAML"),
            ("{\n  \"name\": \"a\"\n}\n", 1, "looks like JSON"),
            ("[data]\na = 1\n[model]\n[data]\n", 4, "table on line 1"),
            ("Here it is:\n```toml\nname = \"a\"\n```\n", 2, "Markdown"),
            ("name = \"a\"\r[training]\repochs = 1\r", 1, "(CR)"),
            ("name = \"a\"\r\nepochs = # was = 0,5\r\n", 2, "string"),
        ] {
            let errors = JobSpec::parse(text, "job.toml").unwrap_err();
            let [problem] = errors.diagnostics() else {
                panic!("{errors}");
            };
            assert_eq!(problem.place.as_ref().unwrap().line, Some(line), "{errors}");
            assert!(errors.to_string().contains(expected), "{errors}");
        }
    }
}
