//! Detects a straggler, a worker that is persistently slower than the rest of its group, and warns
//! about it.

use convoy_common::balance::straggler;
use convoy_common::ids::WorkerRef;
use convoy_state_machine::Command;
use convoy_state_machine::command::SlowWorker;
use convoy_state_machine::job::Job;
use convoy_state_machine::text::describe_slow_worker;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;

use super::{Activity, JobContext, LiveJob};

const SAMPLE_PERIOD_MS: u64 = 1_000;
/// A slow sample adds this to the suspect's score and any other sample subtracts one, so a worker
/// that is slow in bursts is caught too.
const SLOW_SAMPLE_SCORE: u32 = 2;
/// The warning starts at this score, which takes at least ten slow samples, and ends at 0.
const WARNING_SCORE: u32 = 20;

/// Scores one suspect at a time. Another worker can become the suspect once the score is back at 0.
#[derive(Debug, Default)]
pub(super) struct StragglerDetector {
    next_sample: MonotonicTime,
    suspect: Option<SlowWorker>,
    score: u32,
    is_reported: bool,
}

impl StragglerDetector {
    /// Updates the score. Returns the suspect at the moment when its warning starts.
    fn sample(&mut self, slowest: Option<SlowWorker>) -> Option<SlowWorker> {
        let is_suspect = |slow: &SlowWorker| {
            self.suspect
                .as_ref()
                .is_none_or(|suspect| suspect.worker == slow.worker)
        };
        let Some(slow) = slowest.filter(is_suspect) else {
            self.score = self.score.saturating_sub(1);
            if self.score == 0 {
                (self.suspect, self.is_reported) = (None, false);
            }
            return None;
        };
        self.score = (self.score + SLOW_SAMPLE_SCORE).min(WARNING_SCORE);
        if self.is_reported {
            return None;
        }
        self.suspect = Some(slow.clone());
        self.is_reported = self.score == WARNING_SCORE;
        self.is_reported.then_some(slow)
    }
}

impl LiveJob {
    /// Records a worker's activity report, and looks for a straggler once per sample period.
    pub(super) fn on_activity(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        activity: Activity,
    ) {
        self.activities.record(worker, activity, cx.now);
        if cx.now < self.stragglers.next_sample {
            return;
        }
        self.stragglers.next_sample = cx.now.plus_ms(SAMPLE_PERIOD_MS);
        let members = cx.job.members().map(|member| &member.worker);
        let times = members.map(|member| (member, self.activities.shard_us(member.worker) as f64));
        let slowest = straggler(times.filter(|(_, time)| *time > 0.0));
        let slowest = slowest.map(|(worker, ratio)| SlowWorker {
            worker: worker.clone(),
            percent: (100.0 * ratio) as u32,
        });
        if let Some(slow) = self.stragglers.sample(slowest)
            && cx.cluster.version() >= ClusterVersion::DURABLE
        {
            cx.propose(Command::WorkerSlow(slow));
        }
    }

    /// The current straggler and the warning about it.
    pub(in crate::leader) fn slow_worker(&self, job: &Job) -> Option<(&WorkerRef, String)> {
        let SlowWorker { worker, percent } = self.stragglers.suspect.as_ref()?;
        let node = job.workers.get(&worker.worker)?.node.as_str();
        let is_slow = self.stragglers.is_reported && job.is_live(worker) && !job.phase.is_over();
        is_slow.then(|| (worker, describe_slow_worker(worker.worker, node, *percent)))
    }
}
