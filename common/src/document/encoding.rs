//! Decodes a TOML file to text, handling the byte-order marks and UTF-16 that Windows editors
//! write.

use std::borrow::Cow;

use super::errors::{DocumentErrors, place_of_span};
use crate::diagnostic::{Code, Diagnostic};

/// The text of a file without its byte-order mark. `file_name` is only for messages.
///
/// # Errors
/// If the file is neither UTF-8 nor UTF-16 with a byte-order mark. The error includes the line and
/// a hint.
pub fn decode_text<'a>(bytes: &'a [u8], file_name: &str) -> Result<Cow<'a, str>, DocumentErrors> {
    let decoded: Result<Cow<'a, str>, EncodingError> = match bytes {
        // Byte-order marks: UTF-32 is matched first, because its little-endian mark begins with
        // that of UTF-16.
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(EncodingError::at_start("UTF-32")),
        [0xff, 0xfe, units @ ..] => decode_utf16(units, u16::from_le_bytes).map(Cow::Owned),
        [0xfe, 0xff, units @ ..] => decode_utf16(units, u16::from_be_bytes).map(Cow::Owned),
        // TOML contains no NUL and starts with an ASCII character, so a NUL in the first two bytes
        // means UTF-16.
        [0, ..] | [_, 0, ..] => Err(EncodingError::at_start("UTF-16 without a byte-order mark")),
        // UTF-8, with or without a byte-order mark.
        [0xef, 0xbb, 0xbf, text @ ..] | text => decode_utf8(text).map(Cow::Borrowed),
    };
    decoded.map_err(|error| error.into_errors(file_name))
}

/// Invalid bytes, with the surrounding text for the error message.
struct EncodingError {
    before: String,
    /// The text from the invalid bytes onwards, decoded lossily.
    after: String,
    reason: String,
}

impl EncodingError {
    fn at_start(encoding: &str) -> Self {
        Self {
            before: String::new(),
            after: String::new(),
            reason: format!("the file is {encoding}"),
        }
    }

    fn into_errors(self, file_name: &str) -> DocumentErrors {
        let start = self.before.len();
        let text = self.before + &self.after;
        let problem = Diagnostic::error(Code::INVALID_SYNTAX, self.reason)
            .hint("save it as UTF-8")
            .at(place_of_span(&text, start..start + 1));
        DocumentErrors::new(file_name, vec![problem], 0)
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, EncodingError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let (before, after) = bytes.split_at(error.valid_up_to());
        let byte = after.first().copied().unwrap_or_default();
        EncodingError {
            before: String::from_utf8_lossy(before).into_owned(),
            after: String::from_utf8_lossy(after).into_owned(),
            reason: format!(
                "the byte {byte:#04x} is not UTF-8; the file has another encoding, such as \
                 Windows-1252"
            ),
        }
    })
}

fn decode_utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len());
    let invalid = |before: String| EncodingError {
        before,
        after: char::REPLACEMENT_CHARACTER.to_string(),
        reason: "the file is not valid UTF-16".to_owned(),
    };
    for character in char::decode_utf16(pairs.iter().copied().map(to_code_unit)) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(invalid(text)),
        }
    }
    // `rest` is the leftover byte of a file with an odd length.
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(invalid(text))
    }
}
