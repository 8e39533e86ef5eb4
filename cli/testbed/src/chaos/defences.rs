//! Decides from the cluster's events whether Convoy has acted on a fault. The other checks would
//! also pass if a job merely outlasted a hang or a slow worker. Does no I/O.

#[cfg(test)]
mod tests;

use convoy_proto::v1;
use convoy_toml_files::scenario::Action;

use super::checks::Check;
use super::targeting::{ClusterSnapshot, FaultCommand, FaultTarget, Subject, live_workers};

/// After these events, the job's workers end for other reasons than the fault.
const JOB_ENDS: [&str; 3] = ["job-finished", "job-failed", "job-cancelled"];
/// These events show that a node's agent has exited.
const AGENT_ENDS: [&str; 2] = ["node-lost", "node-joined"];

/// What Convoy must do about a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defence {
    StepTimeout,
    Recomputation,
    SlowWorkers,
    GpuMonitor,
    SpotDrain,
}

/// A worker that a fault has hit, and the defence that must act on it.
#[derive(Clone, Debug)]
pub(super) struct Expectation {
    defence: Defence,
    job: String,
    worker: u32,
    node: String,
    /// The newest event before the fault.
    pub(super) after_event: u64,
}

impl Defence {
    fn against(action: Action) -> Option<Self> {
        match action {
            Action::Hang => Some(Self::StepTimeout),
            Action::WrongGradient => Some(Self::Recomputation),
            Action::Throttle => Some(Self::SlowWorkers),
            Action::GpuFault => Some(Self::GpuMonitor),
            Action::SpotNotice => Some(Self::SpotDrain),
            // An outage creates no event, so the driver checks the bucket itself.
            Action::BucketOutage => None,
            Action::Kill
            | Action::Pause
            | Action::Resume
            | Action::Partition
            | Action::Slow
            | Action::DamageCheckpoint
            | Action::FillDisk
            | Action::Drain
            | Action::Add
            | Action::UrgentJob
            | Action::ReplaceDisk => None,
        }
    }
}

/// An expectation for each of the job's workers that `targets` hit.
pub(super) fn expectations(
    action: Action,
    targets: &[FaultTarget],
    snapshot: &ClusterSnapshot,
) -> Vec<Expectation> {
    let Some(defence) = Defence::against(action) else {
        return Vec::new();
    };
    let hits = |target: &FaultTarget, worker: &v1::WorkerView| {
        if let Some(Subject::Worker(id)) = target.subject {
            return id == worker.worker_id;
        }
        matches!(&target.command, FaultCommand::Node(node, _) if node.as_str() == worker.node_id)
    };
    let workers = live_workers(&snapshot.job);
    let hit = workers.filter(|worker| targets.iter().any(|target| hits(target, worker)));
    hit.map(|worker| Expectation {
        defence,
        job: snapshot.job.job_id.clone(),
        worker: worker.worker_id,
        node: worker.node_id.clone(),
        after_event: snapshot.newest_event,
    })
    .collect()
}

impl Expectation {
    /// `events` are those of the whole cluster, oldest first.
    pub(super) fn check(&self, events: &[v1::Event]) -> Check {
        let result = self.judge(&self.kinds(events));
        let outcome = result.unwrap_or_else(|failure| failure);
        Check {
            name: "defence",
            passed: Some(result.is_ok()),
            details: format!("worker {} on {} {outcome}", self.worker, self.node),
        }
    }

    /// The kinds of the events about the worker or its node, from the fault to the job's end.
    fn kinds<'e>(&self, events: &'e [v1::Event]) -> Vec<&'e str> {
        let mut kinds = Vec::new();
        for event in events
            .iter()
            .filter(|event| event.number > self.after_event)
        {
            let is_own_job = event.job_id == self.job;
            if is_own_job && JOB_ENDS.contains(&event.kind.as_str()) {
                break;
            }
            let is_own_worker = is_own_job && event.worker_id == Some(self.worker);
            if event.node_id == self.node && (is_own_worker || event.worker_id.is_none()) {
                kinds.push(event.kind.as_str());
            }
        }
        kinds
    }

    /// Says what happened to the worker and, if the defence did not act, what to change.
    fn judge(&self, kinds: &[&str]) -> Result<&'static str, &'static str> {
        let has = |kind: &str| kinds.contains(&kind);
        match self.defence {
            Defence::StepTimeout if has("worker-lost") => Ok("hung, and was evicted"),
            Defence::StepTimeout => {
                Err("hung, but was not replaced; lower elastic.step_timeout_s, or raise for_s")
            }
            Defence::Recomputation if has("node-barred") => {
                Ok("computed wrong gradients, and the job left its node")
            }
            Defence::Recomputation => Err(
                "computed wrong gradients that nobody noticed; set checks.recompute_every_steps \
                 to a small positive number, and training.reproducibility to \"bitwise\"",
            ),
            Defence::SlowWorkers if !has("worker-slow") => {
                Err("was throttled, but not reported as slow; raise percent, for_s or the epochs")
            }
            Defence::SlowWorkers if !has("worker-ended") => Err(
                "was reported as slow, but not replaced; that needs a spare or a free slot, and \
                 enough remaining steps",
            ),
            Defence::SlowWorkers => Ok("was reported as slow, and replaced"),
            Defence::GpuMonitor if has("worker-lost") && has("node-slots-changed") => {
                Ok("was killed, and its GPU was taken out of service")
            }
            Defence::GpuMonitor => Err("lost its GPU, which was not taken out of service"),
            Defence::SpotDrain if !has("node-drains") => Err(
                "got no notice before its machine was reclaimed; remove undefended or, in a \
                 running cluster, set spot in agent.toml",
            ),
            Defence::SpotDrain if has_left_in_time(kinds) => {
                Ok("left between two steps, before its machine was reclaimed")
            }
            Defence::SpotDrain => Err("did not leave after the notice; raise for_s or the epochs"),
        }
    }
}

/// Whether the worker ended as planned while its agent still ran.
fn has_left_in_time(kinds: &[&str]) -> bool {
    let is_loss = |kind: &str| kind == "worker-lost" || AGENT_ENDS.contains(&kind);
    let mut before_loss = kinds.iter().take_while(|kind| !is_loss(kind));
    before_loss.any(|kind| *kind == "worker-ended")
}
