//! Copies an input that too few nodes hold, for a job that need not run here.

use std::sync::{Arc, OnceLock};

use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::{InputKind, Repair, RepairSubject};
use tokio::task::AbortHandle;

use super::{Inputs, JobWork, locked};

/// The repair that the leader asks for; dropping it ends the work.
#[derive(Debug)]
pub(super) struct Repairing {
    subject: RepairSubject,
    task: AbortHandle,
    failure: Arc<OnceLock<String>>,
}

impl Repairing {
    pub(super) fn failure(&self) -> Option<(RepairSubject, String)> {
        Some((self.subject.clone(), self.failure.get()?.clone()))
    }
}

impl Drop for Repairing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Inputs {
    /// Begins `repair` in the place of the one before, unless it is the same.
    pub(super) fn repair(self: &Arc<Self>, repair: Option<Repair>) {
        let mut current = locked(&self.repairing);
        let subject = repair.as_ref().map(|repair| &repair.subject);
        if current.as_ref().map(|current| &current.subject) == subject {
            return;
        }
        *current = repair.map(|repair| {
            let (subject, failure) = (repair.subject.clone(), Arc::<OnceLock<String>>::default());
            let (inputs, failed) = (Arc::clone(self), Arc::clone(&failure));
            let task = tokio::spawn(async move {
                if let Err(error) = inputs.carry_out(repair).await {
                    failed.get_or_init(|| format!("{error:#}"));
                }
                inputs.changed.notify_one();
            });
            Repairing {
                subject,
                task: task.abort_handle(),
                failure,
            }
        });
    }

    async fn carry_out(
        self: &Arc<Self>,
        Repair { subject, sources }: Repair,
    ) -> anyhow::Result<()> {
        match subject {
            RepairSubject::Input(id) => {
                let work = JobWork::default();
                self.copy(id, &sources, &work.progress).await?;
                tracing::info!(input = id.short(), "keeps a copy of an input");
                Ok(())
            }
            RepairSubject::Network { job, sha256 } => {
                let work = self.work_on(&job);
                let (inputs, progress) = (Arc::clone(self), Arc::clone(&work.progress));
                let claim = run_on_thread(move || inputs.kept_network(&sha256, &progress)).await?;
                locked(&work.proposed).insert(InputKind::Network, claim.id());
                self.changed.notify_one();
                // The proposal stands until the leader withdraws the repair.
                std::future::pending().await
            }
        }
    }
}
