//! Reads the state of a checkpoint back, or that which a fork begins with.

use std::path::{Path, PathBuf};

use convoy_checkpoint::{CheckpointError, Manifest, StoredCheckpoint, TensorView, WeightsFile};
use convoy_common::course::Course;
use convoy_common::ids::{Phase, StepIndex};
use convoy_common::spec::{ForkMisfit, ForkSpec, JobSpec, WeightsSource};
use convoy_training::{HostTensor, RestoreError, Snapshot, Trainer, TrainingError};

/// A committed checkpoint and where it lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) manifest: Manifest,
    pub(crate) folder: PathBuf,
}

/// Why a checkpoint was not read; the trainer is what it was.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Stored(#[from] CheckpointError),
    #[error(transparent)]
    State(#[from] RestoreError),
}

/// Makes the trainer what it was when the checkpoint was written.
///
/// # Errors
/// The inner one if the checkpoint can't be read, or is none of this job: then nothing is changed. The outer one if libtorch fails.
pub(super) fn restore(
    checkpoint: &Checkpoint,
    trainer: &mut Trainer,
) -> Result<Result<(), Unreadable>, TrainingError> {
    let snapshot = match read(checkpoint) {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err(error.into())),
    };
    match trainer.restore(&snapshot) {
        Ok(()) => Ok(Ok(())),
        Err(TrainingError::Restore(error)) => Ok(Err(error.into())),
        Err(error) => Err(error),
    }
}

fn read(Checkpoint { manifest, folder }: &Checkpoint) -> Result<Snapshot, CheckpointError> {
    let stored = StoredCheckpoint::open(folder, manifest)?;
    let tensor = |tensor: TensorView<'_>| HostTensor {
        name: tensor.name.to_owned(),
        dtype: tensor.dtype,
        shape: tensor.shape.to_vec(),
        bytes: tensor.bytes.to_vec(),
    };
    Ok(Snapshot {
        tensors: stored.tensors("").map(tensor).collect(),
    })
}

/// Gives the trainer of a fork the state of its parent. Does nothing for other jobs.
pub(super) fn inherit(
    spec: &JobSpec,
    course: Course,
    trainer: &mut Trainer,
) -> Result<(), ForkMisfit> {
    let Some(fork) = &spec.fork else {
        return Ok(());
    };
    let misfit = |error: anyhow::Error| fork.misfit(format!("{error:#}"));
    let Some(WeightsSource::File(path)) = &spec.model.init else {
        return Err(fork.misfit("model.init must be the file that `convoy fork` wrote".to_owned()));
    };
    let snapshot = read_state(path, fork).map_err(misfit)?;
    trainer
        .restore(&snapshot)
        .map_err(|error| misfit(error.into()))?;
    let (samples, best) = (trainer.accounting().samples, trainer.best_evaluation());
    if course.phase_restored(StepIndex(fork.step), samples, best) == Phase::Finish {
        let reason = "nothing is left to train: raise training.epochs or training.patience";
        return Err(fork.misfit(reason.to_owned()));
    }
    Ok(())
}

fn read_state(path: &Path, fork: &ForkSpec) -> anyhow::Result<Snapshot> {
    let mut file = WeightsFile::open(path)?;
    anyhow::ensure!(
        file.metadata("job") == Some(&fork.job)
            && file.metadata("step") == Some(&fork.step.to_string()),
        "model.init is not its state after step {}",
        fork.step
    );
    let mut tensors = Vec::new();
    for name in Vec::from_iter(file.tensors().map(|tensor| tensor.name.to_owned())) {
        let tensor = file.read(&name)?;
        tensors.push(HostTensor {
            name,
            dtype: tensor.dtype,
            shape: tensor.shape,
            bytes: tensor.bytes,
        });
    }
    Ok(Snapshot { tensors })
}
