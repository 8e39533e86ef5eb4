//! Restores an engine's state from a checkpoint or, for a forked job, from its parent's state file.

use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_checkpoint::{
    Manifest, OwnedTensor, SAMPLE_ORDER_KEY, Spool, StoredCheckpoint, TensorView, WeightsFile,
};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Phase, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::spec::{BatchChange, ForkSpec, JobSpec, WeightsSource};
use convoy_engine::{Engine, EngineError, JobPlan, diagnose};
use convoy_step::state::Accounting;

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
        .map_err(|error| EngineError::Restore(diagnose(&error, Code::INVALID_CHECKPOINT)))?;
    // The empty prefix selects all tensors.
    engine.restore(stored.tensors("").collect())
}

/// Gives the engine of a fork the state of its parent. Does nothing for other jobs.
pub(super) fn restore_fork(
    spec: &JobSpec,
    plan: &JobPlan,
    engine: &mut dyn Engine,
) -> Result<(), Diagnostic> {
    let Some(fork) = &spec.fork else {
        return Ok(());
    };
    continue_parent(spec, fork, plan, engine).map_err(|error| Diagnostic {
        headline: fork.mismatch(error.headline).to_string(),
        ..error
    })
}

fn continue_parent(
    spec: &JobSpec,
    fork: &ForkSpec,
    plan: &JobPlan,
    engine: &mut dyn Engine,
) -> Result<(), Diagnostic> {
    let invalid = |headline| Diagnostic::error(Code::INVALID_VALUE, headline);
    // `convoy fork` stores the parent's state in a file and names it as `model.init`.
    let Some(WeightsSource::File(path)) = &spec.model.init else {
        return Err(invalid(
            "model.init must be the file that `convoy fork` wrote",
        ));
    };
    let parent_order = restore_file(path, fork, engine)
        .map_err(|error| diagnose(error.as_ref(), Code::STATE_MISMATCH))?;
    check_same_samples(parent_order, plan, fork.step)?;
    if engine.stopped_after().is_some() {
        let error = invalid("the script has stopped the training at this step");
        return Err(error.hint("fork an earlier checkpoint with --step"));
    }
    if let Some(change) = fork.own_change() {
        convert_accounting(spec, change, plan, engine);
    }
    let (counts, timeline) = (engine.state_counts(), plan.timeline);
    let (samples, best) = (counts.accounting.samples, counts.best);
    if timeline.phase_after_restore(StepIndex(fork.step), samples, best) == Phase::Finish {
        let hint = format!("raise {} or training.patience", spec.training.length_key());
        return Err(invalid("nothing is left to train").hint(hint));
    }
    if fork.step.is_multiple_of(timeline.steps_per_epoch) {
        return Ok(());
    }
    // `samples` counts the current epoch's samples, so 0 means that an epoch has just ended.
    if samples == 0 {
        // The checkpoint was written after the evaluation of a short last epoch.
        let headline = "training can't continue from the end of a last epoch that was cut short";
        return Err(invalid(headline).hint("fork an earlier checkpoint with --step"));
    }
    check_order(spec, plan, StepIndex(fork.step), counts.accounting)
}

/// Gives the engine the sums that the fork's own batches have at the fork point.
fn convert_accounting(
    spec: &JobSpec,
    change: &BatchChange,
    plan: &JobPlan,
    engine: &mut dyn Engine,
) {
    if engine.state_counts().accounting.samples == 0 {
        // The parent has evaluated its epoch.
        return;
    }
    let step = StepIndex(change.new_step);
    let has_ended_epoch = change.old_step.is_multiple_of(change.old_steps_per_epoch);
    if !has_ended_epoch && step.0.is_multiple_of(plan.timeline.steps_per_epoch) {
        // The fork begins the epoch again.
        engine.set_accounting(Accounting::default());
    } else if has_ended_epoch || plan.samples.counts_draws_at(step) {
        let EpochSums {
            samples, hash_sum, ..
        } = plan.samples.sums_until(step, spec.training.seed);
        engine.set_accounting(Accounting { samples, hash_sum });
    }
}

/// Checks that the samples that the parent has `trained` on in an unfinished epoch are those that
/// the fork's own order puts before `step`.
fn check_order(
    spec: &JobSpec,
    plan: &JobPlan,
    step: StepIndex,
    trained: Accounting,
) -> Result<(), Diagnostic> {
    let planned = plan.samples.sums_until(step, spec.training.seed);
    let hash_sum = plan.streamed_fork_sum.unwrap_or(planned.hash_sum);
    if (trained.samples, trained.hash_sum) == (planned.samples, hash_sum) {
        return Ok(());
    }
    let headline = format!(
        "it would read epoch {} in another order, and so repeat some of the {} samples before \
         step {step} and leave out others",
        planned.epoch.next(),
        trained.samples
    );
    let cause = "the order depends on the seed and the batches, and for streamed data also on the \
                 data shards, the sizes of the samples and the index files";
    Err(Diagnostic::error(Code::DATA_MISMATCH, headline)
        .cause(cause)
        .hint("fork a checkpoint at the end of an epoch with --step")
        .hint("or restore the original data and settings"))
}

/// Within a pass, the indexes that are left must still mean the samples that the parent left.
fn check_same_samples(
    parent_order: Option<String>,
    plan: &JobPlan,
    step: u64,
) -> Result<(), Diagnostic> {
    let pass_steps = plan.samples.pass.steps();
    let orders = parent_order.zip(plan.sample_order);
    let is_same = orders.is_none_or(|(parent, own)| parent == own.to_string());
    if is_same || step.is_multiple_of(pass_steps) {
        return Ok(());
    }
    let headline = format!(
        "the data has changed, so after step {step} it would read the current pass in another \
         order, repeating some samples and leaving out others"
    );
    Err(Diagnostic::error(Code::DATA_MISMATCH, headline)
        .hint("fork a checkpoint at the end of a pass over the data with --step")
        .hint("or restore the original data, or start a new job from the weights"))
}

/// Returns the hash of the parent's order of samples, if its checkpoint has one.
fn restore_file(
    path: &Path,
    fork: &ForkSpec,
    engine: &mut dyn Engine,
) -> anyhow::Result<Option<String>> {
    let file = WeightsFile::open(path)?;
    anyhow::ensure!(
        file.metadata("job") == Some(&fork.job)
            && file.metadata("step") == Some(&fork.parent_step().to_string()),
        "model.init does not contain the parent job's state after step {}",
        fork.parent_step()
    );
    let order = file.metadata(SAMPLE_ORDER_KEY).map(str::to_owned);
    engine.restore(StateFile::read(file)?.tensors().collect())?;
    Ok(order)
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
