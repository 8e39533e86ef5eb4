//! Tracks how long and why a job's workers wait for training data, and suggests changes to the job
//! spec that would help.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use convoy_common::ids::WorkerRef;
use convoy_state_machine::job::Job;
use convoy_state_machine::limits::MAX_SUMMARY_REASON_BYTES;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::view::{DataWait, StepTimes, data_advice};
use convoy_state_machine::worker_set::format_workers;

use super::JobContext;
use super::activity::ActivityTracker;
use crate::config::ms;

#[derive(Debug, Default)]
pub(super) struct DataWaits {
    /// The reason for each worker that is currently waiting for a remote data store.
    reasons: BTreeMap<WorkerRef, String>,
    last_reported_at: Option<MonotonicTime>,
    /// The suggested change to the spec. Cached, because computing it requires parsing the spec.
    advice: OnceLock<&'static str>,
}

impl DataWaits {
    /// Records why the worker is waiting for data. An empty `reason` ends its wait.
    pub(super) fn record(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        mut reason: String,
    ) {
        reason.truncate(reason.floor_char_boundary(MAX_SUMMARY_REASON_BYTES));
        if self.reasons.remove(worker).unwrap_or_default() != reason {
            cx.invalidate_view();
        }
        if !reason.is_empty() {
            self.reasons.insert(worker.clone(), reason);
            self.last_reported_at = Some(cx.now);
        }
    }

    /// Whether a recent wait for data should postpone the timeout for forming a group of workers.
    /// Workers read data for consistency checks while a group forms, so a slow store can delay it.
    pub(super) fn delays_forming(&self, cx: &JobContext<'_>) -> bool {
        self.last_reported_at
            .is_some_and(|at| cx.now.ms_since(at) < ms(cx.timings.forming_timeout))
    }

    pub(super) fn view(&self, job: &Job, activities: &ActivityTracker) -> Option<DataWait> {
        let mut waiting = self
            .reasons
            .iter()
            .filter(|(worker, _)| job.is_live(worker));
        let workers = Vec::from_iter(waiting.clone().map(|(worker, _)| worker.worker));
        let reason = waiting.next().map(|(_, reason)| {
            format!("waiting for data on {}: {reason}", format_workers(&workers))
        });
        // The share of the member that waits most.
        let share = job
            .active_members()
            .filter(|member| job.is_live(&member.worker))
            .filter_map(|member| activities.latest(&member.worker)?.step_times)
            .map(data_share)
            .reduce(f64::max);
        let is_known = share.is_some() || reason.is_some();
        (is_known && !job.phase.is_over()).then(|| DataWait {
            share: share.unwrap_or(0.0),
            cure: self.advice.get_or_init(|| data_advice(job)),
            reason,
        })
    }
}

/// The fraction of a step's time that was spent waiting for data.
fn data_share(step: StepTimes) -> f64 {
    let others = [
        step.forward_us,
        step.backward_us,
        step.reduction_us,
        step.update_us,
    ];
    let total_us = others.into_iter().fold(step.data_us, u64::saturating_add);
    step.data_us as f64 / total_us.max(1) as f64
}
