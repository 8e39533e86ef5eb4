//! The explanation of a training step that was skipped because its loss or gradients were NaN or
//! infinite. A worker finds the cause, the coordinators store it, and users read it.

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Code, Diagnostic};
use crate::ids::{JobId, NodeId, StepIndex};

/// The number of explanations stored per job. Workers explain the first few skipped steps and then
/// fewer and fewer, so no job comes near this limit.
pub const MAX_NOT_FINITE_STEPS: usize = 32;

/// The number of failing samples per step. A worker stops searching once it has found this many.
const MAX_SAMPLES: usize = 4;
/// The length limit for each of the cause, layer, file name, source line and hint.
const MAX_FIELD_BYTES: usize = 200;
/// The summary has a higher limit, because it repeats the other fields.
const MAX_SUMMARY_BYTES: usize = 1_000;

/// The cause given when repeating the step yields finite values. It is the only cause that points
/// to a faulty node instead of the job.
const NOT_REPRODUCED: &str = "not_reproduced";

/// A worker's explanation of a step that was skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotFiniteStep {
    /// The step's number, counted from 1.
    pub step: StepIndex,
    /// The kind of cause. It is stored as a string, so that causes can be added.
    pub cause: String,
    pub samples: Vec<FailingSample>,
    /// The first layer whose output or gradient is not finite.
    pub layer: Option<String>,
    /// The line of the user's code.
    pub source: Option<String>,
    /// One sentence with cause, samples, layer and line.
    pub summary: String,
    /// How to fix the problem.
    pub hint: String,
    /// The node of the worker that reported the step. It is set when the report is committed.
    pub node: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingSample {
    /// The sample's index in the training split.
    pub index: u64,
    pub file: Option<String>,
}

impl NotFiniteStep {
    /// Truncates each field separately, so that long file names never displace the hint.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        self.samples.truncate(MAX_SAMPLES);
        let files = self.samples.iter_mut().filter_map(|one| one.file.as_mut());
        let fields = files.chain(&mut self.layer).chain(&mut self.source);
        for field in fields.chain([&mut self.cause, &mut self.hint]) {
            *field = one_line(field, MAX_FIELD_BYTES);
        }
        self.summary = one_line(&self.summary, MAX_SUMMARY_BYTES);
        self
    }

    /// The warning about this step, whose own fields are a frozen stored form.
    #[must_use]
    pub fn diagnostic(&self, job: &JobId) -> Diagnostic {
        let step = self.step;
        let node = self.node.as_ref().filter(|_| self.cause == NOT_REPRODUCED);
        let location = node.map_or_else(String::new, |node| format!(" on node {node}"));
        let headline = format!("step {step} is not finite{location}");
        Diagnostic::warning(Code::NOT_FINITE, headline)
            .cause(&self.summary)
            .hint(&self.hint)
            .hint(format!(
                "for details, run `convoy replay {job} --step {step}`"
            ))
    }
}

/// Makes `text` one line of at most `max_bytes`. Cuts out the middle, because the end of a path or
/// summary matters most.
fn one_line(text: &str, max_bytes: usize) -> String {
    const GAP: &str = "...";
    let text = text.replace(char::is_control, " ");
    if text.len() <= max_bytes {
        return text;
    }
    let head = text.floor_char_boundary(max_bytes / 3);
    let tail = text.ceil_char_boundary(text.len() - (max_bytes - head - GAP.len()));
    [&text[..head], GAP, &text[tail..]].concat()
}
