//! Measures the pauses from which timeouts are learned. A *task* is one step or evaluation. Times
//! are milliseconds on any monotonic clock.

use super::{Moment, Pauses, Timeouts, Work, WorkPauses};
use crate::spec::ElasticSpec;

/// Follows one worker, or one watched command.
#[derive(Clone, Debug, Default)]
pub struct PauseMeter {
    /// The work apart from compilation, which may interrupt any.
    work: Work,
    is_compiling: bool,
    last_progress_ms: u64,
    /// The pauses of the current task, in which `tasks` is 1 for each work that it included.
    current: Pauses,
    completed: Pauses,
}

impl PauseMeter {
    #[must_use]
    pub fn work(&self) -> Work {
        if self.is_compiling {
            return Work::Compilation;
        }
        self.work
    }

    /// What completed tasks have shown, and the longest pauses of the current one.
    #[must_use]
    pub fn pauses(&self) -> Pauses {
        self.completed
    }

    /// How long the current pause has lasted.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_progress_ms)
    }

    /// Whether the current pause has outlasted the timeout that follows from this meter alone. The
    /// job's timeout may be longer, because of other workers' pauses and earlier alarms.
    #[must_use]
    pub fn is_overdue(&self, elastic: &ElasticSpec, now_ms: u64) -> bool {
        let mut timeouts = Timeouts::fixed(u64::from(elastic.step_timeout_s) * 1_000);
        if elastic.learn_timeouts {
            timeouts.pauses = self.completed;
        }
        self.pause_ms(now_ms) >= timeouts.for_work_ms(self.work(), Moment::default())
    }

    /// Ends the current pause.
    pub fn record_progress(&mut self, now_ms: u64) {
        let work = self.work();
        let pause_ms = u32::try_from(self.pause_ms(now_ms)).unwrap_or(u32::MAX);
        self.last_progress_ms = now_ms;
        if let Some(current) = self.current.get_mut(work) {
            current.tasks = 1;
        }
        if let Some(completed) = self.completed.get_mut(work) {
            completed.longest_ms = completed.longest_ms.max(pause_ms);
        }
    }

    /// Ends the current pause without learning from it, as after a wait for other workers.
    pub fn discard_pause(&mut self, now_ms: u64) {
        self.last_progress_ms = now_ms;
    }

    /// Returns the previous work.
    pub fn set_work(&mut self, work: Work, now_ms: u64) -> Work {
        self.record_progress(now_ms);
        std::mem::replace(&mut self.work, work)
    }

    pub fn set_compiling(&mut self, is_compiling: bool, now_ms: u64) {
        self.record_progress(now_ms);
        self.is_compiling = is_compiling;
    }

    /// Call when a task has run to its end. Until then, its later pauses are unknown, so it does
    /// not count as an example.
    pub fn complete_task(&mut self, now_ms: u64) {
        self.set_work(Work::Other, now_ms);
        let current = std::mem::take(&mut self.current);
        let add = |completed: &mut WorkPauses, current: WorkPauses| {
            completed.tasks = completed.tasks.saturating_add(current.tasks);
        };
        add(&mut self.completed.step, current.step);
        add(&mut self.completed.evaluation, current.evaluation);
        add(&mut self.completed.compilation, current.compilation);
        add(&mut self.completed.first_batch, current.first_batch);
    }

    /// Call when a task was interrupted.
    pub fn abandon_task(&mut self, now_ms: u64) {
        self.discard_pause(now_ms);
        self.work = Work::Other;
        self.current = Pauses::default();
    }
}

impl Pauses {
    fn get_mut(&mut self, work: Work) -> Option<&mut WorkPauses> {
        match work {
            Work::Step => Some(&mut self.step),
            Work::Evaluation => Some(&mut self.evaluation),
            Work::Compilation => Some(&mut self.compilation),
            Work::FirstBatch => Some(&mut self.first_batch),
            Work::Profiling | Work::Other => None,
        }
    }
}
