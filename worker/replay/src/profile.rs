//! What profilers record, for `convoy profile` and `convoy replay --profile`: spans of time on
//! tracks, and their sums.

mod torch_trace;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use torch_trace::{OperatorProfile, TraceError, line_label, repair_trace};

/// The spans of one thread, process or GPU stream. They may be nested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Track {
    pub title: String,
    pub spans: Vec<Span>,
}

/// A time during which a step, a line of code or an operator ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub name: String,
    pub start_unix_ns: u64,
    pub duration_ns: u64,
}

/// The time spent in one line of code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineCost {
    pub line: String,
    pub total_ns: u64,
}

/// The lines that a script's worker and its loader processes were executing.
#[derive(Debug, Default)]
pub struct SampledLines {
    pub worker: Vec<Span>,
    /// One list for each loader that has answered.
    pub loaders: Vec<Vec<Span>>,
    /// The number of loaders that have not.
    pub silent_loaders: usize,
}

/// Sums durations by line, costliest first.
pub fn line_costs<'a>(durations_ns: impl IntoIterator<Item = (&'a str, u64)>) -> Vec<LineCost> {
    let mut totals: BTreeMap<&str, u64> = BTreeMap::new();
    for (line, duration_ns) in durations_ns {
        let total_ns = totals.entry(line).or_default();
        *total_ns = total_ns.saturating_add(duration_ns);
    }
    let mut costs = Vec::from_iter(totals.into_iter().map(|(line, total_ns)| LineCost {
        line: line.to_owned(),
        total_ns,
    }));
    costs.sort_by_key(|cost| Reverse(cost.total_ns));
    costs
}
