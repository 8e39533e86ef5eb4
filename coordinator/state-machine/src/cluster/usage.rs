//! Accounts for the time that each job's live workers hold slots. See [`crate::usage_history`].

use convoy_common::ids::{JobId, UserName};

use super::Cluster;
use crate::command::{Command, CommandImpact, Outcome};
use crate::text::saturating_u32;
use crate::usage_history::{GpuSamples, UsageHistory};
use crate::version::ClusterVersion;

impl Cluster {
    #[must_use]
    pub fn usage_history(&self) -> &UsageHistory {
        &self.usage
    }

    /// The jobs whose live workers the command may change. Call this before it is applied.
    pub(super) fn jobs_to_meter(&self, command: &Command) -> Vec<JobId> {
        if let Command::SetClusterVersion { .. } = command {
            return self.started_jobs().map(|job| job.id.clone()).collect();
        }
        // A start doesn't change the number of live workers, and counting them at each start would
        // take quadratic time.
        let is_start = matches!(command, Command::WorkerStarted { .. });
        if is_start || command.impact() == CommandImpact::Views {
            return Vec::new();
        }
        let holders = command
            .node()
            .into_iter()
            .flat_map(|node| self.holders_on(node));
        let jobs = holders.map(|(_, worker)| &worker.job).chain(command.job());
        let mut jobs = Vec::from_iter(jobs.cloned());
        jobs.dedup();
        jobs
    }

    pub(super) fn meter_jobs(&mut self, ids: &[JobId], unix_ms: u64) {
        if self.version < ClusterVersion::USAGE_HISTORY {
            return;
        }
        for id in ids {
            let Some(job) = self.jobs.get(id) else {
                continue;
            };
            let workers = if job.phase.is_over() {
                0
            } else {
                job.live_entries().count()
            };
            let slots = saturating_u32(workers).saturating_mul(job.spec.slots_per_worker());
            self.usage.set_slots(job, slots, unix_ms);
            self.track_slots(id, slots);
        }
    }

    pub(super) fn record_usage(&mut self, gpus: Vec<(JobId, GpuSamples)>) -> Outcome {
        let unix_ms = self.events.latest_unix_ms();
        self.usage.settle_all(unix_ms);
        for (id, samples) in gpus {
            if let Some(job) = self.jobs.get(&id) {
                self.usage.add_gpu_samples(job, samples, unix_ms);
            }
        }
        Outcome::Done
    }

    /// How much later the user's next turn in the queue comes: the time that all slots of the
    /// cluster would need to supply the user's recent usage.
    pub(super) fn turn_delay_ms(&self, user: &UserName, unix_ms: u64) -> u64 {
        let slots: u64 = self
            .nodes
            .values()
            .map(|node| u64::from(node.offer.slots))
            .sum();
        self.usage.recent_slot_ms(user, unix_ms) / slots.max(1)
    }
}
