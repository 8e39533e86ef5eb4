//! Carries out the outputs of the membership state machine, which decides when this worker joins or
//! leaves a group of workers. Also sends reports to the coordinator, and writes checkpoint
//! manifests and deletes checkpoints at its request.

use std::ops::ControlFlow;

use convoy_common::diagnostic::Code;
use convoy_common::ids::Rank;
use convoy_membership::{Input, Output, Report};
use convoy_proto::v1;
use convoy_session::needs_progress_first;
use tokio::time::sleep;

use super::{ExitReason, Worker, WrittenManifest};
use crate::convert;
use crate::training_thread::{Checkpoint, Command, GroupSpec, SwitchPlan};

impl Worker<'_> {
    /// Feeds `input` to the membership state machine and performs its outputs.
    pub(super) async fn step(&mut self, input: Input<Checkpoint>) -> ControlFlow<ExitReason> {
        if self.last_save.has_stopped_training() && !matches!(input, Input::Finish { .. }) {
            return ControlFlow::Continue(());
        }
        for output in self.membership.step(input) {
            if let flow @ ControlFlow::Break(_) = self.perform(output).await {
                return flow;
            }
        }
        ControlFlow::Continue(())
    }

    async fn perform(&mut self, output: Output<Checkpoint>) -> ControlFlow<ExitReason> {
        self.sent_reports.on_output(&output);
        match output {
            // The ignored input is usually the failure of a group that was already ordered to stop.
            Output::Ignored { description } => tracing::info!(what = description, "ignored"),
            Output::LeaveCollective { reason } => self.leave_groups(&reason),
            Output::QueryState { attempt } => self.training_thread.send(Command::Stop { attempt }),
            Output::BuildCollective {
                attempt,
                members,
                own_index,
                start,
            } => {
                self.build_group(GroupSpec {
                    attempt,
                    members,
                    own_index,
                    start,
                });
            }
            Output::StartTraining {
                attempt,
                generation,
            } => self.training_thread.send(Command::Train {
                attempt,
                generation,
            }),
            Output::BuildNext {
                attempt,
                next,
                own_index,
            } => {
                self.build_next_group(SwitchPlan {
                    attempt,
                    next,
                    own_index,
                });
            }
            Output::ArmSwitch {
                attempt,
                generation,
            } => self.training_thread.arm_switch(attempt, generation),
            Output::EnterNext {
                attempt,
                generation,
            } => self.enter_next_group(attempt, generation),
            Output::Switched => self.on_switched(),
            Output::Exit { reason } => return ControlFlow::Break(ExitReason::Finished { reason }),
            Output::Report(report) => self.report_membership(report).await,
        }
        ControlFlow::Continue(())
    }

    async fn report_membership(&mut self, report: Report) {
        match &report {
            Report::Stopped {
                attempt, position, ..
            } => tracing::info!(%attempt, ?position, "stopped"),
            Report::Broken {
                attempt,
                generation,
                reason,
                ..
            } => {
                tracing::warn!(%generation, %attempt, reason, "communication between workers failed")
            }
            Report::NextBroken {
                attempt, reason, ..
            } => tracing::warn!(%attempt, reason, "cannot switch to the new set of workers"),
            Report::RestoreFailed {
                attempt, reason, ..
            } => tracing::warn!(%attempt, reason, "cannot restore the checkpoint"),
            Report::Entered {
                generation, start, ..
            } => tracing::info!(%generation, step = start.0, "training begins"),
            Report::Left {
                generation,
                position,
                ..
            } => {
                tracing::info!(%generation, ?position, "the other workers continue without this one")
            }
            Report::Trained { .. } | Report::Ready { .. } | Report::NextReady { .. } => {}
        }
        let wire = self
            .sent_reports
            .encode_and_record(report, self.dataset.as_ref());
        self.send_after_progress(wire).await;
    }

    /// Reports the job's progress if it has changed. Progress is the same on all workers, so
    /// normally only rank 0 reports it. Another worker does too if it has had to wait for a
    /// coordinator, since it counts those waits itself.
    pub(super) async fn report_progress(&mut self) {
        let should_report = self.current_group.rank == Some(Rank(0))
            || self.progress.borrow().coordinator_waits > 0;
        if should_report && self.progress.has_changed().unwrap_or(false) {
            let latest = self.progress.borrow_and_update().clone();
            self.send(convert::progress(&latest)).await;
            if let Some(extremes) = convert::extremes(&latest.extremes.take(), &latest) {
                self.send(extremes).await;
            }
        }
    }

    /// Reports this worker's position while it is training.
    pub(super) async fn report_liveness(&self) {
        if let Some(sample) = self.liveness.sample() {
            self.send(convert::liveness(sample, self.current_group.is_encrypted))
                .await;
        }
    }

    /// While the job is loading, reports any progress and any wait for a batch.
    pub(super) async fn report_loading(&mut self) {
        if self.dataset.is_some() {
            return;
        }
        if self.loading.has_progressed() {
            self.send(convert::loading()).await;
        }
        if let Some(ms) = convoy_step::pauses::batch_wait_ms() {
            self.send(convert::batch_wait(ms)).await;
        }
    }

    pub(super) async fn report_data_wait(&mut self) {
        // A wait for the store blocks this worker if the training thread has just run into it, or
        // if the job is still loading (`dataset` is not set yet).
        let is_blocked = self.liveness.take_store_wait() || self.dataset.is_none();
        if let Some(reason) = self.loading.data_wait(is_blocked) {
            self.send(convert::data_wait(reason)).await;
        }
    }

    /// Reports the failing writes whenever they change.
    pub(super) async fn report_write_errors(&mut self) {
        let latest = self.write_errors.messages();
        if latest != self.reported_write_errors {
            self.reported_write_errors.clone_from(&latest);
            self.send(convert::unwritten(latest)).await;
        }
    }

    pub(super) async fn report(&mut self, report: v1::worker_report::Report) {
        self.sent_reports.record(&report);
        self.send_after_progress(report).await;
    }

    async fn send_after_progress(&mut self, report: v1::worker_report::Report) {
        if needs_progress_first(&report) {
            self.report_progress().await;
        }
        self.send(report).await;
    }

    pub(super) async fn send(&self, report: v1::worker_report::Report) {
        // The main loop notices a lost session, and resends the important reports in the next one.
        if self.reporter.send(report).await.is_err() {
            tracing::debug!("dropped a report: the session is closed");
        }
    }

    /// Writes the manifest in a background task, because the disk may be full for a while.
    pub(super) fn write_manifest(&mut self, checkpoint: Checkpoint) {
        let Checkpoint { manifest, folder } = checkpoint;
        let description = format!("the manifest of the checkpoint of step {}", manifest.step);
        let mut retry = self.write_errors.track_write(description);
        self.manifest_writes.spawn(async move {
            loop {
                let written = convoy_checkpoint::write_manifest(&folder, &manifest);
                let failure = written.as_ref().err();
                match failure.and_then(|error| retry.backoff_after(error)) {
                    Some(pause) => sleep(pause).await,
                    None => return (manifest, written),
                }
            }
        });
    }

    pub(super) async fn on_manifest_written(
        &mut self,
        written: WrittenManifest,
    ) -> ControlFlow<ExitReason> {
        match written {
            (manifest, Ok(path)) => {
                tracing::info!(step = manifest.step.0, manifest = %path.display(), "checkpoint is complete");
                self.report(convert::manifest_written(&manifest)).await;
                ControlFlow::Continue(())
            }
            (manifest, Err(error)) => {
                let failure = convoy_engine::diagnose(&error, Code::CHECKPOINT_WRITE);
                ControlFlow::Break(ExitReason::Failed(failure.context(format_args!(
                    "could not write the manifest of the checkpoint of step {}",
                    manifest.step
                ))))
            }
        }
    }

    /// Deletes the files of a checkpoint that is no longer retained. A failure is only logged.
    pub(super) async fn delete_checkpoint(&mut self, checkpoint: Checkpoint) {
        let Checkpoint { manifest, folder } = checkpoint;
        let step = manifest.step.0;
        // The layout is `<root>/<job>/<checkpoint>`.
        let root = folder.ancestors().nth(2);
        match root.map(|root| convoy_checkpoint::delete(root, &manifest)) {
            Some(Ok(_)) => {
                tracing::info!(step, folder = %folder.display(), "deleted a checkpoint")
            }
            Some(Err(error)) => {
                tracing::warn!(step, %error, "cannot delete a checkpoint that is no longer needed");
            }
            None => {
                tracing::warn!(step, folder = %folder.display(), "cannot delete a checkpoint: its path is not a checkpoint folder")
            }
        }
        self.report(convert::checkpoint_deleted(&manifest)).await;
    }
}
