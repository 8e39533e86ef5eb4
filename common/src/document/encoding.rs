//! Turns the bytes of a file that a person has saved into text.

use std::borrow::Cow;

use super::errors::{DocumentErrors, place_of_span};
use crate::diagnostic::{Code, Diagnostic};

/// The text of a file without its byte-order mark. `file_name` is only for messages.
///
/// # Errors
/// If the file is neither UTF-8 nor UTF-16 with a byte-order mark. The error has the line.
pub fn decode_text<'a>(bytes: &'a [u8], file_name: &str) -> Result<Cow<'a, str>, DocumentErrors> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-32, and UTF-16 without a mark, decode to text with a NUL in its first two characters.
    let has_wider_units = text.chars().take(2).any(|character| character == '\0');
    let start = if has_wider_units {
        0
    } else if is_malformed {
        text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0)
    } else {
        return Ok(text);
    };
    let headline = "the file is neither UTF-8 nor UTF-16 with a byte-order mark";
    let problem = Diagnostic::error(Code::INVALID_SYNTAX, headline)
        .hint("save it as UTF-8")
        .at(place_of_span(&text, start..start + 1));
    Err(DocumentErrors::new(file_name, vec![problem], 0))
}
