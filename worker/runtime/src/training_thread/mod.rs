//! The *training thread*: the worker thread that owns the model. It receives commands from the
//! *session* (the task that talks to the coordinator), trains, and sends back events.
//!
//! A *group* is the workers that train together, and each new group of a job is a numbered
//! *generation*. An *attempt* is one try to form a group.
//!
//! **Boundary:** this is the only thread of a worker that calls the engine. It reads no commands
//! while it trains, so training is interrupted through the collective's abort handle, and the next
//! group is passed through [`GroupBuilder`].

mod accounting;
mod assertions;
mod background;
mod benchmark;
mod between_steps;
mod checkpoint_timer;
mod checkpoint_writer;
mod consistency;
mod curves;
mod data_waits;
mod diagnosis;
mod epoch_end;
mod evaluation;
mod events;
mod exchange;
mod extremes;
mod folders;
mod generations;
mod group;
mod handover;
mod interruption;
mod last_checkpoint;
mod liveness;
mod load;
mod loss_file;
mod messages;
mod next_group;
mod planned_pause;
mod profiling;
mod progress;
pub(crate) mod replay;
mod restore;
mod ring;
mod roles;
mod skipped_steps;
mod start;
mod step_waits;
mod stopwatch;
#[cfg(test)]
mod tests;
mod throughput;
mod training;
mod work;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use convoy_collective::{AbortHandle, GpuTimeouts};
use convoy_common::ids::{Attempt, Generation};
use convoy_proto::v1;
use tokio::sync::{mpsc, watch};

use background::Background;
pub(crate) use checkpoint_writer::Writers;
pub(crate) use consistency::{ShardDigestReport, StateDigestReport};
use events::{EventSender, WeakEventQueue};
pub(crate) use extremes::Extremes;
pub(crate) use group::GroupSpec;
pub(crate) use liveness::{Liveness, LivenessSample};
pub(crate) use messages::{Command, EvaluationReport, Event, WrittenSlice};
use next_group::GroupBuilder;
pub(crate) use next_group::SwitchPlan;
use profiling::ProfileRequests;
pub(crate) use progress::Progress;
pub(crate) use restore::Checkpoint;
pub(crate) use start::LoadingThread;

use crate::write_retry::WriteErrors;

/// An NCCL abort takes under a second, if it completes at all.
const GPU_ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The handle to the thread.
pub(crate) struct TrainingThread {
    commands: mpsc::Sender<Command>,
    thread: Option<JoinHandle<()>>,
    builder: Arc<GroupBuilder>,
    events: WeakEventQueue,
    profile_requests: ProfileRequests,
}

/// What the thread sends and publishes.
pub(crate) struct TrainingOutputs {
    pub(crate) events: mpsc::Receiver<Event>,
    /// The latest progress, updated after every step.
    pub(crate) progress: watch::Receiver<Progress>,
    /// The thread's current activity.
    pub(crate) liveness: Arc<Liveness>,
    /// Checkpoint writes that are currently failing.
    pub(crate) write_errors: WriteErrors,
}

impl TrainingThread {
    /// Queues a command. If the thread has exited, it has already reported why in an event.
    pub(crate) fn send(&self, command: Command) {
        if let Err(error) = self.commands.try_send(command) {
            tracing::warn!(%error, "cannot send a command to the training thread");
        }
    }

    /// Builds the next group on a background thread while training continues, and sends the result
    /// as an event. Any earlier next group must have been aborted.
    pub(crate) fn prepare_next(&self, plan: SwitchPlan, abort: AbortHandle) {
        let Some(event_queue) = self.events.upgrade() else {
            return tracing::warn!(
                "cannot connect to the new set of workers: the training thread has exited"
            );
        };
        let builder = Arc::clone(&self.builder);
        let build = move || event_queue.send(Event::Membership(builder.build_next(plan, &abort)));
        if let Err(error) = Background::spawn("next-group", build) {
            tracing::warn!(%error, "cannot start the thread that connects to the new set of workers");
        }
    }

    /// Records that this attempt's next group is committed as `generation`. The switch happens once
    /// all members have armed it.
    pub(crate) fn arm_switch(&self, attempt: Attempt, generation: Generation) {
        self.builder.arm(attempt, generation);
    }

    /// Has the next steps recorded. The recording arrives as an event.
    pub(crate) fn record_profile(&self, request: v1::RecordProfile) {
        *self.profile_requests.slot() = Some(request);
    }

    /// Stops the thread and joins it. Abort the group first, or the thread keeps training.
    pub(crate) fn shut_down(mut self) {
        drop(self.commands);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the training thread panicked");
        }
    }
}

/// The timeouts of GPU collectives, given the job's step timeout.
pub fn gpu_timeouts(step_timeout_s: u32) -> GpuTimeouts {
    GpuTimeouts {
        connect: convoy_process::STARTUP_TIMEOUT.get(),
        // Longer than the step timeout, so that a stalled worker is evicted first.
        operation: 2 * Duration::from_secs(step_timeout_s.into()),
        allows_lag: false,
        abort: GPU_ABORT_TIMEOUT,
        // Exit, so that the agent starts a new incarnation.
        on_hang: Arc::new(|| {
            if let Err(error) = convoy_process::force_exit_after(Duration::ZERO) {
                tracing::error!(%error, "cannot force this worker to exit");
            }
        }),
    }
}
