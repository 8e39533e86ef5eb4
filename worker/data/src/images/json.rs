//! Parses JSON as Python writes it, with `NaN` and `Infinity`, and with numbers in quotes. Errors
//! name the item and field, since such files are often one long line.

use std::io::{self, BufRead, BufReader, Read};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::quote_truncated;

/// What `json.dump` writes for numbers that JSON lacks.
const NON_FINITE_WORDS: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
/// No valid number or keyword is longer than this, so a longer one need not be buffered.
const MAX_WORD_BYTES: usize = 1 << 10;
/// Limits the length of an error. Errors that quote ordinary keys and values are shorter.
const MAX_ERROR_BYTES: usize = 300;

/// Parses `text`, reading non-finite numbers as null.
pub(crate) fn from_text<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).or_else(|_| from_reader(text.as_bytes()))
}

/// Like [`from_text`], but for a reader. This is slower than plain `serde_json`, so call it only
/// after that has failed.
pub(crate) fn from_reader<T: DeserializeOwned>(source: impl BufRead) -> Result<T, String> {
    from_reader_with_line(source).map_err(|(_, reason)| reason)
}

/// Like [`from_reader`], but the error includes its line number.
pub(crate) fn from_reader_with_line<T: DeserializeOwned>(
    source: impl BufRead,
) -> Result<T, (u64, String)> {
    let mut parser = serde_json::Deserializer::from_reader(BufReader::new(NonFiniteAsNull {
        source,
        context: Context::Structure,
        word: Vec::new(),
        output: io::Cursor::default(),
    }));
    let value = serde_path_to_error::deserialize(&mut parser)
        .map_err(|error| (error.inner().line() as u64, describe(error)))?;
    parser
        .end()
        .map_err(|error| (error.line() as u64, describe(error)))?;
    Ok(value)
}

/// Formats an error, escaping and truncating it if necessary. It may quote the file's keys and
/// values, which can be long or contain control characters.
fn describe(error: impl ToString) -> String {
    let text = error.to_string();
    if text.len() > MAX_ERROR_BYTES || text.contains(char::is_control) {
        return quote_truncated(&text);
    }
    text
}

/// A finite number, which may be in quotes.
pub(crate) fn number(value: &Value) -> Option<f64> {
    let from_text = || value.as_str()?.trim().parse().ok();
    let number: f64 = value.as_f64().or_else(from_text)?;
    number.is_finite().then_some(number)
}

/// Deserialises like [`number`].
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Coordinate(pub(crate) f64);

impl TryFrom<Value> for Coordinate {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        if value.is_null() {
            return Err("a coordinate is missing (null or NaN)".to_owned());
        }
        let reason = || {
            let text = value.as_str().map_or(value.to_string(), str::to_owned);
            format!("{} is not a number", quote_truncated(&text))
        };
        number(&value).map(Self).ok_or_else(reason)
    }
}

/// A reader that replaces [`NON_FINITE_WORDS`] with `null`, except inside strings.
struct NonFiniteAsNull<R> {
    source: R,
    context: Context,
    /// The number or keyword that has been read so far.
    word: Vec<u8>,
    output: io::Cursor<Vec<u8>>,
}

/// Whether the current byte is inside a JSON string (`Text`) or outside (`Structure`).
#[derive(Clone, Copy, PartialEq)]
enum Context {
    Structure,
    Text,
    /// After a backslash in a string.
    Escape,
}

impl Context {
    fn after(self, byte: u8) -> Self {
        match self {
            Self::Structure if byte == b'"' => Self::Text,
            Self::Text if byte == b'"' => Self::Structure,
            Self::Text if byte == b'\\' => Self::Escape,
            Self::Text | Self::Escape => Self::Text,
            Self::Structure => Self::Structure,
        }
    }
}

impl<R: BufRead> NonFiniteAsNull<R> {
    /// Converts the next bytes of the source. The output stays empty only at the end of the source.
    fn refill(&mut self) -> io::Result<()> {
        let mut output = Vec::new();
        while output.is_empty() {
            let input = self.source.fill_buf()?;
            if input.is_empty() {
                end_word(&mut self.word, &mut output);
                break;
            }
            for byte in input {
                let is_in_word = self.context == Context::Structure
                    && (byte.is_ascii_alphanumeric() || *byte == b'-')
                    && self.word.len() < MAX_WORD_BYTES;
                if is_in_word {
                    self.word.push(*byte);
                } else {
                    end_word(&mut self.word, &mut output);
                    output.push(*byte);
                    self.context = self.context.after(*byte);
                }
            }
            let length = input.len();
            self.source.consume(length);
        }
        self.output = io::Cursor::new(output);
        Ok(())
    }
}

/// Moves `word` to `output`, or writes `null` instead if it is one of the non-finite words.
fn end_word(word: &mut Vec<u8>, output: &mut Vec<u8>) {
    if NON_FINITE_WORDS.contains(&word.as_slice()) {
        word.clear();
        output.extend(b"null");
    }
    output.append(word);
}

impl<R: BufRead> Read for NonFiniteAsNull<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.output.fill_buf()?.is_empty() {
            self.refill()?;
        }
        self.output.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn non_finite_numbers_become_null_except_in_strings() {
        let text = r#"{"NaN \" NaN\\": [NaN, -Infinity, Infinity, -1.5e-3, "NaN", true]}"#;
        let expected = json!({"NaN \" NaN\\": [null, null, null, -1.5e-3, "NaN", true]});
        for capacity in [1, 2, 100] {
            let source = BufReader::with_capacity(capacity, text.as_bytes());
            assert_eq!(from_reader::<Value>(source).unwrap(), expected);
        }
        assert_eq!(from_text::<Value>("NaN"), Ok(Value::Null));
        for invalid in ["[NaNa]", "[1] 2", "[NaN", ""] {
            assert!(from_text::<Value>(invalid).is_err(), "{invalid}");
        }
    }
}
