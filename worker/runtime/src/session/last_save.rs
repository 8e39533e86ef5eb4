//! Keeps a worker connected after it has stopped training, so that the coordinator can have it save
//! the job's last complete step. Each stage has a timeout, since the coordinator may be lost and
//! the training thread may hang.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use convoy_collective::AbortHandle;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::StepIndex;

use super::{ExitReason, Worker};
use crate::convert;
use crate::training_thread::Command;

/// How long the training thread has to leave its step by itself, before it is interrupted.
const INTERRUPT_AFTER: Duration = Duration::from_secs(1);
/// How long the training thread has to start saving. It may be in an update, which must complete.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The same, if the thread had hung already.
const HUNG_START_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the worker waits for the coordinator's next order. That may come after other workers
/// have tried to save.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct LastSave {
    stage: Stage,
    /// Set by [`crate::training_thread::Event::AwaitsSave`].
    expects_failure: bool,
    /// The reported failure with which the worker exits.
    failure: Option<ExitReason>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Training,
    /// The training thread has not reached the command to save yet.
    Requested {
        since: Instant,
        timeout: Duration,
    },
    Writing,
    AwaitingOrder {
        since: Instant,
    },
}

impl LastSave {
    pub(super) fn has_stopped_training(&self) -> bool {
        self.stage != Stage::Training
    }

    pub(super) fn expect_failure(&mut self) {
        self.expects_failure = true;
    }

    pub(super) fn on_started(&mut self) {
        self.stage = Stage::Writing;
    }

    pub(super) fn take_failure(&mut self) -> Option<ExitReason> {
        self.failure.take()
    }

    fn await_order(&mut self) {
        let since = Instant::now();
        self.stage = Stage::AwaitingOrder { since };
    }
}

impl Worker<'_> {
    /// Reports a failure of the training thread. The worker stays if it may have to save its state.
    pub(super) async fn wait_for_last_save(
        &mut self,
        exit_reason: ExitReason,
    ) -> ControlFlow<ExitReason> {
        if !std::mem::take(&mut self.last_save.expects_failure) {
            return ControlFlow::Break(exit_reason);
        }
        if self.last_save.has_stopped_training() {
            // The request to save has interrupted the thread.
            return ControlFlow::Continue(());
        }
        if !self.report_failure(&exit_reason).await {
            return ControlFlow::Break(exit_reason);
        }
        self.leave_groups("the worker has failed");
        self.last_save.failure = Some(exit_reason);
        self.last_save.await_order();
        ControlFlow::Continue(())
    }

    pub(super) fn start_last_save(&mut self, checkpoint: StepIndex) {
        let timeout = match self.is_hung() {
            true => HUNG_START_TIMEOUT,
            false => START_TIMEOUT,
        };
        let since = Instant::now();
        self.last_save.stage = Stage::Requested { since, timeout };
        self.leave_groups("the worker saves its last step");
        // The wait for the disk ends when the worker exits, which leaves its groups again.
        let abort = AbortHandle::new();
        self.current_group.abort = abort.clone();
        self.training_thread
            .send(Command::SaveState { checkpoint, abort });
    }

    pub(super) async fn report_saved_step(&mut self, step: Option<StepIndex>) {
        self.last_save.await_order();
        self.report_progress().await;
        self.send(convert::saved_step(step)).await;
    }

    /// Call periodically.
    pub(super) async fn supervise_last_save(&mut self) -> ControlFlow<ExitReason> {
        match self.last_save.stage {
            Stage::Requested { since, timeout } if since.elapsed() > timeout => {
                tracing::warn!("cannot save the last complete step: the training thread hangs");
                self.report_saved_step(None).await;
            }
            Stage::Requested { since, .. } if since.elapsed() > INTERRUPT_AFTER => {
                self.loader.interrupt();
            }
            Stage::AwaitingOrder { since } if since.elapsed() > ORDER_TIMEOUT => {
                let headline = "the worker stopped to save the job's state, but the job went on";
                let failure = Diagnostic::error(Code::WORKER_FAILED, headline);
                return ControlFlow::Break(ExitReason::Failed(failure));
            }
            Stage::Training
            | Stage::Requested { .. }
            | Stage::Writing
            | Stage::AwaitingOrder { .. } => {}
        }
        ControlFlow::Continue(())
    }
}
