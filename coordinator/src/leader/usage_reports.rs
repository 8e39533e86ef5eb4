//! Collects samples of each job's GPU utilization, and periodically commits them to the cluster's
//! usage history.

use std::collections::BTreeMap;

use convoy_common::ids::JobId;
use convoy_state_machine::cluster::Cluster;
use convoy_state_machine::command::Command;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::usage_history::GpuSamples;

use super::proposals::{Proposals, Waiter};

/// How often GPU samples are committed. A change of leader loses at most this period's samples. The
/// time for which jobs held slots is recorded separately, and is never lost.
const GPU_PERIOD_MS: u64 = 60_000;
/// The period when there are no GPU samples. A commit then only updates the recorded usage of jobs
/// that are still running, so it can be rare.
const IDLE_PERIOD_MS: u64 = 3_600_000;
/// Keeps one command well below the size of a log entry.
const MAX_JOBS_PER_BATCH: usize = 2_000;

#[derive(Debug, Default)]
pub(super) struct UsageReports {
    gpus: BTreeMap<JobId, GpuSamples>,
    period_start: Option<MonotonicTime>,
}

impl UsageReports {
    /// `utilization` is the mean of one worker's GPUs, from 0 to 1.
    pub(super) fn record(&mut self, job: &Job, utilization: f64) {
        let count = u64::from(job.spec.slots_per_worker());
        let percent = (utilization.clamp(0.0, 1.0) * 100.0).round() as u64;
        let samples = GpuSamples {
            count,
            percent_sum: count * percent,
        };
        self.gpus.entry(job.id.clone()).or_default().merge(samples);
    }

    pub(super) fn tick(
        &mut self,
        cluster: &Cluster,
        proposals: &mut Proposals,
        now: MonotonicTime,
    ) {
        let period_ms = if self.gpus.is_empty() {
            IDLE_PERIOD_MS
        } else {
            GPU_PERIOD_MS
        };
        let is_due = now.ms_since(*self.period_start.get_or_insert(now)) >= period_ms;
        if !is_due {
            return;
        }
        self.period_start = Some(now);
        let gpus = Vec::from_iter(std::mem::take(&mut self.gpus));
        if gpus.is_empty() && cluster.usage_history().has_running_jobs() {
            proposals.propose(Command::RecordUsage { gpus: Vec::new() }, Waiter::Nobody);
        }
        for batch in gpus.chunks(MAX_JOBS_PER_BATCH) {
            proposals.propose(
                Command::RecordUsage {
                    gpus: batch.to_vec(),
                },
                Waiter::Nobody,
            );
        }
    }
}
