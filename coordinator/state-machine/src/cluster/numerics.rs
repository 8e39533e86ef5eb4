//! Commands that exclude a node from a job because it computes different results, and that record
//! up to which step the workers' results have been verified to agree. A hardware *kind* is a group
//! of nodes that compute bit-identical results.

use convoy_common::ids::{NodeId, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{CommandResult, Fence, Outcome};
use crate::job::Job;
use crate::limits::{MAX_EXCLUDED_NODES, MAX_EXCLUSION_REASON_BYTES};
use crate::numerics::{NodeExclusion, NumericsClass};
use crate::rejection::Rejection;
use crate::text::truncate_text;
use crate::version::ClusterVersion;

impl Cluster {
    /// Evicts the worker and excludes its node from the job. `numerics` is set if the node is
    /// healthy but of another hardware kind; the eviction is then not the worker's fault.
    pub(super) fn exclude_node(
        &mut self,
        worker: &WorkerRef,
        reason: String,
        numerics: Option<NumericsClass>,
        has_changed_code: bool,
    ) -> CommandResult {
        let (job, assigned) = self.current_worker(worker)?;
        let node = assigned.node.clone();
        let is_new_exclusion = job.exclusion(&node).is_none();
        let eviction_outcome = self.evict_worker(worker, reason.clone())?;
        // A command proposed just before the cluster was upgraded to `HARDWARE_MOVES` lacks the
        // hardware kind. Don't exclude the node then, so that it is tried again and its kind is
        // recorded.
        let lacks_kind = self.version >= ClusterVersion::HARDWARE_MOVES
            && numerics.is_none()
            && crate::migrations::text::is_kind_mismatch(&reason);
        if numerics.is_some() || lacks_kind {
            if eviction_outcome == Outcome::Unchanged {
                // The worker was already gone, so don't exclude its node. It may have exited with
                // its agent, and the node may be another machine by now.
                return Ok(eviction_outcome);
            }
            let job = self.job_mut(&worker.job)?;
            job.evict_without_fault(worker.worker, reason.clone());
            // The node no longer counts as one of the job's own kind.
            job.hardware.nodes.retain(|id| *id != node);
        }
        if !is_new_exclusion || lacks_kind {
            return Ok(eviction_outcome);
        }
        let numerics = numerics.map(NumericsClass::truncated);
        let exclusions = &mut self.job_mut(&worker.job)?.excluded_nodes;
        let reason = truncate_text(reason, MAX_EXCLUSION_REASON_BYTES);
        exclusions.push(NodeExclusion {
            node,
            reason,
            numerics,
            is_temporary: false,
            has_changed_code,
        });
        if exclusions.len() > MAX_EXCLUDED_NODES {
            exclusions.remove(0);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_verified(&mut self, fence: &Fence, step: StepIndex) -> CommandResult {
        let job = self.check_fence_is_newest(fence)?;
        if job.verified >= Some(step) {
            return Ok(Outcome::Unchanged);
        }
        self.job_mut(&fence.worker.job)?.verified = Some(step);
        Ok(Outcome::Done)
    }
}

/// Checks that the job excludes none of these nodes.
pub(super) fn check_not_excluded<'a>(
    job: &Job,
    mut nodes: impl Iterator<Item = &'a NodeId>,
) -> Result<(), Rejection> {
    match nodes.find_map(|node| job.exclusion(node)) {
        None => Ok(()),
        Some(NodeExclusion { node, reason, .. }) => Err(Rejection::NodeIsExcluded {
            job: job.id.clone(),
            node: node.clone(),
            reason: reason.clone(),
        }),
    }
}
