//! The one type for what Convoy reports to people: errors, warnings, notes and the state of a job.
//!
//! A diagnostic has two text forms, both in `diagnostic/text.rs`. [`Diagnostic::render`] is for
//! terminals. `Display` is for logs, and for the fields that have always held text.
//!
//! **Invariant:** programs decide by [`Diagnostic::code`] and [`Place`], never by the text.

mod code;
mod limits;
mod place;
#[cfg(test)]
mod tests;
mod text;

use std::fmt::Display;

use serde::{Deserialize, Serialize};

pub use code::Code;
pub use limits::MAX_DIAGNOSTIC_BYTES;
pub use place::{Excerpt, FailedStep, Place};
pub use text::ERROR_PREFIX;

const BUG_HINT: &str = "this is a bug in Convoy; please report it with this message, your command \
                        and the output of `convoy --version`";

/// What happened, why, where, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnostic {
    pub severity: Severity,
    pub code: Code,
    /// What happened, in the user's terms and with the numbers: a clause without advice.
    pub headline: String,
    /// Why it happened. Each cause explains the one before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<String>,
    /// What the user can do, with the likeliest fix first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Box<Place>>,
}

/// How serious a diagnostic is, least serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is wrong.
    Note,
    /// The work continues, but perhaps not as the user intended.
    Warning,
    /// The work can't continue until the user changes something.
    Error,
    /// An error that is Convoy's own fault.
    Bug,
}

impl Diagnostic {
    #[must_use]
    pub fn new(severity: Severity, code: Code, headline: impl Display) -> Self {
        Self {
            severity,
            code,
            headline: headline.to_string(),
            causes: Vec::new(),
            hints: Vec::new(),
            place: None,
        }
    }

    #[must_use]
    pub fn error(code: Code, headline: impl Display) -> Self {
        Self::new(Severity::Error, code, headline)
    }

    #[must_use]
    pub fn warning(code: Code, headline: impl Display) -> Self {
        Self::new(Severity::Warning, code, headline)
    }

    /// A note without a code of its own.
    #[must_use]
    pub fn note(headline: impl Display) -> Self {
        Self::new(Severity::Note, Code::OTHER, headline)
    }

    /// A broken invariant of Convoy, which no input should be able to cause. Use it where a panic
    /// would do more harm, for example by ending the other jobs of the same process.
    #[must_use]
    pub fn bug(problem: impl Display) -> Self {
        let headline = format_args!("internal error: {problem}");
        Self::new(Severity::Bug, Code::INTERNAL_ERROR, headline).hint(BUG_HINT)
    }

    #[must_use]
    pub fn cause(mut self, cause: impl Display) -> Self {
        self.causes.push(cause.to_string());
        self
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Display) -> Self {
        self.hints.push(hint.to_string());
        self
    }

    /// Adds any number of hints, such as those of an `Option`.
    #[must_use]
    pub fn hints(self, hints: impl IntoIterator<Item = impl Display>) -> Self {
        hints.into_iter().fold(self, Self::hint)
    }

    /// Names the operation that failed. The old headline becomes the first cause.
    #[must_use]
    pub fn context(mut self, headline: impl Display) -> Self {
        let cause = std::mem::replace(&mut self.headline, headline.to_string());
        self.causes.insert(0, cause);
        self
    }

    /// The same diagnostic with another severity. A bug stays a bug.
    #[must_use]
    pub fn with_severity(mut self, severity: Severity) -> Self {
        if self.severity != Severity::Bug {
            self.severity = severity;
        }
        self
    }

    #[must_use]
    pub fn at(mut self, place: Place) -> Self {
        self.place = Some(Box::new(place));
        self
    }

    /// The place, which is created if there is none.
    pub fn place_mut(&mut self) -> &mut Place {
        self.place.get_or_insert_default()
    }

    /// Moves all but the first line of the headline and of each cause to the start of the trace.
    /// Then the hints are on the first line of the plain text, even for a library's long message.
    #[must_use]
    pub fn with_short_summary(mut self) -> Self {
        let mut details = Vec::new();
        for part in [&mut self.headline].into_iter().chain(&mut self.causes) {
            if let Some(newline) = part.find('\n') {
                details.push(part[newline + 1..].to_owned());
                part.truncate(newline);
            }
        }
        if !details.is_empty() {
            let trace = &mut self.place_mut().trace;
            details.extend(trace.take());
            *trace = Some(details.join("\n"));
        }
        self
    }

    /// The training step in which the error happened, if it did in one.
    #[must_use]
    pub fn failed_step(&self) -> Option<FailedStep> {
        self.place.as_ref()?.step
    }

    /// Records the step and its `samples`, unless an inner caller has already named a step.
    #[must_use]
    pub fn in_step(mut self, step: FailedStep, samples: Option<&str>) -> Self {
        if self.failed_step().is_none() {
            let place = self.place_mut();
            place.step = Some(step);
            place.context.insert(0, step.describe(samples));
        }
        self
    }

    /// Collects an error and its sources. The innermost `Diagnostic` among them supplies the code,
    /// the severity and the place, and each supplies its hints. `convert` recognises further types
    /// that have a diagnostic.
    ///
    /// So a library's error passes on its hints by having a `Diagnostic` as its `#[source]`.
    #[must_use]
    pub fn from_chain(
        error: &(dyn std::error::Error + 'static),
        convert: impl Fn(&(dyn std::error::Error + 'static)) -> Option<Self>,
    ) -> Self {
        let mut whole = Self::error(Code::OTHER, "");
        let mut lines: Vec<String> = Vec::new();
        for source in std::iter::successors(Some(error), |error| error.source()) {
            let text = source.to_string();
            let known = source.downcast_ref::<Self>().cloned();
            let Some(inner) = known.or_else(|| convert(source)) else {
                push_unless_repeated(&mut lines, text);
                continue;
            };
            // Many errors repeat their source in their own text. Its hints must not appear twice.
            if let Some(outer) = lines.last_mut() {
                *outer = outer.replacen(&text, &inner.headline, 1);
            }
            for line in [inner.headline].into_iter().chain(inner.causes) {
                push_unless_repeated(&mut lines, line);
            }
            let new_hints = inner.hints.into_iter();
            let new_hints = Vec::from_iter(new_hints.filter(|hint| !whole.hints.contains(hint)));
            whole.hints.splice(0..0, new_hints);
            whole.severity = whole.severity.max(inner.severity);
            whole.place = inner.place.or(whole.place);
            if inner.code != Code::OTHER {
                whole.code = inner.code;
            }
        }
        let mut lines = lines.into_iter();
        whole.headline = lines.next().unwrap_or_default();
        whole.causes = lines.collect();
        whole
    }

    /// Like [`Self::from_chain`], without further types.
    #[must_use]
    pub fn from_error(error: &(dyn std::error::Error + 'static)) -> Self {
        Self::from_chain(error, |_| None)
    }
}

fn push_unless_repeated(lines: &mut Vec<String>, line: String) {
    if lines.last().is_none_or(|last| !last.contains(&line)) {
        lines.push(line);
    }
}

impl std::error::Error for Diagnostic {}
