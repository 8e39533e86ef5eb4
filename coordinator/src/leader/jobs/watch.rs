//! Follows the optimizer steps of a *watched* command, and ends a run that hangs if its spec asks
//! for that. A *run* is one start of all of the command's workers.
//!
//! Any worker's progress counts for all, since ranks wait for each other, as during an evaluation
//! on rank 0. Nothing is timed before the first step, or after the processes with steps have ended.

use std::collections::BTreeMap;

use convoy_common::hangs::{Moment, PauseMeter, Timeouts, Work};
use convoy_common::ids::{WorkerId, WorkerRef};
use convoy_common::job_kind::JobKind;
use convoy_common::watch::WatchedSteps;
use convoy_state_machine::Command;
use convoy_state_machine::job::{HangCount, Job};
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::{JobContext, LiveJob};

/// The shortest learned timeout. An observer can't tell a hang from one long call, such as saving a
/// checkpoint, and a false alarm restarts all ranks.
const MIN_TIMEOUT_MS: u64 = 60_000;
/// The step timeout is at most this many times a learned one, so that raising it protects a long
/// call from both.
const MAX_SHORTENING: u64 = 5;
/// Agents report every two seconds. Nothing is known about a longer gap than this.
const MAX_REPORT_GAP_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct CommandWatch {
    run: u64,
    workers: BTreeMap<WorkerId, Observation>,
    /// Outlasts runs, so that each one starts with what the earlier ones have shown.
    meter: PauseMeter,
}

#[derive(Debug)]
struct Observation {
    steps: WatchedSteps,
    at: MonotonicTime,
}

/// The time for which a watched command has made no progress.
pub(super) struct CommandPause {
    pub(super) ms: u64,
    pub(super) moment: Moment,
    pub(super) timeout_ms: u64,
    /// The longest pause from which the command has recovered by itself.
    pub(super) longest_ms: u64,
}

impl CommandWatch {
    fn record(&mut self, job: &Job, worker: WorkerId, steps: WatchedSteps, now: MonotonicTime) {
        let now_ms = now.ms;
        if self.run != job.runs.number {
            self.run = job.runs.number;
            self.workers.clear();
            self.meter.abandon_task(now_ms);
        }
        let previous = self.workers.insert(worker, Observation { steps, at: now });
        let previous = previous.filter(|previous| now.ms_since(previous.at) <= MAX_REPORT_GAP_MS);
        let Some(Observation {
            steps: previous, ..
        }) = previous
        else {
            return self.meter.discard_pause(now_ms);
        };
        if previous.moves == steps.moves {
            return;
        }
        // The time before a worker's first step is no example of its steps.
        if !previous.is_stepping {
            self.meter.discard_pause(now_ms);
        } else if steps.steps > previous.steps {
            self.meter.complete_task(now_ms);
        }
        self.meter.set_work(Work::Step, now_ms);
        let mut observations = self.workers.values();
        let is_compiling = observations.any(|observed| observed.steps.is_compiling);
        self.meter.set_compiling(is_compiling, now_ms);
    }

    /// The steps of the worker that has made the most in the job's latest run.
    pub(super) fn furthest(&self, job: &Job) -> Option<WatchedSteps> {
        if self.run != job.runs.number {
            return None;
        }
        let all = self.workers.values().map(|observed| observed.steps);
        all.max_by_key(|watched| watched.steps)
    }

    /// `None` unless every running worker reports, and one of them makes steps.
    fn pause_ms(&self, cx: &JobContext<'_>) -> Option<u64> {
        let mut observed_until = cx.now;
        let mut is_stepping = false;
        for worker in cx.job.live_workers() {
            let observed = self.workers.get(&worker.worker)?;
            observed_until = observed_until.min(observed.at);
            is_stepping |= observed.steps.is_stepping;
        }
        let is_known = cx.now.ms_since(observed_until) <= MAX_REPORT_GAP_MS;
        (is_known && is_stepping).then(|| self.meter.pause_ms(observed_until.ms))
    }
}

impl LiveJob {
    pub(in crate::leader) fn record_steps(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        steps: WatchedSteps,
    ) {
        self.watch.record(cx.job, worker.worker, steps, cx.now);
        cx.invalidate_view();
    }

    pub(super) fn command_pause(&self, cx: &JobContext<'_>) -> Option<CommandPause> {
        let moment = Moment {
            start: cx.job.runs.number,
            step: self.watch.furthest(cx.job)?.steps,
        };
        let meter = &self.watch.meter;
        let limit_ms = cx.job.spec.step_timeout_ms()?;
        let timeouts = Timeouts {
            limit_ms,
            min_ms: MIN_TIMEOUT_MS.max(limit_ms / MAX_SHORTENING),
            pauses: meter.pauses(),
            alarms: self.hang_count(cx.job).and_then(|hangs| hangs.alarms),
            unix_ms: cx.proposals.unix_ms(),
        };
        Some(CommandPause {
            ms: self.watch.pause_ms(cx)?,
            moment,
            timeout_ms: timeouts.for_work_ms(meter.work(), moment),
            longest_ms: meter.pauses().step.longest_ms.into(),
        })
    }

    /// With `command.fail_on_hang`, evicts the worker that most likely hangs, once the stacks have
    /// arrived. That fails the run.
    pub(super) fn evict_hung_command(&mut self, cx: &mut JobContext<'_>) -> Option<Command> {
        let JobKind::Command(policy) = cx.job.kind() else {
            return None;
        };
        if !cx.job.spec.fails_on_hang() {
            return None;
        }
        let pause = self.command_pause(cx)?;
        // A learned timeout may be a false alarm, which must not fail the job.
        let timeout_ms = match cx.job.runs.restarts < policy.max_restarts {
            true => pause.timeout_ms,
            false => cx.job.spec.step_timeout_ms()?,
        };
        if pause.ms < timeout_ms {
            return None;
        }
        let suspects = Vec::from_iter(cx.job.live_workers());
        let stack_report = self.locate(cx, &suspects)?;
        let worker = stack_report.worker.as_ref().or(suspects.first())?.clone();
        let unix_ms = cx.proposals.unix_ms();
        let hangs = HangCount::after_alarm(self.hang_count(cx.job), pause.moment, unix_ms);
        self.record_hangs(cx, hangs);
        let (step, time) = (pause.moment.step, Seconds { ms: pause.ms });
        let reason = format!("it made no progress after step {step} for {time}");
        let reason = stack_report.explain(&reason, "");
        tracing::warn!(%worker, reason, "stopping a hung command");
        Some(Command::EvictWorker { worker, reason })
    }
}
