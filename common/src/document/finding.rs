//! Validation errors in a TOML document, identified by key path. Source locations are attached
//! later.

use super::key_path::KeyPath;
use crate::diagnostic::{Code, Diagnostic, Place};
use crate::limits::MAX_SPEC_PROBLEMS;

/// What to underline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    Key,
    Value,
}

/// One validation error.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// The keys involved. The error points at the first one present in the document.
    pub(crate) paths: Vec<KeyPath>,
    pub(crate) focus: Focus,
    pub(crate) reason: String,
    code: Code,
    /// Hints on how to fix the error.
    notes: Vec<String>,
}

/// Collects up to [`MAX_SPEC_PROBLEMS`] findings and counts the rest.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    items: Vec<Finding>,
    omitted: usize,
}

impl Findings {
    pub(crate) fn push(&mut self, finding: Finding) {
        if self.items.len() < MAX_SPEC_PROBLEMS {
            self.items.push(finding);
        } else {
            self.omitted += 1;
        }
    }

    /// Adds findings, except for keys that already have one.
    pub(crate) fn extend_unreported(&mut self, findings: impl IntoIterator<Item = Finding>) {
        let reported_paths: Vec<KeyPath> = self
            .items
            .iter()
            .flat_map(|finding| finding.paths.clone())
            .collect();
        for finding in findings {
            if !finding
                .paths
                .iter()
                .any(|path| reported_paths.contains(path))
            {
                self.push(finding);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The findings, and the number omitted.
    pub(crate) fn into_parts(self) -> (Vec<Finding>, usize) {
        (self.items, self.omitted)
    }
}

impl Finding {
    /// An error in the value at `path`.
    pub fn value(path: KeyPath, reason: impl Into<String>) -> Self {
        Self {
            paths: vec![path],
            focus: Focus::Value,
            reason: reason.into(),
            code: Code::INVALID_VALUE,
            notes: Vec::new(),
        }
    }

    /// The last key of `path` does not exist, or does not belong there.
    pub fn key(path: KeyPath, reason: impl Into<String>) -> Self {
        Self {
            focus: Focus::Key,
            code: Code::UNKNOWN_KEY,
            ..Self::value(path, reason)
        }
    }

    /// `key` is the one of its paths that `place` points at.
    pub(super) fn into_diagnostic(self, mut place: Place, key: Option<String>) -> Diagnostic {
        place.key = key.filter(|key| !key.is_empty());
        let diagnostic = Diagnostic::error(self.code, self.reason);
        diagnostic.hints(self.notes).at(place)
    }

    pub(crate) fn with_code(mut self, code: Code) -> Self {
        self.code = code;
        self
    }

    /// Adds a hint.
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }

    pub(super) fn notes(self, notes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        notes.into_iter().fold(self, Self::note)
    }

    /// Adds a fallback key to point at if the document omits the first.
    pub fn or_at(mut self, path: KeyPath) -> Self {
        self.paths.push(path);
        self
    }
}

/// Quotes, escapes and truncates user input for a one-line message.
pub(crate) fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}
