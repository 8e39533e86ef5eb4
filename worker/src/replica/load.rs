//! Loads a job's data, model and optimizer from its spec, so that the worker is ready to join a
//! group.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use convoy_common::best::{RankingMetric, UnknownMetric};
use convoy_common::ids::{Generation, StepIndex, WorkerRef};
use convoy_common::metrics;
use convoy_common::order::dataset_hash_sum;
use convoy_common::partition::{EpochPlan, PlanError};
use convoy_common::spec::{
    Balance, ClassWeightsMismatch, JobSpec, NetworkSource, Precision, Reproducibility,
};
use convoy_common::timeline::JobTimeline;
use convoy_common::trained::{TrainedModel, TrainedTask};
use convoy_data::{BalancedEpochs, DataError, Files, Splits, balanced_weights, image_input};
use convoy_membership::Agenda;
use convoy_torch::DeviceType;
use convoy_training::{Accounting, Trainer, TrainingError};

use crate::trainer_spec::{BatchGeometry, trainer_spec};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Fork(#[from] convoy_common::spec::ForkMismatch),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Classes(#[from] ClassWeightsMismatch),
    #[error(transparent)]
    Metric(#[from] UnknownMetric),
    #[error("model.file: {0}")]
    Network(#[from] convoy_network::NetworkError),
    #[error(transparent)]
    Key(#[from] convoy_common::task::MisplacedKey),
    #[error(transparent)]
    TooManyToMeasure(#[from] convoy_metrics::TooManySamples),
    #[error(transparent)]
    Training(#[from] TrainingError),
}

/// Everything a job needs that does not depend on the group.
pub(crate) struct LoadedJob {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) me: WorkerRef,
    pub(crate) splits: Splits,
    /// Set if epochs use class-balanced sampling instead of visiting each sample once.
    pub(crate) balanced: Option<Arc<BalancedEpochs>>,
    pub(crate) plan: EpochPlan,
    pub(crate) timeline: JobTimeline,
    /// The metric that selects the best epoch.
    pub(crate) ranking: RankingMetric,
    /// The names of all evaluation metrics.
    pub(crate) metric_names: Vec<String>,
    /// The expected sample count and hash sum of a complete epoch.
    pub(crate) full_epoch: Accounting,
    pub(crate) trainer: Trainer,
}

impl LoadedJob {
    /// The agenda at the start of the job. A fork starts at its parent's step.
    pub(super) fn agenda(&self) -> Agenda {
        let (mut agenda, trainer) = (Agenda::new(self.timeline), &self.trainer);
        if let Some(fork) = &self.spec.fork {
            let (samples, best) = (trainer.accounting().samples, trainer.best_evaluation());
            agenda.restore(Generation(0), StepIndex(fork.step), samples, best);
        }
        agenda
    }

    /// The model metadata that checkpoints store for later use.
    pub(crate) fn trained_model(&self) -> Option<TrainedModel> {
        let (model, train) = (&self.spec.model, &self.splits.train);
        let numbered_classes = || {
            (0..train.classes())
                .map(|class| class.to_string())
                .collect()
        };
        let names = train.class_names();
        Some(TrainedModel {
            network: match model.network() {
                NetworkSource::BuiltIn(name) => Some(name),
                NetworkSource::File(_) => None,
            },
            stem: model.stem,
            task: TrainedTask::from_spec(model),
            classes: if names.is_empty() {
                numbered_classes()
            } else {
                names.to_vec()
            },
            images: image_input(&self.spec.data, train.shape())?,
        })
    }
}

/// Opens the dataset, plans the epochs and builds the trainer. A fork also gets its parent's state.
pub(crate) fn load(
    spec: Arc<JobSpec>,
    files: &Files,
    me: WorkerRef,
    device_type: DeviceType,
) -> Result<LoadedJob, LoadError> {
    let threads = i32::try_from(spec.training.threads_per_worker).unwrap_or(i32::MAX);
    tch::set_num_threads(threads);
    // The CPU canary always needs deterministic kernels. A GPU in "fast" must not use them: unfused
    // attention may not fit in its memory.
    let is_fast_gpu =
        device_type.is_gpu() && spec.training.reproducibility == Reproducibility::Fast;
    convoy_torch::use_deterministic_kernels(!is_fast_gpu).map_err(TrainingError::from)?;
    let splits = open_splits(&spec, files)?;
    let samples = splits.train.len() as u64;
    let plan = EpochPlan::new(
        samples,
        u64::from(spec.training.global_batch),
        spec.data_shards(),
    )?;
    let timeline = job_timeline(&spec, plan.steps());
    spec.check_fork(samples, plan.steps())?;
    let mut trainer = build_trainer(&spec, &splits, timeline, device_type)?;
    super::restore::restore_fork(&spec, timeline, &mut trainer)?;
    trainer.cache_features(usize::try_from(plan.largest_shard()).unwrap_or(usize::MAX))?;
    let full_epoch = Accounting {
        samples,
        hash_sum: dataset_hash_sum(samples),
    };
    tracing::info!(
        samples,
        steps_per_epoch = plan.steps(),
        threads,
        "data and model are loaded"
    );
    let metric_names = metrics::names(trainer.task(), trainer.metric_names());
    Ok(LoadedJob {
        ranking: RankingMetric::from_spec(&spec.training, &metric_names)?,
        metric_names,
        balanced: balanced_epochs(&spec, &splits)?,
        spec,
        me,
        splits,
        plan,
        timeline,
        full_epoch,
        trainer,
    })
}

/// Opens the dataset with the inputs and targets that the network declares.
fn open_splits(spec: &JobSpec, files: &Files) -> Result<Splits, LoadError> {
    let task = convoy_network::model_task(&spec.model)?;
    let memory = std::env::var(convoy_data::MEMORY_VARIABLE).ok();
    let memory = memory.and_then(|bytes| bytes.parse().ok());
    let cached_files = files.with_image_cache(spec.training.image_cache_bytes(memory));
    let splits = cached_files.open(&spec.data, spec.model.classes, task.as_ref())?;
    if let Some(task) = &task {
        task.check_spec(spec)?;
        convoy_metrics::MetricAccumulator::new(task).check_samples(splits.largest_evaluation())?;
    }
    files.check_skipping(&spec.data, spec.model.classes, task.as_ref(), &splits)?;
    Ok(splits)
}

/// The replica's model and optimizer.
pub(super) fn build_trainer(
    spec: &JobSpec,
    splits: &Splits,
    timeline: JobTimeline,
    device_type: DeviceType,
) -> Result<Trainer, LoadError> {
    if device_type.is_gpu() && spec.training.precision == Precision::Tf32 {
        convoy_torch::allow_tf32(true).map_err(TrainingError::from)?;
    }
    let mut model = spec.model_for(splits.train.classes())?;
    // A fork's `model.init` is a full training state, which is restored separately.
    if spec.fork.is_some() {
        model.init = None;
    }
    let batch_geometry = BatchGeometry {
        shape: splits.train.shape(),
        steps_per_epoch: timeline.steps_per_epoch,
        shard_samples: (splits.train.len() as u64)
            .div_ceil(timeline.steps_per_epoch * u64::from(spec.data_shards())),
    };
    let mut trainer_spec = trainer_spec(spec, model, batch_geometry, device_type);
    trainer_spec.class_names = splits.train.class_names().to_vec();
    if spec.training.balance_classes == Balance::Weights {
        trainer_spec.class_weights = balanced_weights(&*splits.train)?;
    }
    let mut trainer = Trainer::new(trainer_spec)?;
    if let Some(epochs) = spec.model.freeze_epochs {
        trainer.unfreeze_at(StepIndex(u64::from(epochs) * timeline.steps_per_epoch));
    }
    if let Some(epsilon) = spec.training.adversarial_epsilon {
        let (mean, std) =
            convoy_data::mean_and_std(splits.train.shape(), &spec.data.mean, &spec.data.std);
        trainer.train_adversarially(epsilon, &mean, &std)?;
    }
    if timeline.patience.is_some() {
        trainer.track_best_evaluation();
    }
    log_starting_weights(&trainer);
    Ok(trainer)
}

fn balanced_epochs(
    spec: &JobSpec,
    splits: &Splits,
) -> Result<Option<Arc<BalancedEpochs>>, DataError> {
    match spec.training.balance_classes {
        Balance::Sampling => {
            let epochs = BalancedEpochs::new(&*splits.train, spec.training.seed)?;
            Ok(Some(Arc::new(epochs)))
        }
        Balance::None | Balance::Weights => Ok(None),
    }
}

fn job_timeline(spec: &JobSpec, steps_per_epoch: u64) -> JobTimeline {
    JobTimeline {
        steps_per_epoch,
        epochs: spec.training.epochs,
        checkpoint_every_epochs: spec.checkpoints.every_epochs,
        checkpoint_every_steps: spec
            .checkpoints
            .every_steps
            .and_then(|steps| NonZeroU64::new(steps.into())),
        patience: spec.training.patience.and_then(NonZeroU32::new),
    }
}

fn log_starting_weights(trainer: &Trainer) {
    let Some(start) = trainer.starting_weights() else {
        return;
    };
    let (file, taken) = (start.file.display(), &start.fit);
    tracing::info!(%file, %taken, "weights start from model.init");
}
