//! Keeps text from jobs, such as a worker's log, from controlling the reader's terminal. Escape
//! sequences could otherwise hide lines, or set the title or the clipboard.

use std::io::{self, IsTerminal, Write};

const ESCAPE: u8 = 0x1b;
const RESET_COLOURS: &[u8] = b"\x1b[0m";
const REPLACEMENT: &[u8] = "\u{fffd}".as_bytes();
/// The longest colour sequence that is accepted: enough for two 24-bit colours and several
/// attributes.
const MAX_COLOUR_BYTES: usize = 64;
const MAX_CHARACTER_BYTES: usize = 4;

/// A writer that makes text safe for a terminal. It replaces invalid UTF-8 and all control
/// characters except newline, tab, carriage return and colour sequences, and resets the colours at
/// the end of each line. Pipes and files get the bytes unchanged.
#[derive(Debug)]
pub struct TerminalWriter<W: Write> {
    out: W,
    is_terminal: bool,
    /// The start of a character or colour whose rest has not been written yet.
    pending: Vec<u8>,
    is_coloured: bool,
}

/// The kind of the first token in a byte string, with its length in bytes.
enum Token {
    Text(usize),
    Colour(usize),
    Unsafe(usize),
    Incomplete,
}

impl<W: Write + IsTerminal> TerminalWriter<W> {
    pub fn new(out: W) -> Self {
        let mut writer = Self::filtering(out);
        writer.is_terminal = writer.out.is_terminal();
        writer
    }
}

impl<W: Write> TerminalWriter<W> {
    /// Treats `out` as a terminal, whatever it is.
    pub fn filtering(out: W) -> Self {
        Self {
            out,
            is_terminal: true,
            pending: Vec::new(),
            is_coloured: false,
        }
    }

    /// Removes the complete tokens from `pending`, and returns what to show for them.
    fn take_filtered(&mut self) -> Vec<u8> {
        let mut filtered = Vec::with_capacity(self.pending.len());
        let mut rest = self.pending.as_slice();
        loop {
            let length = match first_token(rest) {
                Token::Text(length) => {
                    if rest[0] == b'\n' && std::mem::take(&mut self.is_coloured) {
                        filtered.extend(RESET_COLOURS);
                    }
                    filtered.extend(&rest[..length]);
                    length
                }
                Token::Colour(length) => {
                    self.is_coloured = &rest[..length] != RESET_COLOURS;
                    filtered.extend(&rest[..length]);
                    length
                }
                Token::Unsafe(length) => {
                    filtered.extend(REPLACEMENT);
                    length
                }
                Token::Incomplete => break,
            };
            rest = &rest[length..];
        }
        self.pending = rest.to_vec();
        filtered
    }
}

impl<W: Write> Write for TerminalWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes);
        }
        self.pending.extend(bytes);
        let filtered = self.take_filtered();
        self.out.write_all(&filtered)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W: Write> Drop for TerminalWriter<W> {
    fn drop(&mut self) {
        // Mark an incomplete token and reset the colours. Write errors are ignored, because neither
        // matters once the terminal is closed.
        if !self.pending.is_empty() {
            let _ = self.out.write_all(REPLACEMENT);
        }
        if self.is_coloured {
            let _ = self.out.write_all(RESET_COLOURS);
        }
    }
}

fn first_token(bytes: &[u8]) -> Token {
    match bytes {
        [] | [ESCAPE] => Token::Incomplete,
        [ESCAPE, b'[', ..] => first_sequence(bytes),
        _ => first_character(bytes),
    }
}

/// Classifies a sequence that begins with `ESC [`. It is a colour if only numbers and their
/// separators follow, up to an `m` (ECMA-48, 8.3.117).
fn first_sequence(bytes: &[u8]) -> Token {
    for (index, byte) in bytes.iter().enumerate().skip(2) {
        match byte {
            b'm' => return Token::Colour(index + 1),
            b'0'..=b'9' | b';' | b':' if index < MAX_COLOUR_BYTES => {}
            // Replace only the ESC byte. What follows it is then harmless text.
            _ => return Token::Unsafe(1),
        }
    }
    Token::Incomplete
}

fn first_character(bytes: &[u8]) -> Token {
    let head = &bytes[..bytes.len().min(MAX_CHARACTER_BYTES)];
    let valid = head.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    match valid.chars().next() {
        Some('\n' | '\r' | '\t') => Token::Text(1),
        Some(character) if character.is_control() => Token::Unsafe(character.len_utf8()),
        Some(character) => Token::Text(character.len_utf8()),
        None => {
            // The bytes don't begin with a valid character. `error_len` is `None` if they are only
            // cut short, and otherwise the number of invalid bytes.
            let error = str::from_utf8(head).err();
            let invalid_bytes = error.and_then(|error| error.error_len());
            invalid_bytes.map_or(Token::Incomplete, Token::Unsafe)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts what a terminal gets, however `input` is cut into writes. `?` is a replacement.
    #[track_caller]
    fn check(input: &[u8], expected: &str) {
        for piece_bytes in 1..=input.len() {
            let mut shown = Vec::new();
            let mut writer = TerminalWriter::filtering(&mut shown);
            for piece in input.chunks(piece_bytes) {
                writer.write_all(piece).unwrap();
                assert!(writer.pending.len() <= MAX_COLOUR_BYTES);
            }
            drop(writer);
            let shown = String::from_utf8(shown).unwrap();
            assert_eq!(shown.replace('\u{fffd}', "?"), expected);
        }
    }

    #[test]
    fn text_and_colours_are_kept() {
        let text = "\u{e9}poch\t1 \u{1f600}\r50 %\r\n\x1b[1;38;2;0;9;255mloss\x1b[0m\n";
        check(text.as_bytes(), text);
    }

    #[test]
    fn other_sequences_and_control_characters_are_replaced() {
        check(
            b"\x1b]0;title\x07\x1b]52;c;eA==\x1b\\",
            "?]0;title??]52;c;eA==?\\",
        );
        check(b"\x1b[2J\x1b[1A\x1b[>4;2m\x1bc", "?[2J?[1A?[>4;2m?c");
        check(b"a\x08\x0e\x7f\xc2\x9b2J\x9b2J", "a????2J?2J");
        let digits = "1".repeat(100);
        check(
            format!("\x1b[{digits}m").as_bytes(),
            &format!("?[{digits}m"),
        );
    }

    #[test]
    fn colours_end_with_their_line_and_nothing_stays_open() {
        check(b"\x1b[8ma\nb\n", "\x1b[8ma\x1b[0m\nb\n");
        check(b"\x1b[31ma\x1b[3", "\x1b[31ma?\x1b[0m");
        check(b"a\xe2\x82", "a?");
    }
}
