//! Loads a job's data, network and optimizer from its spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_checkpoint::{NETWORK_KEY, describe};
use convoy_common::diagnostic::Code;
use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::metrics;
use convoy_common::schedule::Schedule;
use convoy_common::spec::{Balance, JobSpec, NetworkSource, Precision, Reproducibility};
use convoy_common::trained::{TrainedModel, TrainedTask};
use convoy_data::{BalancedEpochs, Files, balanced_weights, image_input};
use convoy_engine::{Engine, EngineError, EngineLoader, JobDescription, JobPlan, Readers};
use convoy_graph_training::Trainer;
use convoy_metrics::MetricAccumulator;
use convoy_torch::DeviceType;

use crate::AllreduceBench;
use crate::engine::{GraphEngine, engine_error};
use crate::timed_products::measure_gflops;
use crate::trainer_spec::{BatchGeometry, trainer_spec};

/// Caps a classifier's evaluation batch, because larger batches outgrow the CPU's caches and are no
/// faster. Other tasks evaluate in batches the size of a data shard, because their loss may depend
/// on the batch size.
const MAX_EVALUATION_BATCH: u64 = 250;

/// Loads a [`GraphEngine`] onto this type of device.
pub struct GraphLoader(pub DeviceType);

impl EngineLoader for GraphLoader {
    fn is_on_gpu(&self) -> bool {
        self.0.is_gpu()
    }

    fn load(
        &self,
        spec: &Arc<JobSpec>,
        files: &Files,
    ) -> Result<(Box<dyn Engine>, JobDescription), EngineError> {
        let device_type = self.0;
        let engine = GraphEngine::load(Arc::clone(spec), files, device_type)?;
        let description = JobDescription {
            plan: engine.plan,
            dataset: engine.readers.fingerprint.clone(),
            metric_names: metrics::names(engine.trainer.task(), engine.trainer.metric_names()),
            class_names: engine.readers.splits.train.class_names().to_vec(),
            model_metadata: engine.model_metadata(),
            allreduce_timer: Some(Box::new(move |group, elements| {
                Box::new(AllreduceBench::new(group, device_type, elements))
            })),
            compute_timer: Some(Box::new(move |duration| {
                measure_gflops(device_type, duration)
            })),
        };
        Ok((Box::new(engine), description))
    }
}

impl GraphEngine {
    /// Opens the dataset, plans the epochs and builds the trainer.
    pub fn load(
        spec: Arc<JobSpec>,
        files: &Files,
        device_type: DeviceType,
    ) -> Result<Self, EngineError> {
        let threads = i32::try_from(spec.training.threads_per_worker).unwrap_or(i32::MAX);
        tch::set_num_threads(threads);
        // On a CPU, the numerics check (see `canary`) always needs deterministic kernels. A GPU
        // with `reproducibility = "fast"` must not use them, because unfused attention may not fit
        // in its memory.
        let is_fast_gpu =
            device_type.is_gpu() && spec.training.reproducibility == Reproducibility::Fast;
        convoy_torch::use_deterministic_kernels(!is_fast_gpu).map_err(EngineError::fatal)?;

        let readers = open_readers(&spec, files, device_type)?;
        let mut plan = readers.plan(&spec)?;
        let mut trainer = build_trainer(&spec, &readers, &plan, device_type)?;
        let shard_samples = plan.samples.pass.largest_shard();
        trainer
            .cache_features(usize::try_from(shard_samples).unwrap_or(usize::MAX))
            .map_err(engine_error)?;
        if trainer.task().is_classifier {
            plan.evaluation.micro_batch = shard_samples.min(MAX_EVALUATION_BATCH);
        }
        Ok(Self {
            schedule: Schedule::from_spec(&spec, plan.timeline.steps_per_epoch),
            spec,
            readers,
            plan,
            trainer,
            batches: None,
            backup: None,
            latest_step: StepIndex(0),
        })
    }

    fn model_metadata(&self) -> BTreeMap<String, String> {
        let model = self.trained_model();
        let mut metadata = model.as_ref().map(describe).unwrap_or_default();
        let network = self.trainer.custom_network_json();
        metadata.extend(network.map(|json| (NETWORK_KEY.to_owned(), json.to_owned())));
        metadata
    }

    /// The model metadata that checkpoints store for later use.
    fn trained_model(&self) -> Option<TrainedModel> {
        let (model, train) = (&self.spec.model, &self.readers.splits.train);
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
            images: image_input(&self.readers.data, train.shape())?,
        })
    }
}

/// Opens the dataset with the inputs and targets that the network declares.
fn open_readers(
    spec: &JobSpec,
    files: &Files,
    device_type: DeviceType,
) -> Result<Readers, EngineError> {
    let task = convoy_network::model_task(&spec.model).map_err(|error| {
        let mut error = convoy_engine::diagnose(&error, Code::INVALID_MODEL);
        error.headline.insert_str(0, "model.file: ");
        EngineError::Fatal(error)
    })?;
    let mut readers = Readers::open(spec, files, task.as_ref(), device_type.is_gpu())?;
    if let Some(task) = &task {
        MetricAccumulator::new(task)
            .check_samples(readers.splits.largest_evaluation())
            .map_err(EngineError::fatal)?;
    }
    readers.layout = convoy_graph_training::layout(spec.training.memory_format);
    if device_type.is_gpu() {
        readers.pin = Some(convoy_graph_training::pin_batch);
    }
    if spec.training.balance_classes == Balance::Sampling {
        let epochs = BalancedEpochs::new(&*readers.splits.train, spec.training.seed);
        readers.balanced = Some(Arc::new(epochs.map_err(EngineError::fatal)?));
    }
    Ok(readers)
}

/// Builds this worker's model and optimizer.
pub fn build_trainer(
    spec: &JobSpec,
    readers: &Readers,
    plan: &JobPlan,
    device_type: DeviceType,
) -> Result<Trainer, EngineError> {
    let Readers { splits, data, .. } = readers;
    if device_type.is_gpu() && spec.training.precision == Precision::Tf32 {
        convoy_torch::allow_tf32(true).map_err(EngineError::fatal)?;
    }
    let mut model = spec
        .model_for(splits.train.classes())
        .map_err(EngineError::fatal)?;
    // A fork continues another job's checkpoint. Its `model.init` is that full training state,
    // which is restored separately.
    if spec.fork.is_some() {
        model.init = None;
    }
    let timeline = plan.timeline;
    let batch_geometry = BatchGeometry {
        shape: splits.train.shape(),
        steps_per_epoch: timeline.steps_per_epoch,
        shard_samples: plan.samples.pass.largest_shard(),
    };
    let mut trainer_spec = trainer_spec(spec, model, batch_geometry, device_type)?;
    trainer_spec.class_names = splits.train.class_names().to_vec();
    if spec.training.balance_classes == Balance::Weights {
        trainer_spec.class_weights =
            balanced_weights(&*splits.train).map_err(EngineError::fatal)?;
    }
    let mut trainer = Trainer::new(trainer_spec).map_err(engine_error)?;
    if let Some(epochs) = spec.model.freeze_epochs {
        trainer.unfreeze_at(StepIndex(u64::from(epochs) * timeline.steps_per_epoch));
    }
    if let Some(fork) = &spec.fork {
        let unfrozen = EpochIndex(spec.model.freeze_epochs.unwrap_or(0));
        trainer.set_extra_steps(fork.extra_steps_since(unfrozen));
    }
    if let Some(epsilon) = spec.training.adversarial_epsilon {
        let (mean, std) = convoy_data::mean_and_std(splits.train.shape(), &data.mean, &data.std);
        trainer
            .train_adversarially(epsilon, &mean, &std)
            .map_err(engine_error)?;
    }
    if timeline.patience.is_some() {
        trainer.track_best_evaluation();
    }
    log_starting_weights(&trainer);
    Ok(trainer)
}

fn log_starting_weights(trainer: &Trainer) {
    let Some(start) = trainer.starting_weights() else {
        return;
    };
    let (file, taken) = (start.file.display(), &start.fit);
    tracing::info!(%file, %taken, "loaded the initial weights from model.init");
}
