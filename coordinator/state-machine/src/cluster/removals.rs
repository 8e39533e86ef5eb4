//! Removes the files of ended jobs. The state records only the decision; clients then ask each
//! node's agent to delete the files, retrying as needed.

use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId, StepIndex};
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::command::{CommandResult, Outcome};
use crate::job::Job;
use crate::records::{Checkpoint, Digest};
use crate::rejection::Rejection;
use crate::retention::best_checkpoint;

/// What is remembered about the checkpoints of a removed job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalRecord {
    /// Whether the job's final models, if any, are retained.
    pub keeps_models: bool,
    /// [`Job::epochs`] before the removal.
    pub epochs: u32,
    /// [`Job::reached`] before the removal.
    pub reached: StepIndex,
    /// The weight digests of all checkpoints. Together with `folders`, they identify the job's
    /// files in folders that carry no mark of which job owns them.
    pub weights_sha256: Vec<Digest>,
    /// The folders that held the checkpoints. The node is `None` for a shared folder.
    pub folders: BTreeSet<(Option<NodeId>, String)>,
}

impl Cluster {
    pub(super) fn remove_job(&mut self, id: &JobId, remove_models: bool) -> CommandResult {
        let job = self.require_job(id)?;
        let (removal_record, retained_steps) = job.plan_removal(remove_models)?;
        if job.removed.as_ref() == Some(&removal_record) {
            return Ok(Outcome::Unchanged);
        }
        let job = self.job_mut(id)?;
        job.checkpoints
            .retain(|checkpoint| retained_steps.contains(&checkpoint.key.step));
        job.released.clear();
        job.lost_copies
            .retain(|lost| retained_steps.contains(&lost.checkpoint.key.step));
        job.removed = Some(removal_record);
        Ok(Outcome::Done)
    }
}

impl Job {
    /// The suffix for the job's outcome message.
    pub(crate) fn removal_note(&self) -> &'static str {
        match (&self.removed, self.checkpoints.is_empty()) {
            (None, _) => "",
            (Some(_), true) => "; removed",
            (Some(_), false) => "; removed, except for its final model",
        }
    }

    /// Returns the removal record and the steps of the checkpoints to retain: the final one, and
    /// the best one if the spec keeps it. No checkpoint is retained if `remove_models` is set now,
    /// or was set in an earlier removal.
    ///
    /// # Errors
    /// If the job has not ended.
    pub fn plan_removal(
        &self,
        remove_models: bool,
    ) -> Result<(RemovalRecord, Vec<StepIndex>), Rejection> {
        if !self.phase.is_over() {
            let job = self.id.clone();
            let phase = self.state_by_slots();
            return Err(Rejection::JobNotOver { job, phase });
        }
        let mut removal_record = self.removed.clone().unwrap_or_else(|| {
            let all = self.checkpoints.iter().chain(&self.released);
            RemovalRecord {
                keeps_models: true,
                epochs: self.epochs(),
                reached: self.reached(),
                weights_sha256: all
                    .clone()
                    .map(|checkpoint| checkpoint.weights_sha256.clone())
                    .collect(),
                folders: all.flat_map(job_folders).collect(),
            }
        });
        removal_record.keeps_models &= !remove_models;
        let retained_steps = if removal_record.keeps_models {
            self.model_steps()
        } else {
            Vec::new()
        };
        Ok((removal_record, retained_steps))
    }

    /// The steps of the final and best models. If one of them is lost, both it and the checkpoint
    /// that now takes its place are included, because the lost one may be found again.
    fn model_steps(&self) -> Vec<StepIndex> {
        let lost = self.lost_copies.iter().map(|lost| &lost.checkpoint);
        let with_lost = Vec::from_iter(self.checkpoints.iter().chain(lost).cloned());
        let Some(last) = with_lost.iter().rfind(|checkpoint| checkpoint.key.last) else {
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

/// The parent folder of each copy of the checkpoint, with its node (`None` if shared).
fn job_folders(checkpoint: &Checkpoint) -> impl Iterator<Item = (Option<NodeId>, String)> {
    let holders = checkpoint.holders.iter();
    let per_node = holders.map(|holder| (Some(holder.node.clone()), &holder.folder));
    let shared = checkpoint
        .holders
        .is_empty()
        .then_some((None, &checkpoint.key.folder));
    per_node
        .chain(shared)
        .filter_map(|(node, folder)| Some((node, folder.rsplit_once('/')?.0.to_owned())))
}
