//! What is known of the optimizer steps of a *watched* command. An *observer* in each of its Python
//! processes writes a [`ProcessReport`]. The supervisor combines these into [`WatchedSteps`] and
//! stacks, which its agent passes on to the leader.
//!
//! **Invariant:** all of it comes from the user's program, so no value is trusted.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::stacks::python::PythonStack;
use crate::stacks::{ProcessStack, limited};
use crate::units::id_ranges;

/// The latest state of one process. `observer.py` of the agent writes it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct ProcessReport {
    /// The id of the observer's thread, which ends when the process exits or runs another program.
    pub thread: u32,
    pub rank: Option<u32>,
    pub is_fork: bool,
    pub steps: u64,
    pub steps_per_second: f32,
    /// Counts the samples in which the steps or the stack of the training thread had changed.
    pub moves: u64,
    pub is_compiling: bool,
    /// The stacks of all threads, in the format of `faulthandler`.
    pub dump: String,
}

/// The steps of one worker's processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WatchedSteps {
    /// The most that one process has made.
    pub steps: u64,
    /// 0 if unknown, and if the last step was long ago.
    pub steps_per_second: f32,
    /// Changes whenever a process that makes steps shows progress.
    pub moves: u64,
    /// Whether a process that has made steps is still running. Otherwise nothing counts as a hang.
    pub is_stepping: bool,
    pub is_compiling: bool,
}

impl WatchedSteps {
    /// Combines the reports of the processes that are running now.
    #[must_use]
    pub fn updated<'a>(self, reports: impl IntoIterator<Item = &'a ProcessReport>) -> Self {
        let mut updated = Self::default();
        for report in reports.into_iter().filter(|report| report.steps > 0) {
            if report.steps > updated.steps {
                updated.steps = report.steps;
                updated.steps_per_second = report.steps_per_second;
            }
            updated.moves = updated.moves.wrapping_add(report.moves);
            updated.is_stepping = true;
            updated.is_compiling |= report.is_compiling;
        }
        if !updated.is_stepping {
            updated.steps = self.steps;
        }
        updated
    }

    #[must_use]
    pub fn speed(&self) -> Option<f32> {
        Some(self.steps_per_second).filter(|speed| speed.is_finite() && *speed > 0.0)
    }
}

/// Such as "step 120, 3.5 steps/s".
#[must_use]
pub fn describe_steps(steps: u64, steps_per_second: Option<f32>) -> String {
    match steps_per_second {
        _ if steps == 0 => "no optimizer step yet".to_owned(),
        None => format!("step {steps}"),
        Some(speed) if speed < 1.0 => format!("step {steps}, {:.1} s/step", 1.0 / speed),
        Some(speed) => format!("step {steps}, {speed:.1} steps/s"),
    }
}

/// Processes of one worker with equal stacks.
struct EqualProcesses {
    is_loader: bool,
    stack: PythonStack,
    ranks: Vec<u32>,
    steps: u64,
}

/// The stacks of one worker, without repetitions. Those that best explain a hang come first.
#[must_use]
pub fn worker_stacks<'a>(
    processes: impl IntoIterator<Item = (&'a ProcessReport, PythonStack)>,
) -> Vec<ProcessStack> {
    let mut groups: Vec<EqualProcesses> = Vec::new();
    for (report, stack) in processes {
        let is_loader = report.is_fork && report.steps == 0;
        let is_equal =
            |group: &&mut EqualProcesses| group.is_loader == is_loader && group.stack == stack;
        match groups.iter_mut().find(is_equal) {
            Some(group) => {
                group.ranks.extend(report.rank);
                group.steps = group.steps.min(report.steps);
            }
            None => groups.push(EqualProcesses {
                is_loader,
                stack,
                ranks: Vec::from_iter(report.rank),
                steps: report.steps,
            }),
        }
    }
    if groups.is_empty() {
        let activity = "running no Python process that has imported torch";
        return vec![ProcessStack::without_frames(activity)];
    }
    let mut stacks = Vec::from_iter(groups.into_iter().map(EqualProcesses::into_stack));
    // The ranks that wait for a hung one are usually inside a library, and more numerous.
    stacks.sort_by_key(|(stack, ranks)| (!stack.is_in_own_line(), stack.is_loader, *ranks));
    limited(stacks.into_iter().map(|(stack, _)| stack))
}

impl EqualProcesses {
    /// Also returns the number of ranks.
    fn into_stack(mut self) -> (ProcessStack, usize) {
        self.ranks.sort_unstable();
        self.ranks.dedup();
        let subject = match self.ranks.len() {
            0 => "the command".to_owned(),
            1 => format!("rank {}", self.ranks[0]),
            _ => format!("ranks {}", id_ranges(&self.ranks)),
        };
        let activity = match self.steps {
            _ if self.is_loader => format!("serving {subject}"),
            0 => format!("running {subject}, before any step"),
            steps => format!("running {subject}, after step {steps}"),
        };
        let stack = ProcessStack {
            is_loader: self.is_loader,
            activity,
            location: self.stack.location,
            frames: self.stack.frames,
        };
        (stack, self.ranks.len())
    }
}
