//! The two text forms of a diagnostic.

use std::fmt;

use super::{Code, Diagnostic, Excerpt, Place, Severity};

/// How [`Diagnostic::render`] begins an error, by which it is found in the output of a process.
pub const ERROR_PREFIX: &str = "error: ";

impl Diagnostic {
    /// The form for terminals, without a final newline.
    ///
    /// ```text
    /// error: job.toml:3:1: training.epoch: unknown key [unknown-key]
    ///   3 | epoch = 5
    ///     | ^^^^^
    ///   hint: valid keys here: epochs, global_batch
    /// ```
    ///
    /// The Python client relies on the prefixes `error: ` and `warning: `. The hints come last, so
    /// that a long traceback does not push them off the screen.
    #[must_use]
    pub fn render(&self) -> String {
        let prefix = match self.severity {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error | Severity::Bug => "error",
        };
        let headline = self.located_headline();
        let mut headline = headline.lines();
        let mut first = format!("{prefix}: {}", headline.next().unwrap_or_default());
        if self.code != Code::OTHER && self.severity != Severity::Note {
            first += &format!(" [{}]", self.code);
        }

        let mut lines = vec![first];
        lines.extend(headline.map(str::to_owned));
        for cause in &self.causes {
            lines.push(format!("because: {cause}"));
        }
        if let Some(place) = &self.place {
            lines.extend(place.lines());
            lines.extend(place.log.iter().map(|log| format!("log: {log}")));
        }
        for hint in &self.hints {
            lines.push(format!("hint: {hint}"));
        }
        // Any part may quote a job or a file. Such text can't begin a line, and so can't pose as
        // another message.
        let lines = lines.iter().flat_map(|line| line.lines());
        Vec::from_iter(lines.map(without_control_characters)).join("\n  ")
    }

    /// The headline and the causes on one line, without advice.
    #[must_use]
    pub fn summary(&self) -> String {
        let headline = self.located_headline();
        let parts = [&headline].into_iter().chain(&self.causes);
        Vec::from_iter(parts.filter_map(|part| part.lines().next())).join(": ")
    }

    /// The headline after `file:line:column: key: `, which editors recognise.
    fn located_headline(&self) -> String {
        let mut text = String::new();
        if let Some(place) = &self.place {
            // A traceback names the file itself.
            if let Some(file) = place.file.as_ref().filter(|_| place.trace.is_none()) {
                text += file;
                for number in place.line.iter().chain(&place.column) {
                    text += &format!(":{number}");
                }
                text += ": ";
            }
            if let Some(key) = &place.key {
                text += &format!("{key}: ");
            }
        }
        text + &self.headline
    }
}

fn without_control_characters(line: &str) -> String {
    let is_unsafe = |character: char| character.is_control() && character != '\t';
    line.replace(is_unsafe, "\u{fffd}")
}

/// The first line has the headline, the causes and the hints, for readers that show only one line.
impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.located_headline())?;
        for cause in &self.causes {
            write!(f, ": {cause}")?;
        }
        for hint in &self.hints {
            write!(f, "; {hint}")?;
        }
        let Some(place) = &self.place else {
            return Ok(());
        };
        if let Some(log) = &place.log {
            write!(f, "; its log is {log}")?;
        }
        for line in place.lines() {
            write!(f, "\n{line}")?;
        }
        Ok(())
    }
}

impl Place {
    /// The excerpt, the context and the trace.
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let (Some(number), Some(excerpt)) = (self.line, &self.excerpt) {
            lines.extend(excerpt.lines(number));
        }
        lines.extend(self.context.iter().cloned());
        let trace = self.trace.iter().flat_map(|trace| trace.lines());
        lines.extend(trace.map(str::to_owned));
        lines
    }
}

impl Excerpt {
    fn lines(&self, number: u32) -> [String; 2] {
        let number = number.to_string();
        let margin = " ".repeat(number.len());
        let indent = " ".repeat(self.offset.into());
        let carets = "^".repeat(self.width.into());
        [
            format!("{number} | {}", self.text),
            format!("{margin} | {indent}{carets}"),
        ]
    }
}
