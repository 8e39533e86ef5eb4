//! The rule that decides how long a job may make no progress before it counts as hung. Training
//! jobs and watched commands share it.
//!
//! A *pause* is the time between two signs of progress. The *limit* is the job's `step_timeout_s`.
//! A *learned* timeout is shorter: a multiple of the longest pause so far in the same kind of
//! [`Work`]. An *alarm* is the expiry of a learned timeout. It may be false, so it never counts
//! towards failing the job, the interrupted step gets the whole limit, and later timeouts double.

mod meter;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::ids::Position;

pub use meter::PauseMeter;

/// A learned timeout is this many times the longest pause. If pauses have a Pareto tail of index 2,
/// one in 64 new records exceeds it.
const MARGIN: u64 = 8;
/// Alarms are forgotten after this long without another, since most were probably real hangs.
const ALARM_MEMORY_MS: u64 = 24 * 3_600_000;
/// After this many doublings, every learned timeout exceeds the largest limit.
const MAX_DOUBLINGS: u32 = 16;
/// A job's limit was chosen for its own steps, and writing a profile's trace may take minutes.
const MIN_PROFILING_MS: u64 = 300_000;

/// What a worker is doing. Pauses differ so much between these that each has its own timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Work {
    Step,
    Evaluation,
    Compilation,
    /// A step that starts loaders or warms up kernels, as the first of an epoch or a generation.
    FirstBatch,
    /// Starting or stopping the profilers, or a step that they slow down. Nothing is learned from
    /// it, and it may outlast a short limit.
    Profiling,
    /// Work that is too rare or irregular to learn from, such as a checkpoint. It gets the limit.
    #[default]
    Other,
}

/// What has been observed of one kind of [`Work`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkPauses {
    pub longest_ms: u32,
    /// The completed steps and evaluations that included this work.
    pub tasks: u32,
}

/// What has been observed of each kind of [`Work`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pauses {
    pub step: WorkPauses,
    pub evaluation: WorkPauses,
    pub compilation: WorkPauses,
    pub first_batch: WorkPauses,
}

impl WorkPauses {
    fn merge(&mut self, other: Self) {
        self.longest_ms = self.longest_ms.max(other.longest_ms);
        self.tasks = self.tasks.max(other.tasks);
    }

    /// `None` until the work has been seen in `min_tasks` tasks.
    fn timeout_ms(self, min_tasks: u32, min_ms: u64) -> Option<u64> {
        let timeout_ms = min_ms.max(MARGIN * u64::from(self.longest_ms));
        (self.tasks >= min_tasks).then_some(timeout_ms)
    }
}

impl Pauses {
    /// Adds what another worker of the job has observed.
    pub fn merge(&mut self, other: &Self) {
        self.step.merge(other.step);
        self.evaluation.merge(other.evaluation);
        self.compilation.merge(other.compilation);
        self.first_batch.merge(other.first_batch);
    }

    /// Rarer work is learned from fewer examples, and depends on caches that a replacement may
    /// lack, so its shortest timeout is longer.
    fn learned_ms(&self, work: Work) -> Option<u64> {
        match work {
            Work::Step => self.step.timeout_ms(3, 10_000),
            Work::Evaluation => self.evaluation.timeout_ms(1, 30_000),
            Work::FirstBatch => self.first_batch.timeout_ms(1, 60_000),
            Work::Compilation => self.compilation.timeout_ms(1, 120_000),
            Work::Profiling | Work::Other => None,
        }
    }
}

/// Where a job is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The generation of a training job, or the run of a command.
    pub start: u64,
    /// The completed steps.
    pub step: u64,
}

impl From<Position> for Moment {
    fn from(position: Position) -> Self {
        Self {
            start: position.generation.0,
            step: position.step.0,
        }
    }
}

/// A job's recent alarms.
///
/// **Boundary:** stored in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarms {
    count: u32,
    pub last: Moment,
    last_unix_ms: u64,
}

impl Alarms {
    /// Counts an alarm. Those in the same generation or run count once.
    #[must_use]
    pub fn after(previous: Option<Self>, moment: Moment, unix_ms: u64) -> Self {
        match previous {
            Some(previous) if moment.start <= previous.last.start => previous,
            Some(_) | None => Self {
                count: previous.map_or(0, |previous| previous.doublings(unix_ms)) + 1,
                last: moment,
                last_unix_ms: unix_ms,
            },
        }
    }

    fn doublings(self, unix_ms: u64) -> u32 {
        if unix_ms.saturating_sub(self.last_unix_ms) >= ALARM_MEMORY_MS {
            return 0;
        }
        self.count.min(MAX_DOUBLINGS)
    }

    /// Whether the job has restarted after the last alarm, and has not got past its step yet.
    fn is_retry(self, moment: Moment) -> bool {
        moment.start > self.last.start && moment.step <= self.last.step
    }
}

/// A job's timeouts at one time.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub limit_ms: u64,
    /// No learned timeout is shorter than this, whatever the work.
    pub min_ms: u64,
    pub pauses: Pauses,
    pub alarms: Option<Alarms>,
    pub unix_ms: u64,
}

impl Timeouts {
    /// The timeouts of a job that learns none.
    #[must_use]
    pub fn fixed(limit_ms: u64) -> Self {
        Self {
            limit_ms,
            min_ms: 0,
            pauses: Pauses::default(),
            alarms: None,
            unix_ms: 0,
        }
    }

    /// How long `work` may pause at `moment`. Only [`Work::Profiling`] may exceed the limit.
    #[must_use]
    pub fn for_work_ms(&self, work: Work, moment: Moment) -> u64 {
        if work == Work::Profiling {
            return self.limit_ms.max(MIN_PROFILING_MS);
        }
        let Some(learned_ms) = self.pauses.learned_ms(work) else {
            return self.limit_ms;
        };
        let doublings = match self.alarms {
            Some(alarms) if alarms.is_retry(moment) => return self.limit_ms,
            Some(alarms) => alarms.doublings(self.unix_ms),
            None => 0,
        };
        (learned_ms.max(self.min_ms) << doublings).min(self.limit_ms)
    }
}
