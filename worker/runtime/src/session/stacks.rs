//! Answers the coordinator's request for this worker's stack traces, which `convoy stack` and
//! reports of hangs show.

use std::sync::Arc;

use convoy_common::ids::Phase;
use convoy_common::stacks::ProcessStack;
use convoy_proto::v1::worker_report::Report;

use super::Worker;
use crate::training_thread::LivenessSample;

impl Worker<'_> {
    /// Starts reading the stacks on another thread. If a read is already in progress, its result
    /// answers this request too.
    pub(super) fn read_stacks(&mut self) {
        if !self.stack_reads.is_empty() {
            return;
        }
        let activity = describe(self.liveness.sample(), self.dataset.is_some());
        let loader = Arc::clone(&self.loader);
        self.stack_reads
            .spawn_blocking(move || loader.stacks(activity));
    }

    pub(super) async fn report_stacks(&self, stacks: Vec<ProcessStack>) {
        let heartbeat = convoy_wire::stacks::heartbeat(stacks);
        self.send(Report::Heartbeat(heartbeat)).await;
    }
}

/// Describes what the worker is doing, as a phrase to follow "it is", such as "in step 9, waiting
/// for a batch".
fn describe(sample: Option<LivenessSample>, has_loaded: bool) -> String {
    let task = match sample.map(|sample| sample.position) {
        None if has_loaded => "waiting for the workers to regroup".to_owned(),
        None => "loading the job".to_owned(),
        Some(position) => match position.phase {
            Phase::Train => format!("in step {}", position.step.0 + 1),
            Phase::Evaluate => format!("at the end of an epoch, after step {}", position.step),
            Phase::Finish => "at the end of the job".to_owned(),
        },
    };
    let detail = match sample {
        Some(sample) if sample.waits_for_disk => "waiting for a checkpoint to be written".into(),
        Some(sample) if sample.waits_for_others => "waiting for the all-reduce".into(),
        Some(_) | None => convoy_step::activity::current(),
    };
    if detail.is_empty() {
        task
    } else {
        format!("{task}, {detail}")
    }
}
