//! Finds the holders that old checkpoints lack.
//!
//! Before cluster version 4, a checkpoint on one node's disk was recorded without a holder, like
//! one in a shared folder. Without a holder it would never be replicated.

use std::collections::BTreeSet;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex};

use crate::cluster::Cluster;
use crate::job::Job;
use crate::records::{Checkpoint, Holder};

pub(crate) struct MissingHolder {
    pub(crate) job: JobId,
    pub(crate) checkpoint: (Generation, StepIndex),
    pub(crate) holder: Holder,
}

/// The holders of ended jobs' checkpoints whose writers all ran on one node that is still known.
pub(crate) fn find_missing(cluster: &Cluster) -> Vec<MissingHolder> {
    let mut missing = Vec::new();
    for job in cluster.jobs_from(0).filter(|job| job.phase.is_over()) {
        for checkpoint in &job.checkpoints {
            if checkpoint.manifest_written
                && checkpoint.holders.is_empty()
                && let Some(node) = only_node(job, checkpoint)
                && cluster.node(node).is_some()
            {
                missing.push(MissingHolder {
                    job: job.id.clone(),
                    checkpoint: checkpoint.id(),
                    holder: Holder::complete(node.clone(), checkpoint.key.folder.clone()),
                });
            }
        }
    }
    missing
}

fn only_node<'a>(job: &'a Job, checkpoint: &Checkpoint) -> Option<&'a NodeId> {
    let writers = &job.generation(checkpoint.key.generation)?.members;
    let nodes = BTreeSet::from_iter(writers.iter().map(|member| job.node_of(&member.worker)));
    if nodes.len() != 1 {
        return None;
    }
    nodes.into_iter().next()?
}
