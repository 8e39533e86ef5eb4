//! Copies an under-replicated input to this node at the leader's request. Its job need not run
//! here.

use std::sync::{Arc, OnceLock};

use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::{InputKind, Repair, RepairSubject};
use tokio::task::AbortHandle;

use super::{Inputs, StagingTask, locked};

/// A running repair. Dropping it aborts the task.
#[derive(Debug)]
pub(super) struct RepairTask {
    subject: RepairSubject,
    task: AbortHandle,
    failure: Arc<OnceLock<String>>,
}

impl RepairTask {
    pub(super) fn failure(&self) -> Option<(RepairSubject, String)> {
        Some((self.subject.clone(), self.failure.get()?.clone()))
    }
}

impl Drop for RepairTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inputs {
    /// Replaces the current repair with `repair`, unless both have the same subject.
    pub(super) fn set_repair(self: &Arc<Self>, repair: Option<Repair>) {
        let mut current = locked(&self.active_repair);
        let subject = repair.as_ref().map(|repair| &repair.subject);
        if current.as_ref().map(|current| &current.subject) == subject {
            return;
        }
        *current = repair.map(|repair| {
            let (subject, failure) = (repair.subject.clone(), Arc::<OnceLock<String>>::default());
            let (inputs, task_failure) = (Arc::clone(self), Arc::clone(&failure));
            let task = tokio::spawn(async move {
                if let Err(error) = inputs.run_repair(repair).await {
                    task_failure.get_or_init(|| format!("{error:#}"));
                }
                inputs.changed.notify_one();
            });
            RepairTask {
                subject,
                task: task.abort_handle(),
                failure,
            }
        });
    }

    async fn run_repair(
        self: &Arc<Self>,
        Repair { subject, sources }: Repair,
    ) -> anyhow::Result<()> {
        match subject {
            RepairSubject::Input(id) => {
                // Dropping this cancels the copy when the repair is aborted.
                let staging = StagingTask::default();
                self.copy(id, &sources, &staging.progress).await?;
                tracing::info!(input = id.short(), "stored a copy of an input");
                Ok(())
            }
            RepairSubject::Network { job, sha256 } => {
                let staging = self.staging_task(&job);
                let (inputs, progress) = (Arc::clone(self), Arc::clone(&staging.progress));
                let claim =
                    run_on_thread(move || inputs.network_by_sha256(&sha256, &progress)).await?;
                locked(&staging.proposed).insert(InputKind::Network, claim.id());
                self.changed.notify_one();
                // Keep reporting the proposed pin until the leader withdraws the repair.
                std::future::pending().await
            }
        }
    }
}
