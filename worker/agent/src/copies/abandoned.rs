//! Deletes the slices of a job's uncommitted checkpoints from this node, when the leader reports
//! that a newer checkpoint is complete.

use std::sync::Arc;

use convoy_checkpoint::{CommittedCheckpoints, delete_abandoned_slices};
use convoy_common::ids::StepIndex;
use convoy_common::owner::Adoption;
use convoy_proto::v1;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::{parse_attempt, parse_job_id};
use tokio::sync::Semaphore;

use crate::errors::error_text;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

/// Keeps a hung file server from exhausting the blocking threads.
static CONCURRENT_ORDERS: Semaphore = Semaphore::const_new(16);

/// Carries out `order` in the background. This is best effort, because the job's next checkpoint
/// brings another order.
pub(crate) fn start_deletion(context: &Arc<WorkerContext>, order: v1::DeleteAbandonedSlices) {
    let Ok(permit) = CONCURRENT_ORDERS.try_acquire() else {
        return;
    };
    let context = Arc::clone(context);
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let job_id = &order.job_id;
        match delete(&context, &order) {
            Ok(0) => {}
            Ok(files) => tracing::info!(job_id, files, "deleted unfinished checkpoints"),
            Err(error) => tracing::warn!(
                job_id,
                "cannot delete unfinished checkpoints: {}",
                error_text(&error)
            ),
        }
    });
}

fn delete(context: &WorkerContext, order: &v1::DeleteAbandonedSlices) -> anyhow::Result<usize> {
    let spec = context.spec(&order.spec_json)?;
    let job = parse_job_id(&order.job_id)?;
    let owner = parse_job_owner(order.owner)?;
    let mut claim = checkpoints_claim(&spec.checkpoints.folder, &job, owner);
    // A folder without an owner file may belong to another job with the same id.
    claim.adoption = Adoption::Never;
    let Some(root) = claim.find()? else {
        return Ok(0);
    };
    let slices = order.committed.iter();
    let slices = slices.map(|slice| (StepIndex(slice.step), slice.file.clone()));
    let committed = CommittedCheckpoints {
        step: StepIndex(order.step),
        attempt: parse_attempt(order.attempt.as_ref())?,
        slices: slices.collect(),
    };
    Ok(delete_abandoned_slices(&root, &job, &committed)?)
}
