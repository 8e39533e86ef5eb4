//! Status API types for a job's history: its generations (successive sets of workers) and the
//! samples of each epoch.

use convoy_common::ids::EpochIndex;
use convoy_common::job_kind::JobKind;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::state::JobState;

/// The steps that each generation contributed and the samples that each epoch consumed.
/// `convoy audit` checks this.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// The job's current state.
    pub state: JobState,
    /// The size of the training split; 0 until a generation has fixed the dataset.
    pub train_samples: u64,
    /// The number of steps known to be complete.
    pub reached_step: u64,
    /// The generations, oldest first.
    pub generations: Vec<Generation>,
    /// The epochs, oldest first.
    pub epochs: Vec<Epoch>,
    /// The number of earlier epochs that are no longer listed in `epochs`.
    pub forgotten_epochs: u32,
}

/// A fixed set of workers that trained together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Generation {
    /// Increases with each generation of the job.
    pub number: u64,
    /// The generation that this one continued; 0 if it started from scratch.
    pub parent: u64,
    /// The number of steps completed at its start.
    pub start_step: u64,
    /// Why the job was rolled back to this point; null if it was not.
    pub restored: Option<String>,
    /// The number of steps known to be complete before the rollback.
    pub reached_step: Option<u64>,
    /// The nodes of its workers. Empty or incomplete where that was not recorded.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// The totals of one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Epoch {
    /// The zero-based epoch index.
    pub epoch: u32,
    /// Completed steps at its end.
    pub step: u64,
    /// The number of samples consumed.
    pub samples: u64,
    /// The number of samples that the epoch must consume, if the job uses only full batches or has
    /// a sampler. Null if the epoch must use each of the `train_samples` once.
    #[serde(default)]
    pub planned_draws: Option<u64>,
}

impl From<v1::LedgerReply> for History {
    fn from(ledger: v1::LedgerReply) -> Self {
        let plan = plan_of_draws(&ledger);
        let generations = ledger.generations.iter();
        Self {
            state: ledger.state().into(),
            train_samples: ledger.train_samples,
            reached_step: ledger.reached_step,
            generations: generations
                .map(|generation| Generation {
                    number: generation.number,
                    parent: generation.parent,
                    start_step: generation.start_step,
                    restored: generation.restored.clone(),
                    reached_step: generation.reached_step,
                    nodes: generation.nodes.clone(),
                })
                .collect(),
            epochs: ledger
                .epochs
                .iter()
                .map(|epoch| Epoch {
                    epoch: epoch.epoch,
                    step: epoch.step,
                    samples: epoch.samples,
                    planned_draws: plan.map(|plan| plan.epoch_samples(EpochIndex(epoch.epoch))),
                })
                .collect(),
            forgotten_epochs: ledger.forgotten_epochs,
        }
    }
}

/// The job's sample plan, which gives the expected sample count of each epoch. `None` for a job
/// whose epochs have every sample once.
fn plan_of_draws(ledger: &v1::LedgerReply) -> Option<SamplePlan> {
    let spec = JobSpec::from_masked_json(&ledger.spec_json).ok()?;
    match spec.kind() {
        JobKind::Training if spec.batching().counts_draws() => {
            SamplePlan::from_spec(&spec, ledger.train_samples).ok()
        }
        JobKind::Training | JobKind::Command(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = r#"{"name": "a", "python": {"script": "/a.py"},
        "checkpoints": {"folder": "/a"}, "training": {"global_batch": 16, "epochs": 2 KEYS}}"#;

    fn planned_draws(training_keys: &str) -> Vec<Option<u64>> {
        let epoch = |epoch| v1::LedgerEpoch {
            epoch,
            ..v1::LedgerEpoch::default()
        };
        let spec_json = SPEC.replace("KEYS", training_keys);
        JobSpec::from_json(&spec_json).unwrap();
        let history = History::from(v1::LedgerReply {
            spec_json,
            train_samples: 100,
            epochs: vec![epoch(0), epoch(1)],
            ..v1::LedgerReply::default()
        });
        Vec::from_iter(history.epochs.iter().map(|epoch| epoch.planned_draws))
    }

    #[test]
    fn epochs_have_planned_draws_unless_they_take_every_sample() {
        assert_eq!(planned_draws(""), [None, None]);
        let by_steps = r#", "steps": 7, "evaluate_every_steps": 5"#;
        assert_eq!(planned_draws(by_steps), [Some(80), Some(32)]);
    }
}
