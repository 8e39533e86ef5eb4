//! Writes the own slice of each checkpoint on a thread of its own, while training goes on.
//!
//! Training waits for a copy into memory that is kept between two checkpoints; order, digests and disk are the thread's. What a disk does
//! not take is tried again for as long as it is wanted, and whoever looks at the job is told.
//! At most one checkpoint is in flight. Where one is due while some member still writes, all members leave it out: they know
//! from the newest step's report, so that they agree, and none writes a slice that others don't.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use convoy_checkpoint::probe::StorageMode;
use convoy_checkpoint::{NETWORK_KEY, SliceIdentity, checkpoint_folder, describe, write_slice};
use convoy_collective::{AbortHandle, CollectiveError};
use convoy_common::ids::{Attempt, JobId, Rank, StepIndex};
use convoy_membership::DueCheckpoint;
use convoy_training::{SliceContent, SliceCopy, Trainer};

use super::background::Background;
use super::load::Loaded;
use super::teller::Events;
use super::{Event, WrittenSlice};
use crate::room::Patience;

/// A checkpoint could not be begun, or its thread broke. A slice that can never be written is an [`Event::Failed`].
#[derive(Debug, thiserror::Error)]
pub(super) enum SavingError {
    #[error("could not start the thread that writes checkpoints: {0}")]
    NoThread(#[from] std::io::Error),
    #[error("the thread that writes checkpoints panicked")]
    Panicked,
    /// The group ended while a checkpoint was waited for, which is still being written.
    #[error(transparent)]
    Interrupted(#[from] CollectiveError),
}

/// The checkpoints of a job, of which at most one is being written.
pub(super) struct Saving {
    root: PathBuf,
    job: JobId,
    attempt: Attempt,
    keeping: StorageMode,
    /// How to use the model.
    description: BTreeMap<String, String>,
    /// Whether slices say it: two copies must have the same bytes, whoever writes them.
    pub(super) describes: bool,
    /// The slice to write, as of which rank of how many; none where others keep all of it.
    share: Option<(Rank, u32)>,
    writer: Writer,
    /// Checkpoints that were left out.
    skipped: u64,
}

/// Who has the memory.
enum Writer {
    Idle(SliceCopy),
    /// Room is made for the first copy.
    Preparing(Background<SliceCopy>),
    /// A checkpoint is written, or was.
    Writing {
        step: StepIndex,
        thread: Background<SliceCopy>,
        /// Dropped when a newer one takes its place: then it is not tried again.
        wanted: Option<Sender<()>>,
    },
}

/// What a thread writes.
struct Slice {
    folder: PathBuf,
    identity: SliceIdentity,
    is_final: bool,
    copy_ranks: Vec<Rank>,
    description: BTreeMap<String, String>,
}

impl Saving {
    pub(super) fn new(loaded: &Loaded) -> Self {
        let root = loaded.spec.checkpoints.folder.clone();
        Self {
            description: description(loaded),
            ..Self::below(root, loaded.me.job.clone())
        }
    }

    fn below(root: PathBuf, job: JobId) -> Self {
        Self {
            root,
            job,
            attempt: Attempt::default(),
            keeping: StorageMode::SharedFolder,
            description: BTreeMap::new(),
            describes: true,
            share: Some((Rank(0), 1)),
            writer: Writer::Idle(SliceCopy::default()),
            skipped: 0,
        }
    }

    /// From now on slices belong to this group, of which this is member `rank` of `world`.
    pub(super) fn enter(
        &mut self,
        attempt: Attempt,
        (rank, world): (Rank, u32),
        keeping: StorageMode,
        trainer: &Trainer,
    ) -> Result<(), SavingError> {
        (self.attempt, self.keeping) = (attempt, keeping);
        self.share = keeping.slice_of(rank, world);
        if let (Writer::Idle(copy), Some((rank, world))) = (&mut self.writer, self.share) {
            let mut copy = std::mem::take(copy);
            let values = trainer.slice_len(rank, world);
            self.writer = Writer::Preparing(spawn(move || {
                copy.reserve(values);
                copy
            })?);
        }
        Ok(())
    }

    /// Whether a checkpoint is still being written.
    pub(super) fn is_writing(&self) -> bool {
        match &self.writer {
            Writer::Writing { thread, .. } => !thread.is_done(),
            Writer::Idle(_) | Writer::Preparing(_) => false,
        }
    }

    /// Copies the own part of the state and starts to write it; the final one after the one before is durable, or given up where its disk
    /// does not take it. Any other is left out if some member is still at the one before. Waits no longer than the group stands.
    pub(super) fn save(
        &mut self,
        due: DueCheckpoint,
        trainer: &Trainer,
        events: Events,
        abort: &AbortHandle,
    ) -> Result<(), SavingError> {
        if due.is_skipped() {
            self.skip(due);
            return Ok(());
        }
        let Some((rank, world)) = self.share else {
            return Ok(());
        };
        if let Writer::Writing { wanted, .. } = &mut self.writer {
            *wanted = None;
        }
        let mut copy = self.take_memory(abort)?;
        trainer.copy_slice(rank, world, &mut copy);
        let step = due.position.step;
        let identity = SliceIdentity {
            job: self.job.clone(),
            step,
            epoch: due.epochs,
            generation: due.position.generation,
            attempt: self.attempt,
            rank,
            world,
        };
        let copy_ranks = match self.keeping {
            StorageMode::SharedFolder => Vec::new(),
            StorageMode::Copies(keepers) => keepers.to_vec(),
        };
        let slice = Slice {
            folder: checkpoint_folder(&self.root, &self.job, step),
            identity,
            is_final: due.is_final,
            copy_ranks,
            description: if self.describes {
                self.description.clone()
            } else {
                BTreeMap::new()
            },
        };
        let what = format!("rank {rank}'s part of the checkpoint of step {step}");
        let patience = events.unwritten.patience(what);
        let (wanted, until) = channel();
        let write = move || {
            // While this waits, checkpoints that are due are left out, and training goes on.
            if let Some(event) = written(slice, &copy.content(), patience, &until) {
                events.tell(event);
            }
            copy
        };
        let (thread, wanted) = (spawn(write)?, Some(wanted));
        self.writer = Writer::Writing {
            step,
            thread,
            wanted,
        };
        Ok(())
    }

    fn skip(&mut self, due: DueCheckpoint) {
        self.skipped += 1;
        let own = match &self.writer {
            Writer::Writing { step, .. } => Some(step.0),
            Writer::Idle(_) | Writer::Preparing(_) => None,
        };
        tracing::warn!(
            step = due.position.step.0,
            newest_step = own,
            still_writing = due.writers,
            skipped = self.skipped,
            "a checkpoint is left out: the one before is still being written; a faster checkpoints.folder, or a longer time \
             between two checkpoints, would help"
        );
    }

    /// Waits for the checkpoint in flight, no longer than the group stands; whether it was written is told in an event.
    pub(super) fn finish(&mut self, abort: &AbortHandle) -> Result<(), SavingError> {
        let copy = self.take_memory(abort)?;
        self.writer = Writer::Idle(copy);
        Ok(())
    }

    /// The memory, once nobody has it. Waits no longer than the group stands.
    fn take_memory(&mut self, abort: &AbortHandle) -> Result<SliceCopy, SavingError> {
        match &self.writer {
            Writer::Idle(_) => {}
            Writer::Preparing(thread) | Writer::Writing { thread, .. } => thread.wait(abort)?,
        }
        match std::mem::replace(&mut self.writer, Writer::Idle(SliceCopy::default())) {
            Writer::Idle(copy) => Ok(copy),
            Writer::Preparing(thread) | Writer::Writing { thread, .. } => {
                thread.join().map_err(|_| SavingError::Panicked)
            }
        }
    }
}

/// What every file with the model says about it.
fn description(loaded: &Loaded) -> BTreeMap<String, String> {
    let model = loaded.trained_model();
    let mut description = model.as_ref().map(describe).unwrap_or_default();
    let own = loaded.trainer.custom_network_json();
    description.extend(own.map(|json| (NETWORK_KEY.to_owned(), json.to_owned())));
    description
}

fn spawn(
    work: impl FnOnce() -> SliceCopy + Send + 'static,
) -> std::io::Result<Background<SliceCopy>> {
    Background::spawn("checkpoint", work)
}

/// Writes a slice, and tries again while the disk does not take it, until nobody wants it any more. What there is to tell of it.
fn written(
    slice: Slice,
    content: &SliceContent<'_>,
    mut patience: Patience,
    until: &Receiver<()>,
) -> Option<Event> {
    let Slice {
        folder,
        identity,
        is_final,
        copy_ranks,
        description,
    } = slice;
    let record = loop {
        let error = match write_slice(&folder, &identity, &content.tensors, &description) {
            Ok(record) => break record,
            Err(error) => error,
        };
        let Some(pause) = patience.pause_after(&error) else {
            let reason = format!(
                "rank {} could not write its slice of the checkpoint of step {}: {error}",
                identity.rank, identity.step
            );
            return Some(Event::Failed { reason });
        };
        if until.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                step = identity.step.0,
                "a checkpoint is given up for a newer one"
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
        copy_ranks,
    }))
}
