//! The errors of a TOML document, each with an underlined source line.

use std::fmt;
use std::ops::Range;

use crate::diagnostic::{Code, Diagnostic, Excerpt, Place};

/// All errors in a document, in file order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentErrors {
    file_name: String,
    diagnostics: Vec<Diagnostic>,
    omitted: usize,
}

impl DocumentErrors {
    /// Adds the file's name to `diagnostics`, which must not be empty, and sorts them by position.
    pub(super) fn new(file_name: &str, mut diagnostics: Vec<Diagnostic>, omitted: usize) -> Self {
        debug_assert!(!diagnostics.is_empty(), "errors without an error");
        for diagnostic in &mut diagnostics {
            let place = diagnostic.place_mut();
            place.file = Some(file_name.to_owned());
            // A line of `[[webhooks]]` may contain a secret URL by mistake.
            let key = place.key.as_deref().unwrap_or_default();
            if key.starts_with("webhooks") {
                place.excerpt = None;
            }
        }
        diagnostics.sort_by_key(|diagnostic| {
            let place = diagnostic.place.as_ref();
            place.map(|place| (place.line, place.column))
        });
        Self {
            file_name: file_name.to_owned(),
            diagnostics,
            omitted,
        }
    }

    /// A single error without a key or position.
    pub(crate) fn whole_file(file_name: &str, reason: String) -> Self {
        let diagnostic = Diagnostic::error(Code::INVALID_VALUE, reason);
        Self::new(file_name, vec![diagnostic], 0)
    }

    /// The errors in the order of the file, at most [`crate::limits::MAX_SPEC_PROBLEMS`].
    #[must_use]
    pub fn diagnostics(&self) -> &[Diagnostic] {
        &self.diagnostics
    }

    /// The errors, for a caller that knows better where they came from.
    pub fn diagnostics_mut(&mut self) -> &mut [Diagnostic] {
        &mut self.diagnostics
    }

    /// All errors in their form for terminals.
    #[must_use]
    pub fn render(&self) -> String {
        let note = self.omission_note();
        let all = self.diagnostics.iter().chain(&note);
        Vec::from_iter(all.map(Diagnostic::render)).join("\n")
    }

    /// Says how many errors were left out, if any were.
    #[must_use]
    pub fn omission_note(&self) -> Option<Diagnostic> {
        let (file_name, omitted) = (&self.file_name, self.omitted);
        (omitted > 0).then(|| Diagnostic::note(format!("{file_name}: {omitted} more not shown")))
    }
}

#[cfg(test)]
impl DocumentErrors {
    /// Formats each error as `line:column key: headline`.
    pub(crate) fn summaries(&self) -> Vec<String> {
        let summarize = |diagnostic: &Diagnostic| {
            let place = diagnostic.place.as_ref().unwrap();
            let (line, column) = (place.line.unwrap(), place.column.unwrap());
            let key = place.key.as_deref().unwrap_or_default();
            format!("{line}:{column} {key}: {}", diagnostic.headline)
        };
        self.diagnostics.iter().map(summarize).collect()
    }

    /// The key of each error; empty for one without a key.
    pub(crate) fn keys(&self) -> Vec<String> {
        let places = self.diagnostics.iter().flat_map(|error| &error.place);
        Vec::from_iter(places.map(|place| place.key.clone().unwrap_or_default()))
    }
}

impl fmt::Display for DocumentErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let note = self.omission_note();
        let all = self.diagnostics.iter().chain(&note);
        f.write_str(&Vec::from_iter(all.map(ToString::to_string)).join("\n"))
    }
}

impl std::error::Error for DocumentErrors {}

/// The start of a file, without an excerpt.
pub(super) fn start_of_file() -> Place {
    Place {
        line: Some(1),
        column: Some(1),
        ..Place::default()
    }
}

/// Locates the byte range `span` in `source`.
pub(super) fn place_of_span(source: &str, span: Range<usize>) -> Place {
    let start = source.floor_char_boundary(span.start);
    let line_start = source[..start].rfind('\n').map_or(0, |newline| newline + 1);
    let line_end = source[start..]
        .find('\n')
        .map_or(source.len(), |newline| start + newline);
    // The zero-based column: the number of characters before the span on its line.
    let before = source[line_start..start].chars().count();
    // The underline ends with the span, the line or the excerpt, whichever comes first.
    let end = source.floor_char_boundary(span.end).clamp(start, line_end);
    let line_text = source[line_start..line_end].trim_end_matches('\r');
    let (text, offset) = excerpt(line_text, before);
    let max_width = text.chars().count().saturating_sub(offset);
    let width = source[start..end].chars().count().min(max_width).max(1);
    let line = source[..line_start].matches('\n').count() + 1;
    let excerpt = Excerpt {
        text,
        offset: u16::try_from(offset).unwrap_or(u16::MAX),
        width: u16::try_from(width).unwrap_or(u16::MAX),
    };
    Place {
        line: u32::try_from(line).ok(),
        column: u32::try_from(before + 1).ok(),
        excerpt: Some(excerpt).filter(|excerpt| !excerpt.text.trim().is_empty()),
        ..Place::default()
    }
}

/// Crops a line around the zero-based `column`. Returns the excerpt and the column within it.
fn excerpt(line: &str, column: usize) -> (String, usize) {
    const MAX_CHARS: usize = 120;
    const MAX_CHARS_BEFORE: usize = 80;
    let skipped = column.saturating_sub(MAX_CHARS_BEFORE);
    // Replace tabs to keep the caret aligned, and other control characters to protect the terminal.
    let printable = |c: char| match c {
        '\t' => ' ',
        c if c.is_control() => '\u{fffd}',
        c => c,
    };
    (
        line.chars()
            .skip(skipped)
            .take(MAX_CHARS)
            .map(printable)
            .collect(),
        column - skipped,
    )
}
