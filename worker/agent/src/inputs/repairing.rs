//! Runs *repairs*, in which the leader has this node make a backup copy: of an input (such as a
//! dataset) that too few nodes have, or of a job's files on a drained node. The job need not run
//! here.

use std::sync::{Arc, OnceLock};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::inputs::{CopiedJobFiles, CopyCost, Repair, RepairSubject};
use tokio::task::AbortHandle;

use super::{Inputs, StagingTask, locked};
use crate::copies::copy_job_files;
use crate::errors::error_text;

/// The result of a repair. It is `None` after copying an input, since the leader learns of that
/// from the store's list of inputs.
type RepairResult = Result<Option<CopiedJobFiles>, String>;

/// A running repair. Dropping it aborts the task.
#[derive(Debug)]
pub(super) struct RepairTask {
    repair: Repair,
    task: AbortHandle,
    cost: Arc<OnceLock<CopyCost>>,
    result: Arc<OnceLock<RepairResult>>,
}

impl RepairTask {
    pub(super) fn failure(&self) -> Option<(RepairSubject, String)> {
        let error = self.result.get()?.as_ref().err()?;
        Some((self.repair.subject.clone(), error.clone()))
    }

    pub(super) fn cost(&self) -> Option<Box<CopyCost>> {
        self.cost.get().copied().map(Box::new)
    }

    pub(super) fn copied(&self) -> Option<Box<CopiedJobFiles>> {
        self.result.get()?.clone().ok()?.map(Box::new)
    }
}

impl Drop for RepairTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inputs {
    /// Replaces the current repair with `repair`, unless both are the same work.
    pub(super) fn set_repair(self: &Arc<Self>, repair: Option<Repair>) {
        let mut current = locked(&self.active_repair);
        let running = current.as_ref().map(|task| &task.repair);
        let is_same = running
            .zip(repair.as_ref())
            .is_some_and(|(running, repair)| {
                running.subject == repair.subject && running.job_files == repair.job_files
            });
        if is_same {
            return;
        }
        *current = repair.map(|repair| {
            let result = Arc::<OnceLock<RepairResult>>::default();
            let cost = Arc::<OnceLock<CopyCost>>::default();
            let inputs = Arc::clone(self);
            let task_cost = Arc::clone(&cost);
            let task_repair = repair.clone();
            let task_result = Arc::clone(&result);
            let task = tokio::spawn(async move {
                let outcome = inputs.run_repair(task_repair, &task_cost).await;
                task_result.get_or_init(|| outcome.map_err(|error| error_text(&error)));
                inputs.changed.notify_one();
            });
            RepairTask {
                repair,
                task: task.abort_handle(),
                cost,
                result,
            }
        });
    }

    async fn run_repair(
        self: &Arc<Self>,
        repair: Repair,
        cost: &OnceLock<CopyCost>,
    ) -> anyhow::Result<Option<CopiedJobFiles>> {
        match repair.subject {
            RepairSubject::JobFiles { job, node } => {
                let order = repair
                    .job_files
                    .ok_or_else(|| Diagnostic::bug("the copy request has no job spec"))?;
                let source = repair
                    .sources
                    .first()
                    .ok_or_else(|| Diagnostic::bug("the copy request has no source node"))?;
                let report_cost = |measured| {
                    cost.get_or_init(|| measured);
                    self.changed.notify_one();
                };
                let copied =
                    copy_job_files(&self.context, &job, source, &order, report_cost).await?;
                tracing::info!(%job, from = %node, outputs = copied.output_folder, "copied the job's files from another node");
                Ok(Some(copied))
            }
            RepairSubject::Input(id) => {
                // Dropping this cancels the copy when the repair is aborted.
                let staging = StagingTask::default();
                self.copy(id, &repair.sources, &staging.progress).await?;
                tracing::info!(
                    input = id.short(),
                    "stored a backup copy of a job's input files"
                );
                Ok(None)
            }
        }
    }
}
