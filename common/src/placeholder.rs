//! Detects text where a binary file was expected, such as an HTML error page or a Git LFS pointer,
//! to give a helpful error.

use std::fmt;

use crate::document::quoted;

/// How many leading bytes are enough for detection.
pub const SNIFF_BYTES: usize = 4 << 10;

/// Text found instead of the expected binary file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaceholderFile {
    /// Typically an error or login page.
    HtmlPage {
        /// Empty if the page has no title.
        title: String,
    },
    /// Left by a clone without Git LFS.
    LfsPointer {
        /// Size of the real file; empty if not stated.
        bytes: String,
    },
    Text {
        /// Its first line.
        line: String,
    },
}

impl PlaceholderFile {
    /// Classifies a file by its first bytes. Returns `None` unless they are text.
    #[must_use]
    pub fn detect(prefix: &[u8]) -> Option<Self> {
        let text = match std::str::from_utf8(prefix) {
            Ok(text) => text,
            // The prefix may end in the middle of a character.
            Err(error) if error.error_len().is_none() => {
                std::str::from_utf8(&prefix[..error.valid_up_to()]).ok()?
            }
            Err(_) => return None,
        };
        let text = text.trim_start_matches('\u{feff}').trim();
        let is_printable = |character: char| !character.is_control() || character.is_whitespace();
        if text.is_empty() || !text.chars().all(is_printable) {
            return None;
        }
        if let Some(pointer) = text.strip_prefix("version https://git-lfs.github.com/spec/") {
            let size = pointer.lines().find_map(|line| line.strip_prefix("size "));
            let bytes = size.unwrap_or_default().to_owned();
            return Some(Self::LfsPointer { bytes });
        }
        // ASCII lowercasing preserves byte offsets.
        let lower = text.to_ascii_lowercase();
        if lower.contains("<html") || lower.contains("<!doctype html") {
            let title = title(text, &lower).unwrap_or_default();
            return Some(Self::HtmlPage { title });
        }
        let line = text.lines().next().unwrap_or_default().to_owned();
        Some(Self::Text { line })
    }
}

/// The page's title on one line. `lower` is `text` in lowercase, and is used to find the tags.
fn title(text: &str, lower: &str) -> Option<String> {
    let tag = lower.find("<title")?;
    let start = tag + lower[tag..].find('>')? + 1;
    let end = start + lower[start..].find("</title")?;
    let words: Vec<&str> = text[start..end].split_whitespace().collect();
    Some(words.join(" "))
}

impl fmt::Display for PlaceholderFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HtmlPage { title } if title.is_empty() => f.write_str("this is an HTML page")?,
            Self::HtmlPage { title } => write!(f, "this is an HTML page, {}", quoted(title))?,
            Self::LfsPointer { bytes } => {
                f.write_str("this is a Git LFS pointer to the actual file")?;
                if !bytes.is_empty() {
                    write!(f, ", which has {} bytes", bytes.escape_debug())?;
                }
                return f.write_str(": fetch it with `git lfs pull`");
            }
            Self::Text { line } => write!(f, "this is text that begins with {}", quoted(line))?,
        }
        f.write_str(", not the file itself: download the file again, logging in first if required")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(prefix: &[u8]) -> Option<String> {
        PlaceholderFile::detect(prefix).map(|placeholder| placeholder.to_string())
    }

    #[test]
    fn html_lfs_pointers_and_text_are_reported_with_a_hint() {
        let hint = "not the file itself: download the file again, logging in first if required";
        for (prefix, expected) in [
            (
                "<!DOCTYPE html>\n<html><head><TITLE lang=en>403\n Forbidden</title>",
                format!("this is an HTML page, \"403 Forbidden\", {hint}"),
            ),
            (
                "\u{feff}<html><body>\u{1f600}",
                format!("this is an HTML page, {hint}"),
            ),
            (
                "version https://git-lfs.github.com/spec/v1\noid sha256:aa\nsize 46807446\n",
                "this is a Git LFS pointer to the actual file, which has 46807446 bytes: fetch it with `git lfs pull`"
                    .to_owned(),
            ),
            (
                "Entry not found\n",
                format!("this is text that begins with \"Entry not found\", {hint}"),
            ),
        ] {
            assert_eq!(message(prefix.as_bytes()), Some(expected));
        }
    }

    #[test]
    fn binary_files_are_not_placeholders() {
        for prefix in [&b""[..], b" \n", b"ab\0", b"\x89PNG\r\n", b"\x1f\x8b\x08"] {
            assert_eq!(message(prefix), None);
        }
        let cut = "Gr\u{fc}".as_bytes();
        assert!(
            message(&cut[..3]).is_some(),
            "a letter that is cut at the end"
        );
    }
}
