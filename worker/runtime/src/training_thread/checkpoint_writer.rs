//! Writes this worker's slice (its part) of each checkpoint on a background thread while training
//! continues.
//!
//! Training waits only for a copy into a reused buffer; reordering, hashing and disk I/O happen in
//! the background. Failed writes are reported to the user and retried until superseded.
//!
//! At most one checkpoint is in flight. If another is due while any member is still writing, all
//! members skip it. They decide from the latest step's report, so they always agree.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use convoy_checkpoint::probe::StorageMode;
use convoy_checkpoint::{
    INHERITABLE_KEY, SAMPLE_ORDER_KEY, SliceIdentity, checkpoint_folder, write_slice,
};
use convoy_collective::{AbortHandle, CollectiveError};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, JobId, Rank, StepIndex};
use convoy_engine::EngineError;
use convoy_membership::DueCheckpoint;
use convoy_step::slice_copy::{SliceContent, SliceCopy};

use super::background::Background;
use super::events::EventQueue;
use super::load::LoadedJob;
use super::{Event, WrittenSlice};
use crate::write_retry::WriteRetry;

/// A checkpoint could not be started, or its thread failed. A permanent write error is reported as
/// [`Event::Failed`] instead.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error("could not start the thread that writes checkpoints: {0}")]
    NoThread(#[from] std::io::Error),
    #[error("{0}")]
    Panicked(#[source] Diagnostic),
    /// The group was aborted during the wait for a checkpoint, which is still being written.
    #[error(transparent)]
    Interrupted(#[from] CollectiveError),
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<SaveError> for Event {
    fn from(error: SaveError) -> Self {
        if let SaveError::Engine(error) = error {
            return error.into();
        }
        EngineError::fatal(error).into()
    }
}

/// Which workers write a checkpoint.
#[derive(Clone, Debug)]
pub(crate) enum Writers {
    /// Each rank writes its own slice into a shared folder.
    AllRanks,
    /// This worker writes the whole checkpoint into a shared folder.
    Alone,
    /// These ranks each write a full copy, since there is no shared folder.
    Copies(Vec<Rank>),
}

/// Writes a job's checkpoints, one at a time.
pub(super) struct CheckpointWriter {
    root: PathBuf,
    job: JobId,
    attempt: Attempt,
    writers: Writers,
    /// Metadata that describes how to use the model, stored in each slice.
    metadata: BTreeMap<String, String>,
    /// The step of the checkpoint that this group has restored, if any.
    pub(super) restored_step: Option<StepIndex>,
    /// The slice to write, as (rank, world size). `None` if other ranks write full copies.
    own_slice: Option<(Rank, u32)>,
    state: WriterState,
    /// The slice whose write was started last.
    latest: Option<SliceIdentity>,
    /// The number of skipped checkpoints.
    skipped: u64,
}

/// Tracks which thread owns the copy buffer.
enum WriterState {
    Idle(SliceCopy),
    /// The buffer is being allocated.
    Preparing(Background<SliceCopy>),
    /// A checkpoint is being written, or has been.
    Writing {
        step: StepIndex,
        thread: Background<SliceCopy>,
        /// Dropped to stop the retries when a newer checkpoint supersedes this one.
        retry_guard: Option<Sender<()>>,
    },
}

/// The parameters of one background write.
struct SliceTask {
    folder: PathBuf,
    identity: SliceIdentity,
    is_final: bool,
    writers: Writers,
    metadata: BTreeMap<String, String>,
}

impl CheckpointWriter {
    pub(super) fn new(loaded: &LoadedJob, job: JobId) -> Self {
        let root = loaded.spec.checkpoints.folder.clone();
        let mut metadata = loaded.job.model_metadata.clone();
        if let Some(order) = loaded.job.plan.sample_order {
            metadata.insert(SAMPLE_ORDER_KEY.to_owned(), order.to_string());
        }
        if loaded.spec.checkpoints.bucket.is_some() {
            metadata.insert(INHERITABLE_KEY.to_owned(), true.to_string());
        }
        Self {
            metadata,
            ..Self::with_root(root, job)
        }
    }

    fn with_root(root: PathBuf, job: JobId) -> Self {
        Self {
            root,
            job,
            attempt: Attempt::default(),
            writers: Writers::AllRanks,
            metadata: BTreeMap::new(),
            restored_step: None,
            own_slice: Some((Rank(0), 1)),
            state: WriterState::Idle(SliceCopy::default()),
            latest: None,
            skipped: 0,
        }
    }

    /// Sets the group for future checkpoints, and preallocates the buffer for this rank's slice.
    pub(super) fn set_group(
        &mut self,
        attempt: Attempt,
        (rank, world_size): (Rank, u32),
        storage_mode: StorageMode,
        slice_len: impl FnOnce(Rank, u32) -> usize,
    ) -> Result<(), SaveError> {
        self.attempt = attempt;
        self.writers = match storage_mode {
            StorageMode::SharedFolder => Writers::AllRanks,
            StorageMode::Copies(ranks) => Writers::Copies(ranks.to_vec()),
        };
        self.restored_step = None;
        self.own_slice = storage_mode.slice_of(rank, world_size);
        if let (WriterState::Idle(copy), Some((rank, world_size))) =
            (&mut self.state, self.own_slice)
        {
            let mut copy = std::mem::take(copy);
            let values = slice_len(rank, world_size);
            self.state = WriterState::Preparing(spawn(move || {
                copy.reserve(values);
                copy
            })?);
        }
        Ok(())
    }

    /// Makes this worker, of `rank` in the group of `attempt`, the only writer of future
    /// checkpoints.
    pub(super) fn write_alone(&mut self, attempt: Attempt, rank: Rank) {
        self.attempt = attempt;
        self.writers = match self.writers {
            Writers::AllRanks | Writers::Alone => Writers::Alone,
            Writers::Copies(_) => Writers::Copies(vec![rank]),
        };
        self.own_slice = Some((Rank(0), 1));
    }

    pub(super) fn latest_slice(&self) -> Option<&SliceIdentity> {
        self.latest.as_ref()
    }

    /// Whether a checkpoint is still being written.
    pub(super) fn is_writing(&self) -> bool {
        match &self.state {
            WriterState::Writing { thread, .. } => !thread.is_done(),
            WriterState::Idle(_) | WriterState::Preparing(_) => false,
        }
    }

    /// Copies this worker's slice and starts writing it. A regular checkpoint is skipped if any
    /// member is still writing. One that must be written waits until the previous one is durable
    /// or, after a write error, abandoned. `abort` ends the wait.
    pub(super) fn save(
        &mut self,
        due: DueCheckpoint,
        copy_slice: impl FnOnce(Rank, u32, &mut SliceCopy) -> Result<(), EngineError>,
        event_queue: EventQueue,
        abort: &AbortHandle,
    ) -> Result<(), SaveError> {
        if due.is_skipped() {
            self.skip(due);
            return Ok(());
        }
        let Some((rank, world_size)) = self.own_slice else {
            return Ok(());
        };
        // Stop retrying the previous checkpoint: this one supersedes it.
        if let WriterState::Writing { retry_guard, .. } = &mut self.state {
            *retry_guard = None;
        }
        let mut copy = self.take_buffer(abort)?;
        copy_slice(rank, world_size, &mut copy)?;
        let step = due.position.step;
        let identity = SliceIdentity {
            job: self.job.clone(),
            step,
            epoch: due.epochs,
            generation: due.position.generation,
            attempt: self.attempt,
            rank,
            world: world_size,
        };
        self.latest = Some(identity.clone());
        let slice = SliceTask {
            folder: checkpoint_folder(&self.root, &self.job, step),
            identity,
            is_final: due.is_final,
            writers: self.writers.clone(),
            metadata: self.metadata.clone(),
        };
        let label = format!("rank {rank}'s part of the checkpoint of step {step}");
        let retry = event_queue.write_errors.track_write(label);
        let (retry_guard, cancelled) = channel();
        let write = move || {
            // While this retries, training continues and further checkpoints are skipped.
            if let Some(event) = write_with_retry(slice, &copy.content(), retry, &cancelled) {
                event_queue.send(event);
            }
            copy
        };
        let (thread, retry_guard) = (spawn(write)?, Some(retry_guard));
        self.state = WriterState::Writing {
            step,
            thread,
            retry_guard,
        };
        Ok(())
    }

    fn skip(&mut self, due: DueCheckpoint) {
        self.skipped += 1;
        let last_step = match &self.state {
            WriterState::Writing { step, .. } => Some(step.0),
            WriterState::Idle(_) | WriterState::Preparing(_) => None,
        };
        tracing::warn!(
            step = due.position.step.0,
            newest_step = last_step,
            still_writing = due.writers,
            skipped = self.skipped,
            "checkpoint skipped because the previous one is still being written: use a faster \
             disk for checkpoints.folder, or save less often"
        );
    }

    /// Waits for the checkpoint in flight, or until `abort`. The write's result is sent as an
    /// event.
    pub(super) fn finish(&mut self, abort: &AbortHandle) -> Result<(), SaveError> {
        let copy = self.take_buffer(abort)?;
        self.state = WriterState::Idle(copy);
        Ok(())
    }

    /// Takes the buffer once the background thread is done with it. `abort` ends the wait.
    fn take_buffer(&mut self, abort: &AbortHandle) -> Result<SliceCopy, SaveError> {
        match &self.state {
            WriterState::Idle(_) => {}
            WriterState::Preparing(thread) | WriterState::Writing { thread, .. } => {
                thread.wait(abort)?
            }
        }
        match std::mem::replace(&mut self.state, WriterState::Idle(SliceCopy::default())) {
            WriterState::Idle(copy) => Ok(copy),
            WriterState::Preparing(thread) | WriterState::Writing { thread, .. } => {
                let bug = || Diagnostic::bug("the thread that writes checkpoints panicked");
                thread.join().map_err(|_| SaveError::Panicked(bug()))
            }
        }
    }
}

fn spawn(
    work: impl FnOnce() -> SliceCopy + Send + 'static,
) -> std::io::Result<Background<SliceCopy>> {
    Background::spawn("checkpoint", work)
}

/// Writes a slice, retrying disk errors until `cancelled` disconnects. Returns the event to send,
/// or `None` if cancelled.
fn write_with_retry(
    slice: SliceTask,
    content: &SliceContent<'_>,
    mut retry: WriteRetry,
    cancelled: &Receiver<()>,
) -> Option<Event> {
    let SliceTask {
        folder,
        identity,
        is_final,
        writers,
        metadata,
    } = slice;
    let record = loop {
        let error = match write_slice(&folder, &identity, &content.tensors, &metadata) {
            Ok(record) => break record,
            Err(error) => error,
        };
        let Some(pause) = retry.backoff_after(&error) else {
            let failure = convoy_engine::diagnose(&error, Code::CHECKPOINT_WRITE);
            return Some(Event::Failed(failure.context(format_args!(
                "rank {} could not write its part of the checkpoint of step {}",
                identity.rank, identity.step
            ))));
        };
        // Sleep until the next try. Nothing is ever sent on `cancelled`, so any result other than a
        // timeout means that `save` has dropped the `retry_guard`.
        if cancelled.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                step = identity.step.0,
                "abandoned a checkpoint in favour of a newer one"
            );
            return None;
        }
    };
    Some(Event::SliceWritten(WrittenSlice {
        generation: identity.generation,
        attempt: identity.attempt,
        step: identity.step,
        epochs: identity.epoch,
        slice: record,
        weights_sha256: content.weights_sha256,
        folder,
        is_final,
        writers,
    }))
}
