//! Warns about stragglers, the workers that stay slower than the rest of their group, and has them
//! replaced when that saves more time than it costs.

mod detector;

use convoy_common::ids::WorkerRef;
use convoy_state_machine::Command;
use convoy_state_machine::command::{SlowWorker, Slowness};
use convoy_state_machine::job::Job;
use convoy_state_machine::scheduler::successor_slot_count;
use convoy_state_machine::text::describe_slow_worker;

use super::{Activity, JobContext, LiveJob};
use crate::config::ms;
use detector::Window;

pub(super) use detector::StragglerDetector;

/// A replacement must shorten the step by at least this much, compared with only rebalancing the
/// data shards among the current workers.
const MIN_REPLACEMENT_GAIN_PERCENT: u64 = 5;

impl LiveJob {
    /// Records a worker's activity report, and looks for stragglers at the end of each measurement
    /// window.
    pub(super) fn on_activity(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        activity: Activity,
    ) {
        self.activities.record(worker, activity, cx.now);
        let step = activity.position.step;
        let Some(window) = self
            .stragglers
            .measure(cx.job, &self.activities, step, cx.now)
        else {
            return;
        };
        let mut findings = self.stragglers.update(&window);
        findings.extend(self.stragglers.recovered(cx.job, &window));
        findings.extend(self.replacements(cx, &window));
        for slow in findings {
            cx.propose(Command::WorkerSlow(slow));
        }
    }

    /// Chooses the stragglers to replace: the slowest ones for which there are spares or free
    /// slots, provided that this saves more time than it costs. The cost is taken to be that of any
    /// resize, `timings.resize_ms`.
    fn replacements(&mut self, cx: &JobContext<'_>, window: &Window<'_>) -> Vec<SlowWorker> {
        let job = cx.job;
        let mut chosen = self.stragglers.replaceable(window);
        if chosen.is_empty() || job.slow_workers().next().is_some() || job.has_leaving_workers() {
            return Vec::new();
        }
        // `chosen` holds indexes into the window, slowest first. Keep as many as there are spares
        // and free slots to succeed them; the rest are `unserved`.
        let possible = job.live_workers().count() + successor_slot_count(cx.cluster, job);
        let successors = possible.saturating_sub(job.active_size() as usize);
        let unserved = chosen.split_off(successors.min(chosen.len()));
        self.stragglers
            .keep(window, &unserved, "there is no spare or free slot");
        let (before_us, after_us) = (window.step_us_without(&[]), window.step_us_without(&chosen));
        let saved_us = before_us.saturating_sub(after_us);
        let progress = self.progress.newest();
        let steps_left = progress.map_or(0, |newest| {
            newest.steps.saturating_sub(newest.position.step.0)
        });
        // The gain per step must be noticeable, and over the remaining steps it must exceed the
        // cost of a resize.
        let pays = saved_us > before_us / 100 * MIN_REPLACEMENT_GAIN_PERCENT
            && saved_us.saturating_mul(steps_left) / 1_000 >= ms(cx.timings.resize_cooldown);
        if pays {
            return self.stragglers.replace(window, &chosen);
        }
        self.stragglers
            .keep(window, &chosen, "a replacement would save too little time");
        Vec::new()
    }

    /// The warning about this worker, if it is a straggler.
    pub(in crate::leader) fn slow_worker_warning(
        &self,
        job: &Job,
        worker: &WorkerRef,
    ) -> Option<String> {
        let assigned = job.workers.get(&worker.worker)?;
        let slowness = Slowness {
            is_replaced: assigned.is_slow,
            ..self.stragglers.reported(worker)?
        };
        let trains = job.is_live(worker) && !job.phase.is_over();
        let warning = describe_slow_worker(worker.worker, assigned.node.as_str(), slowness);
        trains.then(|| match self.stragglers.keep_reason(worker) {
            Some(reason) if !assigned.is_slow => format!("{warning}; it is not replaced: {reason}"),
            Some(_) | None => warning,
        })
    }

    /// One warning about all the job's stragglers, which names the slowest.
    pub(in crate::leader) fn slow_workers_warning(&self, job: &Job) -> Option<String> {
        let suspects = self.stragglers.slowest_first();
        let mut warnings = suspects.filter_map(|worker| self.slow_worker_warning(job, worker));
        let slowest = warnings.next()?;
        Some(match warnings.count() {
            0 => slowest,
            others => format!("{slowest}; other slow workers: {others}"),
        })
    }
}
