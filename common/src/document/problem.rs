//! Errors in a TOML document, displayed like rustc diagnostics with an underlined source line.

use std::fmt;
use std::ops::Range;

/// All problems in a document, in file order. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentErrors {
    file_name: String,
    problems: Vec<Problem>,
    omitted: usize,
}

/// One error in a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key's dotted path, such as `training.global_batch`. Empty for syntax and whole-file
    /// errors.
    pub path: String,
    /// The message, with the closest valid name if there is one.
    pub reason: String,
    /// A hint on how to fix the error.
    pub note: Option<String>,
    /// `None` for whole-file errors.
    pub location: Option<SourceLocation>,
}

/// A position in a file, with the source line to display.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLocation {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The source line, cropped around the column and with control characters replaced. Empty if
    /// the error has no line.
    pub excerpt: String,
    /// Characters of the excerpt before the column.
    pub excerpt_column: usize,
    /// Characters to underline, at least 1.
    pub width: usize,
}

impl DocumentErrors {
    /// Sorts `problems`, which must not be empty, by location.
    pub(super) fn new(file_name: &str, mut problems: Vec<Problem>, omitted: usize) -> Self {
        debug_assert!(!problems.is_empty(), "errors without an error");
        problems.sort_by(|a, b| a.location.cmp(&b.location));
        Self {
            file_name: file_name.to_owned(),
            problems,
            omitted,
        }
    }

    /// A single error without a key or location.
    pub(crate) fn whole_file(file_name: &str, reason: String) -> Self {
        let problem = Problem {
            path: String::new(),
            reason,
            note: None,
            location: None,
        };
        Self::new(file_name, vec![problem], 0)
    }

    /// The problems in the order of the file, at most [`crate::limits::MAX_SPEC_PROBLEMS`].
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl SourceLocation {
    /// The start of a file, without an excerpt.
    pub(super) fn start() -> Self {
        Self {
            line: 1,
            column: 1,
            excerpt: String::new(),
            excerpt_column: 0,
            width: 1,
        }
    }

    /// Locates the byte range `span` in `source`.
    pub(super) fn from_span(source: &str, span: Range<usize>) -> Self {
        let start = source.floor_char_boundary(span.start);
        let line_start = source[..start].rfind('\n').map_or(0, |newline| newline + 1);
        let line_end = source[start..]
            .find('\n')
            .map_or(source.len(), |newline| start + newline);
        // The zero-based column: the number of characters before the span on its line.
        let before = source[line_start..start].chars().count();
        // The underline ends with the span, the line or the excerpt, whichever comes first.
        let end = source.floor_char_boundary(span.end).clamp(start, line_end);
        let text = source[line_start..line_end].trim_end_matches('\r');
        let (excerpt, excerpt_column) = excerpt(text, before);
        let max_width = excerpt.chars().count().saturating_sub(excerpt_column);
        let width = source[start..end].chars().count().min(max_width).max(1);
        let line = source[..line_start].matches('\n').count() + 1;
        Self {
            line,
            column: before + 1,
            excerpt,
            excerpt_column,
            width,
        }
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

impl fmt::Display for DocumentErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "\n" })?;
            write_problem(f, &self.file_name, problem)?;
        }
        match self.omitted {
            0 => Ok(()),
            omitted => write!(f, "\n{}: {omitted} more not shown", self.file_name),
        }
    }
}

impl std::error::Error for DocumentErrors {}

/// Writes `file:line:column: path: reason`, the underlined source line, and the note.
fn write_problem(f: &mut fmt::Formatter<'_>, file_name: &str, problem: &Problem) -> fmt::Result {
    f.write_str(file_name)?;
    if let Some(location) = &problem.location {
        write!(f, ":{}:{}", location.line, location.column)?;
    }
    if !problem.path.is_empty() {
        write!(f, ": {}", problem.path)?;
    }
    write!(f, ": {}", problem.reason)?;
    // The width of the line-number column, which aligns the `|` and `=` below it.
    let mut margin = 1;
    if let Some(location) = &problem.location
        && !location.excerpt.trim().is_empty()
        // Don't show source lines of `[[webhooks]]`: they may contain a secret URL by mistake.
        && !problem.path.starts_with("webhooks")
    {
        let number = location.line.to_string();
        margin = number.len() + 1;
        let (indent, carets) = (
            " ".repeat(location.excerpt_column),
            "^".repeat(location.width),
        );
        write!(
            f,
            "\n{number} | {}\n{:margin$}| {indent}{carets}",
            location.excerpt, ""
        )?;
    }
    match &problem.note {
        Some(note) => write!(f, "\n{:margin$}= {note}", ""),
        None => Ok(()),
    }
}
