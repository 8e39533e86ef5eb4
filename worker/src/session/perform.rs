//! What a worker does once membership has decided, and what it tells.

use std::ops::ControlFlow;

use convoy_common::ids::Rank;
use convoy_membership::{Input, Output, Report};
use convoy_proto::v1;
use convoy_session::needs_progress_first;
use tokio::time::sleep;

use super::{End, Worker, WrittenManifest};
use crate::convert;
use crate::replica::{Checkpoint, Command, Group, Plan};

impl Worker<'_> {
    /// Lets membership decide, and does what it says.
    pub(super) async fn step(&mut self, input: Input<Checkpoint>) -> ControlFlow<End> {
        for output in self.membership.step(input) {
            if let flow @ ControlFlow::Break(_) = self.perform(output).await {
                return flow;
            }
        }
        ControlFlow::Continue(())
    }

    async fn perform(&mut self, output: Output<Checkpoint>) -> ControlFlow<End> {
        self.sent.on_output(&output);
        match output {
            // As a rule the end of a group that was told to end.
            Output::Ignored { description: what } => tracing::info!(what, "ignored"),
            Output::LeaveCollective { reason } => self.leave(&reason),
            Output::QueryState { attempt } => self.replica.tell(Command::Stand { attempt }),
            Output::BuildCollective {
                attempt,
                members,
                own_index: own,
                start,
            } => {
                self.build(Group {
                    attempt,
                    members,
                    own,
                    start,
                });
            }
            Output::StartTraining {
                attempt,
                generation,
            } => self.replica.tell(Command::Train {
                attempt,
                generation,
            }),
            Output::BuildNext {
                attempt,
                next,
                own_index: own,
            } => {
                self.build_next(Plan { attempt, next, own });
            }
            Output::ArmSwitch {
                attempt,
                generation,
            } => self.replica.hold(attempt, generation),
            Output::EnterNext {
                attempt,
                generation,
            } => self.follow(attempt, generation),
            Output::Switched => self.go_over(),
            Output::Exit { reason } => return ControlFlow::Break(End::Finished { reason }),
            Output::Report(report) => self.say(report).await,
        }
        ControlFlow::Continue(())
    }

    async fn say(&mut self, report: Report) {
        match &report {
            Report::Stopped {
                attempt, position, ..
            } => tracing::info!(%attempt, ?position, "stopped"),
            Report::Broken {
                attempt,
                generation,
                reason,
                ..
            } => tracing::warn!(%generation, %attempt, reason, "the group is broken"),
            Report::NextBroken {
                attempt, reason, ..
            } => tracing::warn!(%attempt, reason, "there is no group to switch to"),
            Report::RestoreFailed {
                attempt, reason, ..
            } => tracing::warn!(%attempt, reason, "restored nothing"),
            Report::Entered {
                generation, start, ..
            } => tracing::info!(%generation, step = start.0, "training begins"),
            Report::Left {
                generation,
                position,
                ..
            } => tracing::info!(%generation, ?position, "left: the others switched"),
            Report::Trained { .. } | Report::Ready { .. } | Report::NextReady { .. } => {}
        }
        let wire = self.sent.encode_and_record(report, self.dataset.as_ref());
        self.send_news(wire).await;
    }

    /// Says how far the job is, if this is rank 0 and that is news. Others speak up once they had to wait for a coordinator.
    pub(super) async fn report_progress(&mut self) {
        let speaks =
            self.running.rank == Some(Rank(0)) || self.progress.borrow().coordinator_waits > 0;
        if speaks && self.progress.has_changed().unwrap_or(false) {
            let newest = convert::progress(&self.progress.borrow_and_update());
            self.send(newest).await;
        }
    }

    /// Says where this worker stands, if it trains.
    pub(super) async fn report_liveness(&self) {
        if let Some(sample) = self.liveness.now() {
            self.send(convert::liveness(sample)).await;
        }
    }

    /// Says what can't be written, when that changes.
    pub(super) async fn report_unwritten(&mut self) {
        let newest = self.unwritten.sentences();
        if newest != self.told_unwritten {
            self.told_unwritten.clone_from(&newest);
            self.send(convert::unwritten(newest)).await;
        }
    }

    pub(super) async fn report(&mut self, report: v1::worker_report::Report) {
        self.sent.record(&report);
        self.send_news(report).await;
    }

    async fn send_news(&mut self, report: v1::worker_report::Report) {
        if needs_progress_first(&report) {
            self.report_progress().await;
        }
        self.send(report).await;
    }

    pub(super) async fn send(&self, report: v1::worker_report::Report) {
        // A session that was lost shows up as such where directives are awaited, and what matters is said in the next.
        if self.reporter.send(report).await.is_err() {
            tracing::debug!("a report found the session closed");
        }
    }

    /// Beside everything else: the disk may be full for a while.
    pub(super) fn write_manifest(&mut self, checkpoint: Checkpoint) {
        let Checkpoint { manifest, folder } = checkpoint;
        let what = format!("the manifest of the checkpoint of step {}", manifest.step);
        let mut patience = self.unwritten.patience(what);
        self.manifests.spawn(async move {
            loop {
                let written = convoy_checkpoint::write_manifest(&folder, &manifest);
                let failed = written.as_ref().err();
                match failed.and_then(|error| patience.pause_after(error)) {
                    Some(pause) => sleep(pause).await,
                    None => return (manifest, written),
                }
            }
        });
    }

    pub(super) async fn manifest_written(&mut self, written: WrittenManifest) -> ControlFlow<End> {
        match written {
            (manifest, Ok(path)) => {
                tracing::info!(step = manifest.step.0, manifest = %path.display(), "checkpoint is complete");
                self.report(convert::manifest_written(&manifest)).await;
                ControlFlow::Continue(())
            }
            (manifest, Err(error)) => {
                let reason = format!(
                    "could not write the manifest of the checkpoint of step {}: {error}",
                    manifest.step
                );
                ControlFlow::Break(End::Failed { reason })
            }
        }
    }

    /// Deletes the files of a checkpoint that is not kept. What can't be deleted is left: a job does not end for it.
    pub(super) async fn delete_checkpoint(&mut self, checkpoint: Checkpoint) {
        let Checkpoint { manifest, folder } = checkpoint;
        let step = manifest.step.0;
        // A checkpoint lies in a folder of its own, below the job's.
        let root = folder.ancestors().nth(2);
        match root.map(|root| convoy_checkpoint::delete(root, &manifest)) {
            Some(Ok(_)) => {
                tracing::info!(step, folder = %folder.display(), "checkpoint is deleted")
            }
            Some(Err(error)) => {
                tracing::warn!(step, %error, "a checkpoint that is not kept could not be deleted");
            }
            None => {
                tracing::warn!(step, folder = %folder.display(), "this is no folder of a checkpoint")
            }
        }
        self.report(convert::checkpoint_deleted(&manifest)).await;
    }
}
