//! Detects a script that hangs in a batch while its worker is still loading the job. With
//! `elastic.learn_timeouts`, such a batch gets the step timeout, like any later one, instead of the
//! longer timeout of the start. A learned timeout would not do, since failed starts fail a job.

use std::collections::BTreeMap;

use convoy_common::diagnostic::Code;
use convoy_common::ids::{WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::{JobContext, LiveJob};
use crate::config::ms;

const ADVICE: &str = "if loading a batch is just slow, raise elastic.step_timeout_s";

/// The latest wait for a batch that each loading worker has reported.
#[derive(Debug, Default)]
pub(super) struct FirstBatches(BTreeMap<WorkerId, BatchWait>);

#[derive(Clone, Debug)]
pub(super) struct BatchWait {
    pub(super) worker: WorkerRef,
    pub(super) ms: u64,
    reported_at: MonotonicTime,
}

impl FirstBatches {
    pub(super) fn record(&mut self, cx: &JobContext<'_>, worker: &WorkerRef, ms: u64) {
        if cx.job.spec.learns_timeouts() {
            let wait = BatchWait {
                worker: worker.clone(),
                ms,
                reported_at: cx.now,
            };
            self.0.insert(worker.worker, wait);
        }
    }

    /// The longest wait that still lasts. Workers repeat their report while it does.
    pub(super) fn longest(&self, cx: &JobContext<'_>) -> Option<BatchWait> {
        let is_current = |wait: &&BatchWait| {
            cx.now.ms_since(wait.reported_at) <= ms(cx.timings.heartbeat_timeout)
                && cx.job.is_live(&wait.worker)
                && !cx.sessions.is_present(&wait.worker)
        };
        let current = self.0.values().filter(is_current);
        current.max_by_key(|wait| wait.ms).cloned()
    }

    fn overdue(&self, cx: &JobContext<'_>) -> Option<BatchWait> {
        let limit_ms = cx.job.spec.step_timeout_ms()?;
        self.longest(cx).filter(|wait| wait.ms >= limit_ms)
    }
}

impl LiveJob {
    /// The fault of a job that has not trained yet, once the stacks have arrived.
    pub(super) fn hung_first_batch(&mut self, cx: &mut JobContext<'_>) -> Option<Cause> {
        let wait = self.first_batches.overdue(cx)?;
        let stack_report = self.locate(cx, std::slice::from_ref(&wait.worker))?;
        let worker = wait.worker.worker;
        let headline = format!("worker {worker} {}", wait.describe());
        let failure = stack_report.failure(Code::WORKER_HUNG, &headline);
        let failure = failure.hint(ADVICE);
        Some(Cause::Unusable { worker, failure })
    }

    /// The eviction of a replacement, once the stacks have arrived.
    pub(super) fn evict_in_first_batch(&mut self, cx: &mut JobContext<'_>) -> Option<Command> {
        let wait = self.first_batches.overdue(cx)?;
        let stack_report = self.locate(cx, std::slice::from_ref(&wait.worker))?;
        let reason = format!("it {}", wait.describe());
        Some(Command::EvictWorker {
            worker: wait.worker,
            reason: stack_report.explain(&reason, &format!("; {ADVICE}")),
        })
    }
}

impl BatchWait {
    fn describe(&self) -> String {
        let time = Seconds { ms: self.ms };
        format!("waited {time} for a batch while starting")
    }
}
