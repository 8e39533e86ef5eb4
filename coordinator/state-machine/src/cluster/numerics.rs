//! Machines whose numbers are no use to a job, and how far the numbers of the others are known to be right.

use convoy_common::ids::{NodeId, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{Answer, Fence, Outcome};
use crate::job::Job;
use crate::limits::{MAX_BARRED_NODES, MAX_BARRED_REASON_BYTES};
use crate::numerics::{Barred, NumericsClass, is_old_reason_of_other_kind};
use crate::refusal::Refusal;
use crate::text::cut;
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn bar_node(
        &mut self,
        worker: &WorkerRef,
        reason: String,
        numerics: Option<NumericsClass>,
    ) -> Answer {
        let (job, assigned) = self.current_worker(worker)?;
        let node = assigned.node.clone();
        let is_new = job.barred(&node).is_none();
        let evicted = self.evict_worker(worker, reason.clone())?;
        // Proposed just before the version rose: the node is tried again, so that its kind is kept.
        let lacks_kind = self.version >= ClusterVersion::PORTABLE
            && numerics.is_none()
            && is_old_reason_of_other_kind(&reason);
        if numerics.is_some() || lacks_kind {
            if evicted == Outcome::Unchanged {
                // It may have ended with its agent, and the node be another machine by now.
                return Ok(evicted);
            }
            let job = self.changed_job(&worker.job)?;
            job.dismiss(worker.worker, reason.clone());
            job.hardware.nodes.retain(|known| *known != node);
        }
        if !is_new || lacks_kind {
            return Ok(evicted);
        }
        let numerics = numerics.map(NumericsClass::cut);
        let barred = &mut self.changed_job(&worker.job)?.barred;
        let reason = cut(reason, MAX_BARRED_REASON_BYTES);
        barred.push(Barred {
            node,
            reason,
            numerics,
            is_temporary: false,
        });
        if barred.len() > MAX_BARRED_NODES {
            barred.remove(0);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_verified(&mut self, by: &Fence, step: StepIndex) -> Answer {
        let job = self.fenced_newest(by)?;
        if job.verified >= Some(step) {
            return Ok(Outcome::Unchanged);
        }
        self.changed_job(&by.worker.job)?.verified = Some(step);
        Ok(Outcome::Done)
    }
}

/// None of these machines is one that the job does without.
pub(super) fn check_not_barred<'a>(
    job: &Job,
    mut nodes: impl Iterator<Item = &'a NodeId>,
) -> Result<(), Refusal> {
    match nodes.find_map(|node| job.barred(node)) {
        None => Ok(()),
        Some(Barred { node, reason, .. }) => Err(Refusal::NodeIsBarred {
            job: job.id.clone(),
            node: node.clone(),
            reason: reason.clone(),
        }),
    }
}
