//! Syntax errors, by their cause where it is a common one.

use std::collections::BTreeSet;
use std::ops::Range;

use super::problem::{DocumentErrors, Place, Problem};
use crate::limits::MAX_SPEC_PROBLEMS;

/// The errors of the parser. A cause that is known replaces those of its line, or of the whole file.
pub(super) fn syntax_errors(
    source: &str,
    file_name: &str,
    errors: &[toml::de::Error],
) -> DocumentErrors {
    if let Some(problem) = carriage_return(source).or_else(|| code_fence(source)) {
        return DocumentErrors::new(file_name, vec![problem], 0);
    }
    let (mut problems, mut explained) = (Vec::new(), BTreeSet::new());
    for error in errors.iter().take(MAX_SPEC_PROBLEMS) {
        let span = error.span().unwrap_or(0..0);
        let place = Place::of(source, span.clone());
        let line = line_around(source, span.start);
        match decimal_comma(source, line.clone()).or_else(|| windows_path(source, line)) {
            Some(cause) => problems.extend(explained.insert(place.line).then_some(cause)),
            None => problems.push(Problem {
                path: String::new(),
                reason: error.message().to_owned(),
                note: look_alike(&place.excerpt),
                place: Some(place),
            }),
        }
    }
    let left_out = errors.len().saturating_sub(MAX_SPEC_PROBLEMS);
    DocumentErrors::new(file_name, problems, left_out)
}

fn problem(source: &str, span: Range<usize>, reason: &str, note: String) -> Problem {
    Problem {
        path: String::new(),
        reason: reason.to_owned(),
        note: Some(note),
        place: Some(Place::of(source, span)),
    }
}

fn line_around(source: &str, offset: usize) -> Range<usize> {
    let (before, after) = source.as_bytes().split_at(offset.min(source.len()));
    let is_newline = |byte: &u8| *byte == b'\n';
    let start = before.iter().rposition(is_newline).map_or(0, |at| at + 1);
    start..before.len() + after.iter().position(is_newline).unwrap_or(after.len())
}

fn carriage_return(source: &str) -> Option<Problem> {
    let mut offsets = source.match_indices('\r').map(|(offset, _)| offset);
    let offset = offsets.find(|offset| !source[offset + 1..].starts_with('\n'))?;
    Some(problem(
        // All that follows would be shown as one line.
        &source[..offset],
        offset..offset,
        "lines end with a carriage return (CR) alone",
        "save the file with LF or CRLF line ends".to_owned(),
    ))
}

fn code_fence(source: &str) -> Option<Problem> {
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

/// Each value of a line with its offset in `source`, and whatever follows it on the line.
fn values(source: &str, line: Range<usize>) -> impl Iterator<Item = (usize, &str)> {
    let text = &source[line.clone()];
    let keys = text.split('#').next().unwrap_or_default();
    keys.match_indices('=').map(move |(equals, _)| {
        let value = text[equals + 1..].trim_start();
        (line.end - value.len(), value)
    })
}

fn decimal_comma(source: &str, line: Range<usize>) -> Option<Problem> {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    values(source, line).find_map(|(start, value)| {
        let sign = usize::from(value.starts_with('-'));
        let (whole, rest) = value.split_at(sign + digits(&value[sign..]));
        let rest = rest.strip_prefix(',').filter(|_| whole.len() > sign)?;
        let fraction =
            Some(&rest[..digits(rest)]).filter(|digits| (1..=20).contains(&digits.len()))?;
        let note = match fraction.len() == 3 && !whole[sign..].starts_with('0') {
            true => format!("write {whole}{fraction}, or {whole}.{fraction} for a fraction"),
            false => format!("write {whole}.{fraction}"),
        };
        let span = start..start + whole.len() + 1 + fraction.len();
        (whole.len() <= 20).then(|| problem(source, span, "a number can't contain a comma", note))
    })
}

fn windows_path(source: &str, line: Range<usize>) -> Option<Problem> {
    values(source, line).find_map(|(start, value)| {
        let text = value.strip_prefix('"')?.split('"').next()?;
        text.replace("\\\\", "").contains('\\').then(|| {
            problem(
                source,
                start..start + text.len() + 2,
                "a backslash between double quotes begins an escape sequence",
                "write a path with forward slashes, as Linux sees it (C:\\ is /mnt/c/ in WSL); between single quotes a backslash is plain text".to_owned(),
            )
        })
    })
}

/// What nobody sees in a line that was copied from a web page or a word processor.
fn look_alike(line: &str) -> Option<String> {
    let looks_like = |letter: char| match letter {
        '\u{2018}'..='\u{201f}' => Some("quote"),
        _ if letter.is_whitespace() && !letter.is_ascii() => Some("space"),
        _ => None,
    };
    let (letter, what) = line
        .chars()
        .find_map(|letter| Some((letter, looks_like(letter)?)))?;
    Some(format!(
        "this line has U+{:04X}, which looks like a plain {what}: type it again",
        u32::from(letter)
    ))
}

#[cfg(test)]
mod tests {
    use crate::spec::JobSpec;

    #[test]
    fn common_slips_get_one_message_with_their_cause() {
        for (text, line, words) in [
            ("[optimizer]\nlearning_rate = 0,05\n", 2, "write 0.05"),
            ("optimizer = { learning_rate = 0,05 }", 1, "write 0.05"),
            ("[training]\nepochs = 1,000\n", 2, "write 1000, or 1.000"),
            (
                "[data]\ntrain = \"C:\\Users\\ada\\photos\"\n",
                2,
                "forward slashes",
            ),
            ("[data]\ntrain = \"D:\\photos\\\"\n", 2, "forward slashes"),
            ("Here it is:\n```toml\nname = \"a\"\n```\n", 2, "Markdown"),
            ("name = \"a\"\r[training]\repochs = 1\r", 1, "(CR)"),
            ("name = \"a\"\r\nepochs = # was = 0,5\r\n", 2, "string"),
        ] {
            let errors = JobSpec::parse(text, "job.toml").unwrap_err();
            let [problem] = errors.problems() else {
                panic!("{errors}");
            };
            assert_eq!(problem.place.as_ref().unwrap().line, line, "{errors}");
            assert!(errors.to_string().contains(words), "{errors}");
        }
    }
}
