//! How far a job is, as its members say it again and again.

use std::collections::BTreeMap;

use convoy_common::ids::{WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::curve::{Curve, CurvePoint};
use convoy_state_machine::records::Progress;
use convoy_state_machine::time::MonotonicTime;

use super::Context;
use crate::config::ms;

/// What members reported of a job's progress.
#[derive(Debug, Default)]
pub(super) struct LiveProgress {
    /// The furthest, and who reported it.
    newest: Option<(WorkerRef, Progress)>,
    /// Finer than the state has it.
    curve: Curve,
    /// How often each worker says that it waited for the coordinators.
    coordinator_waits: BTreeMap<WorkerId, u64>,
    /// When progress was recorded in the log.
    recorded_at: Option<MonotonicTime>,
}

impl LiveProgress {
    pub(super) fn newest(&self) -> Option<&Progress> {
        self.newest.as_ref().map(|(_, progress)| progress)
    }

    pub(super) fn curve(&self) -> &Curve {
        &self.curve
    }

    pub(super) fn reported(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        mut progress: Progress,
    ) {
        let generation = progress.position.generation;
        if !cx.is_member_of(worker, generation) {
            tracing::debug!(%worker, %generation, "progress of another generation is not used");
            return;
        }
        cx.ensure_started(worker, generation);
        progress.skipped_steps = cx.job.skipped_steps(&progress.skipped_steps);
        let recorded = cx.job.progress.as_ref();
        let recorded_waits = recorded.map_or(0, |recorded| recorded.coordinator_waits);
        let waits = &mut self.coordinator_waits;
        waits.insert(worker.worker, progress.coordinator_waits);
        // Workers say it of themselves; a new leader hears of them one by one.
        progress.coordinator_waits = waits
            .values()
            .fold(0, |sum: u64, waits| sum.saturating_add(*waits))
            .max(recorded_waits);
        let newest = self.newest().map(|newest| newest.position);
        if newest.is_none_or(|newest| progress.position >= newest) {
            let unix_ms = cx.proposals.unix_ms();
            self.curve
                .add(CurvePoint::from_progress(&progress, unix_ms));
            self.newest = Some((worker.clone(), progress));
            cx.views.mark_for_tick(&cx.job.id);
        }
        // A job may pause before the next tick, and then nothing would say how many steps it has.
        if cx.job.progress.is_none() {
            self.record(cx);
        }
    }

    /// Records how far the job is, seldom: after a change of leaders, this is what is known.
    pub(super) fn record(&mut self, cx: &mut Context<'_>) {
        let Some((worker, progress)) = &self.newest else {
            return;
        };
        let recorded = cx.job.progress.as_ref();
        let is_known = recorded
            .is_some_and(|recorded| recorded.position > progress.position || recorded == progress);
        let every_ms = ms(cx.timings.progress_record);
        let is_early = |last| cx.now.ms_since(last) < every_ms;
        if is_known || cx.job.phase.is_over() || self.recorded_at.is_some_and(is_early) {
            return;
        }
        self.recorded_at = Some(cx.now);
        if let Some(by) = cx.fence(worker, progress.position.generation) {
            let progress = progress.clone();
            cx.propose(Command::RecordProgress { by, progress });
        }
    }

    /// The same, whenever it was recorded last. Call it before a member is given up: if the others
    /// follow, the steps since the last record would count as time spent waiting.
    pub(super) fn record_now(&mut self, cx: &mut Context<'_>) {
        self.recorded_at = None;
        self.record(cx);
    }
}
