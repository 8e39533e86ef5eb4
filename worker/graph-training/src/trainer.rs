//! [`Trainer`]: one copy of a job's model and optimizer, and its connection to the group of
//! workers that train together (the *members*). Each set of members is a numbered *generation*.

use std::sync::Arc;

use convoy_common::ids::{Generation, StepIndex};
use convoy_common::spec::{Freeze, Precision};
use convoy_common::task::Task;
use convoy_common::timeline::BestEvaluation;
use convoy_data::Batch;
use convoy_step::counts::CONTROL_ELEMENTS;
use convoy_step::counts::CheckpointStatus;
use convoy_step::loss_scale::LossScale;
use convoy_step::reduce::Reducer;
use convoy_step::state::Accounting;
use convoy_step::times::StepTimes;
use convoy_torch::{DeviceType, FlatBuffer, GradientHooks, TorchError, clear_autocast_cache};
use tch::{Kind, TchError};

use crate::accuracy::Accuracy;
use crate::adversary::Adversary;
use crate::average::WeightAverage;
use crate::buffers::ModelBuffers;
use crate::error::TrainingError;
use crate::evaluation::EvaluationSums;
use crate::features::FeatureCache;
use crate::gate::BucketGate;
use crate::gradients::GradientSums;
use crate::inputs::InputBuffers;
use crate::loss::Loss;
use crate::metrics::MetricSums;
use crate::mixing::Mixing;
use crate::model::{Model, NamedTensor, StartingWeights};
use crate::optimizer::{Optimizer, Segment};
use crate::readback::Readback;
use crate::reduction::Reduction;
use crate::sample_outputs::SampleOutputs;
use crate::shard_clock::ShardClock;
use crate::state::FlatParameters;
use crate::trainer_spec::TrainerSpec;

/// The unfreezing step of a backbone that stays frozen for the whole job.
const NEVER: StepIndex = StepIndex(u64::MAX);

/// One copy of the job's state, and the step that advances it.
pub struct Trainer {
    pub(crate) device_type: DeviceType,
    pub(crate) model: Model,
    /// Before this step only the last layer is trained.
    frozen_until: StepIndex,
    pub(crate) parameters: FlatParameters,
    pub(crate) gradients: GradientSums,
    pub(crate) buffers: ModelBuffers,
    pub(crate) optimizer: Optimizer,
    /// The all-reduced counters of a step or evaluation; see `Counts::to_control`.
    pub(crate) control: FlatBuffer,
    pub(crate) gate: Arc<BucketGate>,
    pub(crate) accounting: Accounting,
    /// Present if the job uses early stopping.
    pub(crate) best: Option<BestEvaluation>,
    /// Optimizer updates that were applied.
    pub(crate) updates: u64,
    pub(crate) inputs: InputBuffers,
    /// A reused vector for a step's batches; empty between steps.
    pub(crate) batches: Vec<Batch>,
    /// The job's seed, from which dropout masks are derived.
    pub(crate) seed: u64,
    pub(crate) data_shards: usize,
    pub(crate) precision: Precision,
    pub(crate) loss: Loss,
    pub(crate) loss_scale: LossScale,
    pub(crate) mixing: Mixing,
    pub(crate) adversary: Option<Adversary>,
    /// Present on a GPU, which the host can't time directly.
    pub(crate) clock: Option<ShardClock>,
    /// Present if evaluation and export use an average of the weights.
    pub(crate) average: Option<WeightAverage>,
    pub(crate) accuracy: Accuracy,
    /// Present if the backbone is frozen at first.
    pub(crate) features: Option<FeatureCache>,
    /// The sums of the latest evaluation.
    pub(crate) evaluation_sums: EvaluationSums,
    /// Results that are still on a GPU.
    pub(crate) readback: Readback,
    pub(crate) sample_outputs: SampleOutputs,
    pub(crate) checkpoint_status: CheckpointStatus,
    /// See [`Trainer::set_comparison`].
    pub(crate) comparison: u64,
    /// See [`Trainer::is_rolled_back`].
    pub(crate) is_rolled_back: bool,
    /// 1, except in chaos tests; see [`Trainer::distort_gradients`].
    pub(crate) gradient_factor: f64,
    /// The generation that this member is ready to switch to; 0 for none.
    pub(crate) next_generation: Generation,
    /// The timings of the latest step.
    pub(crate) times: StepTimes,
    /// Keeps the gradient hooks and their callback alive.
    _hooks: GradientHooks,
}

/// Builds the gate with its reductions in the order documented at [`Trainer::reductions`].
fn build_gate(
    parameters: &FlatParameters,
    gradients: &GradientSums,
    buffers: &ModelBuffers,
    control: &FlatBuffer,
    evaluation_sums: &EvaluationSums,
) -> Arc<BucketGate> {
    let mut reductions = gradients.bucket_reductions(parameters);
    reductions.push(Reduction::sum(buffers.sum.region(0..buffers.sum.len())));
    reductions.push(Reduction::sum(control.region(0..control.len())));
    reductions.extend(evaluation_sums.metrics.as_ref().map(MetricSums::reduction));
    reductions.extend(gradients.magnitudes_reduction());
    reductions.extend(gradients.head_reductions(parameters));
    Arc::new(BucketGate::new(
        parameters.layout.bucket_of.clone(),
        parameters.layout.parameters_per_bucket(),
        reductions,
        gradients.collector().cloned(),
    ))
}

fn build_gradient_sums(
    spec: &TrainerSpec,
    named: &[NamedTensor],
    parameters: &FlatParameters,
) -> Result<GradientSums, TorchError> {
    let (reproducibility, shards) = (spec.reproducibility, spec.data_shards);
    GradientSums::new(reproducibility, shards, named, parameters, spec.device_type)
}

fn build_optimizer(
    spec: &TrainerSpec,
    named: &[NamedTensor],
    parameters: &FlatParameters,
) -> Result<Optimizer, TorchError> {
    Optimizer::new(
        spec.optimizer.clone(),
        spec.schedule.clone(),
        &parameters.values,
        &parameters.gradients,
        Segment::from_parameters(named, &parameters.layout),
    )
}

fn setup_error(source: TchError) -> TrainingError {
    TrainingError::torch("prepare training", source)
}

impl Trainer {
    /// Builds the model from its seed. The trainer has no peers until [`Trainer::connect`].
    ///
    /// # Errors
    /// If the images don't fit the model or libtorch fails.
    pub fn new(spec: TrainerSpec) -> Result<Self, TrainingError> {
        let (mut model, device_type) = (spec.build_staged_model()?, spec.device_type);
        let named = &mut model.registry.parameters;
        let parameters = FlatParameters::flatten(named, spec.memory_format, device_type)?;
        let buffers = ModelBuffers::flatten(&mut model.registry.buffers, device_type)?;
        let control = FlatBuffer::zeros(CONTROL_ELEMENTS, Kind::Int64);
        let evaluation_sums = EvaluationSums::new(&model, device_type);
        let named = &model.registry.parameters;
        let gradients = build_gradient_sums(&spec, named, &parameters)?;
        let gate = build_gate(
            &parameters,
            &gradients,
            &buffers,
            &control,
            &evaluation_sums,
        );
        let hooks = gate.register_hooks(named)?;
        let average = WeightAverage::from_spec(&spec.optimizer, &parameters.values, &buffers.live);
        let optimizer = build_optimizer(&spec, named, &parameters)?;
        let mut trainer = Self {
            features: FeatureCache::from_spec(&spec),
            frozen_until: StepIndex(0),
            device_type,
            model,
            parameters,
            gradients,
            buffers,
            optimizer,
            control,
            gate,
            accounting: Accounting::default(),
            best: None,
            updates: 0,
            inputs: InputBuffers::new(spec.shape, spec.memory_format, device_type),
            batches: Vec::new(),
            seed: spec.seed,
            data_shards: spec.data_shards as usize,
            precision: spec.precision,
            loss: Loss::from_spec(&spec).map_err(setup_error)?,
            loss_scale: LossScale::new(spec.precision == Precision::F16),
            mixing: Mixing::new(spec.augment, spec.seed, device_type),
            adversary: None,
            clock: ShardClock::for_device(device_type)?,
            average: average.map_err(setup_error)?,
            accuracy: Accuracy::new(spec.model.outputs()),
            evaluation_sums,
            readback: Readback::default(),
            sample_outputs: SampleOutputs::default(),
            checkpoint_status: CheckpointStatus::default(),
            comparison: 0,
            is_rolled_back: false,
            gradient_factor: 1.0,
            next_generation: Generation::default(),
            times: StepTimes::default(),
            _hooks: hooks,
        };
        if spec.model.freeze == Freeze::Backbone {
            trainer.unfreeze_at(NEVER);
        }
        Ok(trainer)
    }

    /// Trains only the last layer before `step`, and the whole network from `step` on.
    pub fn unfreeze_at(&mut self, step: StepIndex) {
        self.frozen_until = step;
        self.optimizer.freeze_until(step);
    }

    /// For a fork with other batches: how many more steps have trained the whole network than the
    /// step numbers say.
    pub fn set_extra_steps(&mut self, steps: i64) {
        self.optimizer.extra_steps = steps;
    }

    /// A step that trains every parameter that the job ever trains.
    pub(crate) fn representative_step(&self) -> StepIndex {
        if self.frozen_until == NEVER {
            return StepIndex(0);
        }
        self.frozen_until
    }

    /// Freezes or unfreezes the backbone for `step`.
    pub(crate) fn enter_step(&mut self, step: StepIndex) {
        self.model.is_frozen = step < self.frozen_until;
        if !self.model.is_frozen
            && let Some(feature_cache) = &mut self.features
        {
            feature_cache.clear();
        }
    }

    #[must_use]
    pub fn device_type(&self) -> DeviceType {
        self.device_type
    }

    /// The number of devices across which the network is split.
    #[must_use]
    pub fn stages(&self) -> usize {
        self.parameters.layout.stages.len()
    }

    /// The source of the initial weights, unless they came from the seed.
    #[must_use]
    pub fn starting_weights(&self) -> Option<&StartingWeights> {
        self.model.starting_weights.as_ref()
    }

    /// The description of a user-defined network, to be stored with its weights.
    #[must_use]
    pub fn custom_network_json(&self) -> Option<&str> {
        self.model.description_json.as_deref()
    }

    /// The network's inputs and targets.
    #[must_use]
    pub fn task(&self) -> &Task {
        &self.model.task
    }

    /// The timings of the latest complete step.
    #[must_use]
    pub fn times(&self) -> StepTimes {
        self.times
    }

    /// The regions that a [`Reducer`] reduces, in this order: gradient buckets, buffers, counts,
    /// custom metrics (if any), gradient magnitudes (in fixed point or on a GPU), and the head's
    /// gradients by stage (on a GPU).
    #[must_use]
    pub fn reductions(&self) -> &[Reduction] {
        self.gate.reductions()
    }

    /// Joins a group.
    pub fn connect(&self, reducer: Arc<dyn Reducer>) {
        self.gate.connect(reducer);
    }

    /// Leaves the group.
    pub fn disconnect(&self) {
        self.gate.connect(convoy_step::reduce::noop_reducer());
    }

    /// Sets this member's checkpoint status for the next step. Step reports carry the totals over
    /// all members, so that all of them make the same decision about saving.
    pub fn set_checkpoint_status(&mut self, status: CheckpointStatus) {
        self.checkpoint_status = status;
    }

    /// Sets this member's term of a cross-check in the next step. Unless all members' terms sum to
    /// 0 (modulo 2^64), no member applies the step, and it fails with
    /// [`convoy_step::runs::StepError::ResultMismatch`].
    pub fn set_comparison(&mut self, term: u64) {
        self.comparison = term;
    }

    /// Sets the generation that this member is ready to switch to; 0 for none. Step reports carry
    /// the sum over all members, so that they all decide the same.
    pub fn set_next_generation(&mut self, next_generation: Generation) {
        self.next_generation = next_generation;
    }

    /// Drops the cached features and autocast copies, which are stale once the weights are
    /// replaced.
    pub(crate) fn invalidate_caches(&mut self) -> Result<(), TrainingError> {
        if let Some(feature_cache) = &mut self.features {
            feature_cache.clear();
        }
        Ok(clear_autocast_cache()?)
    }

    /// The samples consumed so far in this epoch.
    #[must_use]
    pub fn accounting(&self) -> &Accounting {
        &self.accounting
    }

    /// Makes the best evaluation part of the state, for early stopping.
    pub fn track_best_evaluation(&mut self) {
        self.best = Some(BestEvaluation::default());
    }

    /// The best evaluation so far; the default value without early stopping.
    #[must_use]
    pub fn best_evaluation(&self) -> BestEvaluation {
        self.best.unwrap_or_default()
    }

    /// Records an epoch's evaluation score; higher is better.
    pub fn record_evaluation(&mut self, score: u64) {
        if let Some(best) = &mut self.best {
            best.record(score);
        }
    }

    pub fn set_accounting(&mut self, accounting: Accounting) {
        self.accounting = accounting;
    }

    /// Resets the accounting for the next epoch, and returns that of the finished one.
    pub fn begin_epoch(&mut self) -> Accounting {
        std::mem::take(&mut self.accounting)
    }

    pub(crate) fn buffers_reduction(&self) -> usize {
        self.gate.bucket_count()
    }

    pub(crate) fn control_reduction(&self) -> usize {
        self.gate.bucket_count() + 1
    }

    /// The index of the custom metrics in [`Trainer::reductions`]. Only evaluations submit them.
    pub(crate) fn metrics_reduction(&self) -> Option<usize> {
        let index = self.gate.bucket_count() + 2;
        self.evaluation_sums.metrics.as_ref().map(|_| index)
    }

    pub(crate) fn magnitudes_reduction(&self) -> Option<usize> {
        let index =
            self.gate.bucket_count() + 2 + usize::from(self.evaluation_sums.metrics.is_some());
        (index < self.reductions().len()).then_some(index)
    }
}
