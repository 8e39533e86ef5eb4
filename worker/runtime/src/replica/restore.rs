//! Restores an engine's state from a checkpoint or, for a forked job, from its parent's state file.

use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_checkpoint::{Manifest, OwnedTensor, Spool, StoredCheckpoint, TensorView, WeightsFile};
use convoy_common::ids::{Phase, StepIndex};
use convoy_common::spec::{ForkMismatch, ForkSpec, JobSpec, WeightsSource};
use convoy_common::timeline::JobTimeline;
use convoy_engine::{Engine, EngineError};

/// A committed checkpoint and its folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) manifest: Manifest,
    pub(crate) folder: PathBuf,
}

/// Restores the engine from `checkpoint`.
///
/// # Errors
/// [`EngineError::Restore`] if the checkpoint is unreadable or does not match this job.
pub(super) fn restore(checkpoint: &Checkpoint, engine: &mut dyn Engine) -> Result<(), EngineError> {
    let stored = StoredCheckpoint::open(&checkpoint.folder, &checkpoint.manifest)
        .map_err(|error| EngineError::Restore(error.to_string()))?;
    // The empty prefix selects all tensors.
    engine.restore(stored.tensors("").collect())
}

/// Gives the engine of a fork the state of its parent. Does nothing for other jobs.
pub(super) fn restore_fork(
    spec: &JobSpec,
    timeline: JobTimeline,
    engine: &mut dyn Engine,
) -> Result<(), ForkMismatch> {
    let Some(fork) = &spec.fork else {
        return Ok(());
    };
    // `convoy fork` stores the parent's state in a file and names it as `model.init`.
    let mismatch = |error: anyhow::Error| fork.mismatch(format!("{error:#}"));
    let Some(WeightsSource::File(path)) = &spec.model.init else {
        return Err(
            fork.mismatch("model.init must be the file that `convoy fork` wrote".to_owned())
        );
    };
    restore_file(path, fork, engine).map_err(mismatch)?;
    let counts = engine.state_counts();
    let (samples, best) = (counts.accounting.samples, counts.best);
    if timeline.phase_after_restore(StepIndex(fork.step), samples, best) == Phase::Finish {
        let key = spec.training.length_key();
        let reason = format!("nothing is left to train: raise {key} or training.patience");
        return Err(fork.mismatch(reason));
    }
    // `samples` counts the current epoch's samples, so 0 means that an epoch has just ended.
    if samples == 0 && !fork.step.is_multiple_of(timeline.steps_per_epoch) {
        // The checkpoint was written after the evaluation of a short last epoch.
        let reason = "training can't continue from the end of a last epoch that was cut short; fork an earlier checkpoint with --step";
        return Err(fork.mismatch(reason.to_owned()));
    }
    Ok(())
}

fn restore_file(path: &Path, fork: &ForkSpec, engine: &mut dyn Engine) -> anyhow::Result<()> {
    let file = WeightsFile::open(path)?;
    anyhow::ensure!(
        file.metadata("job") == Some(&fork.job)
            && file.metadata("step") == Some(&fork.step.to_string()),
        "model.init does not contain the parent job's state after step {}",
        fork.step
    );
    Ok(engine.restore(StateFile::read(file)?.tensors().collect())?)
}

/// All tensors of a state file, in one buffer.
pub(super) struct StateFile {
    spool: Spool,
    /// Each tensor's description, and the range of `spool` that holds its bytes.
    tensors: Vec<(OwnedTensor, Range<usize>)>,
}

impl StateFile {
    pub(super) fn read(mut file: WeightsFile) -> anyhow::Result<Self> {
        let mut spool = Spool::new(usize::try_from(file.path().metadata()?.len())?);
        let (mut tensors, mut filled) = (Vec::new(), 0);
        for name in Vec::from_iter(file.tensors().map(|tensor| tensor.name.to_owned())) {
            let mut tensor = file.read(&name)?;
            let values = std::mem::take(&mut tensor.bytes);
            let range = filled..filled + values.len();
            filled = range.end;
            spool.write(|bytes| bytes[range.clone()].copy_from_slice(&values));
            tensors.push((tensor, range));
        }
        Ok(Self { spool, tensors })
    }

    pub(super) fn tensors(&self) -> impl Iterator<Item = TensorView<'_>> {
        self.tensors.iter().map(|(tensor, range)| TensorView {
            name: &tensor.name,
            dtype: tensor.dtype,
            shape: &tensor.shape,
            bytes: &self.spool.bytes()[range.clone()],
        })
    }
}
