//! Jobs whose files are freed. The state records only the decision; clients then have each node's
//! agent delete, as often as it takes.

use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::command::{Answer, Outcome};
use crate::job::Job;
use crate::records::{Checkpoint, Digest};
use crate::refusal::Refusal;
use crate::retention::best_checkpoint;

/// What remains of the checkpoints of a removed job, besides its final models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Whether its final models stay, if it has any.
    pub keeps_models: bool,
    /// [`Job::epochs`] before the removal.
    pub epochs: u32,
    /// [`Job::reached`] before the removal.
    pub reached: StepIndex,
    /// Of all its checkpoints. With `folders`, identifies them in folders that name no owner.
    pub weights_sha256: Vec<Digest>,
    /// The folders that held them, each with its node unless all nodes share it.
    pub folders: BTreeSet<(Option<NodeId>, String)>,
}

impl Cluster {
    pub(super) fn remove_job(&mut self, id: &JobId, models: bool) -> Answer {
        let job = self.known_job(id)?;
        let (removed, kept) = job.removal(models)?;
        if job.removed.as_ref() == Some(&removed) {
            return Ok(Outcome::Unchanged);
        }
        let job = self.changed_job(id)?;
        job.checkpoints
            .retain(|known| kept.contains(&known.key.step));
        job.released.clear();
        job.lost_copies
            .retain(|lost| kept.contains(&lost.checkpoint.key.step));
        job.removed = Some(removed);
        Ok(Outcome::Done)
    }
}

impl Job {
    /// What follows the sentence about its end.
    pub(crate) fn removal_note(&self) -> &'static str {
        match (&self.removed, self.checkpoints.is_empty()) {
            (None, _) => "",
            (Some(_), true) => "; removed",
            (Some(_), false) => "; removed, except for its final model",
        }
    }

    /// What removing it comes to, and the steps of the checkpoints that stay: the final one, and
    /// the best one if the spec keeps that. With `models`, or after such a removal, none stays.
    ///
    /// # Errors
    /// If it has not ended.
    pub fn removal(&self, models: bool) -> Result<(Removed, Vec<StepIndex>), Refusal> {
        if !self.phase.is_over() {
            let (job, phase) = (self.id.clone(), self.state());
            return Err(Refusal::JobNotOver { job, phase });
        }
        let mut removed = self.removed.clone().unwrap_or_else(|| {
            let all = self.checkpoints.iter().chain(&self.released);
            Removed {
                keeps_models: true,
                epochs: self.epochs(),
                reached: self.reached(),
                weights_sha256: all
                    .clone()
                    .map(|known| known.weights_sha256.clone())
                    .collect(),
                folders: all.flat_map(job_folders).collect(),
            }
        });
        removed.keeps_models &= !models;
        let kept = if removed.keeps_models {
            self.model_steps()
        } else {
            Vec::new()
        };
        Ok((removed, kept))
    }

    /// A lost model counts, as it may be found again, and so does the one that replaces it.
    fn model_steps(&self) -> Vec<StepIndex> {
        let lost = self.lost_copies.iter().map(|lost| &lost.checkpoint);
        let with_lost = Vec::from_iter(self.checkpoints.iter().chain(lost).cloned());
        let Some(last) = with_lost.iter().rfind(|known| known.key.last) else {
            return Vec::new();
        };
        let mut steps = BTreeSet::from([last.key.step]);
        steps.extend(self.checkpoints.last().map(|newest| newest.key.step));
        if self
            .spec
            .retention()
            .is_some_and(|rule| rule.best.is_some())
        {
            steps.extend(best_checkpoint(&self.checkpoints, &self.evaluations));
            steps.extend(best_checkpoint(&with_lost, &self.evaluations));
        }
        Vec::from_iter(steps)
    }
}

fn job_folders(checkpoint: &Checkpoint) -> impl Iterator<Item = (Option<NodeId>, String)> {
    let holders = checkpoint.holders.iter();
    let own = holders.map(|holder| (Some(holder.node.clone()), &holder.folder));
    let shared = checkpoint
        .holders
        .is_empty()
        .then_some((None, &checkpoint.key.folder));
    own.chain(shared)
        .filter_map(|(node, folder)| Some((node, folder.rsplit_once('/')?.0.to_owned())))
}
