//! Stack traces of a job's workers and their data loader processes, which show where a job is
//! stuck. Identical stacks are grouped for display.

pub mod python;
pub mod sample;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::WorkerId;
use crate::units::id_ranges;

/// The number of processes reported per worker. With the limits below, their stacks fit into one
/// heartbeat message.
const MAX_PROCESSES: usize = 12;
/// The length of an activity or location: enough for a line of code with its file, or for a list of
/// samples.
const MAX_LINE_BYTES: usize = 400;
/// The length of a process's frames: about forty calls.
const MAX_FRAMES_BYTES: usize = 4 << 10;
/// The activities listed per group. Workers with identical stacks may still be working on different
/// samples.
const MAX_ACTIVITIES: usize = 4;

/// What a worker, or one of its data loader processes, is currently executing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStack {
    pub is_loader: bool,
    /// What the process is doing, as a phrase that follows "it is": "reading training sample 17".
    pub activity: String,
    /// The innermost line of the job's own code, or else of any Python code. May be empty.
    pub location: String,
    /// One line for each Python call, innermost first. Empty without Python.
    pub frames: String,
}

impl ProcessStack {
    /// A worker for which only the `activity` is known.
    #[must_use]
    pub fn without_frames(activity: impl Into<String>) -> Self {
        Self {
            activity: activity.into(),
            ..Self::default()
        }
    }

    /// Whether the innermost call is in the job's own code. A process that only waits for another
    /// is usually inside a library instead.
    #[must_use]
    pub fn is_in_own_line(&self) -> bool {
        // An absolute path is outside the job's code.
        let innermost = self.frames.lines().next().unwrap_or_default();
        !self.location.starts_with('/') && innermost.strip_prefix("at ") == Some(&self.location)
    }

    /// One clause, such as "worker 0 is at train.py, line 7, in loss (in step 9)".
    #[must_use]
    pub fn summary(&self, worker: WorkerId) -> String {
        let owner = if self.is_loader { "a loader of " } else { "" };
        let activity = &self.activity;
        match self.location.as_str() {
            "" => format!("{owner}worker {worker} is {activity}"),
            location => format!("{owner}worker {worker} is at {location} ({activity})"),
        }
    }
}

/// Applies the limits to the stacks of one worker.
pub fn limited(stacks: impl IntoIterator<Item = ProcessStack>) -> Vec<ProcessStack> {
    let one_line = |text: &str| truncated(text.lines().next().unwrap_or_default(), MAX_LINE_BYTES);
    let limit = |stack: ProcessStack| ProcessStack {
        is_loader: stack.is_loader,
        activity: one_line(&stack.activity),
        location: one_line(&stack.location),
        frames: truncated(&stack.frames, MAX_FRAMES_BYTES),
    };
    stacks.into_iter().take(MAX_PROCESSES).map(limit).collect()
}

/// At most `max_bytes` of `text`, ending in dots if it was longer.
#[must_use]
pub fn truncated(text: &str, max_bytes: usize) -> String {
    const DOTS: &str = " ...";
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(max_bytes.saturating_sub(DOTS.len()));
    format!("{}{DOTS}", &text[..end])
}

/// Processes with equal stacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StackGroup {
    /// The workers that these processes are, or whose data loaders they are.
    pub workers: Vec<u32>,
    pub are_loaders: bool,
    /// The first few different activities.
    pub activities: Vec<String>,
    pub frames: String,
}

/// Groups equal stacks, in the order of their first appearance. The stacks of one worker must be
/// adjacent.
pub fn group<'a>(
    stacks: impl IntoIterator<Item = (WorkerId, &'a ProcessStack)>,
) -> Vec<StackGroup> {
    let mut groups = Vec::new();
    // Maps each distinct stack to the index of its group in `groups`.
    let mut indexes = BTreeMap::new();
    for (WorkerId(worker), stack) in stacks {
        // Stacks without Python frames are grouped by their activity.
        let distinction = if stack.frames.is_empty() {
            &stack.activity
        } else {
            &stack.frames
        };
        let key = (stack.is_loader, distinction);
        let index = *indexes.entry(key).or_insert(groups.len());
        // The stack is new if it has just been given the next free index.
        if index == groups.len() {
            groups.push(StackGroup {
                workers: Vec::new(),
                are_loaders: stack.is_loader,
                activities: Vec::new(),
                frames: stack.frames.clone(),
            });
        }
        let group = &mut groups[index];
        // Several loaders of one worker may be in a group. They are adjacent, so comparing with the
        // last entry lists the worker once.
        if group.workers.last() != Some(&worker) {
            group.workers.push(worker);
        }
        if group.activities.len() < MAX_ACTIVITIES && !group.activities.contains(&stack.activity) {
            group.activities.push(stack.activity.clone());
        }
    }
    for group in &mut groups {
        group.workers.sort_unstable();
    }
    groups
}

impl fmt::Display for StackGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = if self.are_loaders { "loaders of " } else { "" };
        let plural = if self.workers.len() == 1 { "" } else { "s" };
        write!(f, "{owner}worker{plural} {}:", id_ranges(&self.workers))?;
        let separator = if self.activities.len() == 1 {
            " "
        } else {
            "\n  "
        };
        for activity in &self.activities {
            write!(f, "{separator}{activity}")?;
        }
        for frame in self.frames.lines() {
            write!(f, "\n    {frame}")?;
        }
        Ok(())
    }
}
