//! One replica: its model, its optimizer, its place in the group.

use std::sync::Arc;

use convoy_common::ids::{EpochIndex, Generation, StepIndex};
use convoy_common::spec::{Freeze, Precision};
use convoy_common::task::Task;
use convoy_common::timeline::BestEvaluation;
use convoy_data::Batch;
use convoy_torch::{DeviceType, FlatBuffer, GradientHooks, clear_autocast_cache};
use tch::{Kind, TchError};

use crate::accuracy::Accuracy;
use crate::adversary::Adversary;
use crate::average::Average;
use crate::buffers::FlatBuffers;
use crate::counts::CONTROL_ELEMENTS;
use crate::error::TrainingError;
use crate::evaluation::EvaluationSums;
use crate::features::Features;
use crate::gate::BucketGate;
use crate::gradients::GradientSums;
use crate::inputs::Inputs;
use crate::loss::Loss;
use crate::loss_scale::LossScale;
use crate::metrics::MetricSums;
use crate::mixing::Mixing;
use crate::model::{Model, StartingWeights};
use crate::optimizer::{Optimizer, Segment};
use crate::readback::Readback;
use crate::reduce::{Reducer, Reduction};
use crate::state::{Accounting, FlatParameters};
use crate::times::{ShardClock, StepTimes};
use crate::trainer_spec::TrainerSpec;

/// What a step did, over all members.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StepReport {
    /// Samples of the step.
    pub samples: u64,
    /// Samples whose class was the one with the highest score; none for a network with a task.
    pub correct: Option<u64>,
    /// Mean loss per sample.
    pub loss: f64,
    /// The gradients were not finite: the samples are consumed, nothing else changed.
    pub skipped: bool,
    /// How often it was computed: once, or once more where gradients outgrew the scales with which they become integers.
    pub runs: u32,
    /// Members that were still writing a checkpoint when it began ([`Trainer::set_writing`]).
    pub writers: u64,
    /// The sum of what members said with [`Trainer::set_held`].
    pub held: u64,
}

/// Exact counts of an evaluation, over all members.
#[derive(Clone, Debug, PartialEq)]
pub struct EvaluationCounts {
    /// Samples seen.
    pub samples: u64,
    /// Samples whose class was the one with the highest score.
    pub correct: u64,
    /// Mean per sample: cross-entropy without label smoothing, or the loss of a network with a task.
    pub loss: f64,
    /// Values of the network's own metrics ([`Trainer::metric_names`]).
    pub metrics: Vec<f64>,
}

/// One replica of the job's state, and the step that advances it.
pub struct Trainer {
    pub(crate) processor: DeviceType,
    pub(crate) model: Model,
    /// Before this step only the last layer is trained.
    frozen_until: StepIndex,
    pub(crate) parameters: FlatParameters,
    pub(crate) gradients: GradientSums,
    pub(crate) buffers: FlatBuffers,
    pub(crate) optimizer: Optimizer,
    /// The reduced numbers of a step or evaluation; see `Counts::to_control`.
    pub(crate) control: FlatBuffer,
    pub(crate) gate: Arc<BucketGate>,
    pub(crate) accounting: Accounting,
    /// Where the job may end early.
    pub(crate) best: Option<BestEvaluation>,
    /// Optimizer updates that were applied.
    pub(crate) updates: u64,
    pub(crate) inputs: Inputs,
    /// Memory for the batches of a step; empty between two.
    pub(crate) batches: Vec<Batch>,
    /// Determines what dropout leaves out.
    pub(crate) seed: u64,
    pub(crate) data_shards: usize,
    pub(crate) precision: Precision,
    pub(crate) loss: Loss,
    pub(crate) loss_scale: LossScale,
    pub(crate) mixing: Mixing,
    pub(crate) adversary: Option<Adversary>,
    /// Of a GPU, whose times the host does not see.
    pub(crate) clock: Option<ShardClock>,
    /// Present if evaluation and export use an average of the weights.
    pub(crate) average: Option<Average>,
    pub(crate) accuracy: Accuracy,
    /// Present if the backbone is frozen at first.
    pub(crate) features: Option<Features>,
    /// Of the newest evaluation.
    pub(crate) evaluated: EvaluationSums,
    /// Results that are still on a GPU.
    pub(crate) readback: Readback,
    /// Whether this member still writes a checkpoint.
    pub(crate) is_writing: bool,
    pub(crate) counts_skipped: bool,
    /// This member's part of a comparison in the next step.
    pub(crate) comparison: u64,
    /// The next generation, once this member holds it.
    pub(crate) held: Generation,
    /// Of the newest step.
    pub(crate) times: StepTimes,
    /// They own what they call.
    _hooks: GradientHooks,
}

/// With the reductions in the order that [`Trainer::reductions`] tells.
fn gate(
    parameters: &FlatParameters,
    gradients: &GradientSums,
    buffers: &FlatBuffers,
    (control, evaluated): (&FlatBuffer, &EvaluationSums),
) -> BucketGate {
    let mut reductions = gradients.buckets(parameters);
    reductions.push(Reduction::sum(buffers.sum.region(0..buffers.sum.len())));
    reductions.push(Reduction::sum(control.region(0..control.len())));
    reductions.extend(evaluated.metrics.as_ref().map(MetricSums::reduction));
    reductions.extend(gradients.magnitudes());
    reductions.extend(gradients.head(parameters));
    BucketGate::new(
        parameters.layout.bucket_of.clone(),
        parameters.layout.parameters_per_bucket(),
        reductions,
        gradients.collector().cloned(),
    )
}

fn preparation(source: TchError) -> TrainingError {
    TrainingError::Torch {
        operation: "prepare training",
        source,
    }
}

impl Trainer {
    /// Builds the model from its seed. The replica is alone until [`Trainer::connect`].
    ///
    /// # Errors
    /// If the images don't fit the model or libtorch fails.
    pub fn new(spec: TrainerSpec) -> Result<Self, TrainingError> {
        let (mut model, processor) = (spec.arranged_model()?, spec.processor);
        let named = &mut model.registry.parameters;
        let parameters = FlatParameters::adopt(named, spec.memory_format, processor)?;
        let buffers = FlatBuffers::adopt(&mut model.registry.buffers, processor)?;
        let control = FlatBuffer::zeros(CONTROL_ELEMENTS, Kind::Int64);
        let evaluated = EvaluationSums::new(&model, processor);
        let named = &model.registry.parameters;
        let (reproducibility, shards) = (spec.reproducibility, spec.data_shards);
        let gradients = GradientSums::new(reproducibility, shards, named, &parameters, processor)?;
        let counts = (&control, &evaluated);
        let gate = Arc::new(gate(&parameters, &gradients, &buffers, counts));
        let hooks = gate.hook(named)?;
        let average = Average::start(&spec.optimizer, &parameters.values, &buffers.live);
        let optimizer = Optimizer::new(
            spec.optimizer.clone(),
            spec.schedule.clone(),
            &parameters.values,
            &parameters.gradients,
            Segment::of_model(&model.registry.parameters, &parameters.layout),
        )?;
        let mut trainer = Self {
            features: Features::of(&spec),
            frozen_until: StepIndex(0),
            processor,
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
            inputs: Inputs::new(spec.shape, spec.memory_format, processor),
            batches: Vec::new(),
            seed: spec.seed,
            data_shards: spec.data_shards as usize,
            precision: spec.precision,
            loss: Loss::of(&spec).map_err(preparation)?,
            loss_scale: LossScale::new(spec.precision == Precision::F16),
            mixing: Mixing::new(spec.augment, spec.seed, processor),
            adversary: None,
            clock: ShardClock::of(processor)?,
            average: average.map_err(preparation)?,
            accuracy: Accuracy::new(spec.model.outputs()),
            evaluated,
            readback: Readback::default(),
            is_writing: false,
            counts_skipped: false,
            comparison: 0,
            held: Generation::default(),
            times: StepTimes::default(),
            _hooks: hooks,
        };
        if spec.model.freeze == Freeze::Backbone {
            trainer.thaw_at(StepIndex(u64::MAX));
        }
        Ok(trainer)
    }

    /// Has only the last layer trained before this step, and everything from it on.
    pub fn thaw_at(&mut self, step: StepIndex) {
        self.frozen_until = step;
        self.optimizer.freeze_until(step);
    }

    /// A step in which as much is trained as ever.
    pub(crate) fn most_trained(&self) -> StepIndex {
        match self.frozen_until {
            StepIndex(u64::MAX) => StepIndex(0),
            thawed => thawed,
        }
    }

    /// What is computed next belongs to this step.
    pub(crate) fn enter(&mut self, step: StepIndex) {
        self.model.is_frozen = step < self.frozen_until;
        if let Some(features) = self.features.as_mut().filter(|_| !self.model.is_frozen) {
            features.forget();
        }
    }

    /// What it computes with.
    #[must_use]
    pub fn processor(&self) -> DeviceType {
        self.processor
    }

    /// On how many devices.
    #[must_use]
    pub fn stages(&self) -> usize {
        self.parameters.layout.stages.len()
    }

    /// What the weights started from, if not from the seed.
    #[must_use]
    pub fn starting_weights(&self) -> Option<&StartingWeights> {
        self.model.start.as_ref()
    }

    /// What the file of a network of the user's own says of it, to be stored with its weights.
    #[must_use]
    pub fn own_network(&self) -> Option<&str> {
        self.model.json.as_deref()
    }

    /// What the network takes and learns.
    #[must_use]
    pub fn task(&self) -> &Task {
        &self.model.task
    }

    /// Where the time of the newest complete step went.
    #[must_use]
    pub fn times(&self) -> StepTimes {
        self.times
    }

    /// What a [`Reducer`] reduces: gradient buckets, then buffers, then counts, then the network's own metrics, then the magnitudes of gradients that are
    /// integers or on a GPU, and there last the head's gradients alone, stage by stage.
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
        self.gate.connect(crate::reduce::alone());
    }

    /// Whether this member still writes a checkpoint: the reports of steps tell all members how many do, so that they decide alike.
    pub fn set_writing(&mut self, is_writing: bool) {
        self.is_writing = is_writing;
    }

    /// This member's part of a comparison: where those of all members do not add up to 0 (modulo 2^64), nobody writes anything of the next
    /// step, which ends as [`TrainingError::Disputed`] for all.
    pub fn set_comparison(&mut self, part: u64) {
        self.comparison = part;
    }

    /// Which generation this member could switch to, 0 for none: the reports of steps carry the sum over all members, so that they decide
    /// alike.
    pub fn set_held(&mut self, held: Generation) {
        self.held = held;
    }

    /// What was computed from earlier weights is worth nothing.
    pub(crate) fn forget_computed(&mut self) -> Result<(), TrainingError> {
        if let Some(features) = &mut self.features {
            features.forget();
        }
        Ok(clear_autocast_cache()?)
    }

    /// Checks that the epoch, which is complete, took every sample exactly once.
    ///
    /// # Errors
    /// If it did not.
    pub fn check_epoch(
        &self,
        epoch: EpochIndex,
        expected: Accounting,
    ) -> Result<(), TrainingError> {
        self.accounting.check(epoch, expected)
    }

    /// What the epoch took so far.
    #[must_use]
    pub fn accounting(&self) -> &Accounting {
        &self.accounting
    }

    /// From now on the best evaluation is part of the state, since the job may end early.
    pub fn keep_best_evaluation(&mut self) {
        self.best = Some(BestEvaluation::default());
    }

    /// The best evaluation; unknown, and of no account, where all epochs are trained.
    #[must_use]
    pub fn best_evaluation(&self) -> BestEvaluation {
        self.best.unwrap_or_default()
    }

    /// The epoch is evaluated; the higher the score, the better.
    pub fn evaluated(&mut self, score: u64) {
        if let Some(best) = &mut self.best {
            best.record(score);
        }
    }

    /// Begins the accounting of the next epoch; returns what this one took.
    pub fn begin_epoch(&mut self) -> Accounting {
        std::mem::take(&mut self.accounting)
    }

    pub(crate) fn buffers_reduction(&self) -> usize {
        self.gate.buckets()
    }

    pub(crate) fn control_reduction(&self) -> usize {
        self.gate.buckets() + 1
    }

    /// Only evaluations need it.
    pub(crate) fn metrics_reduction(&self) -> Option<usize> {
        let place = self.gate.buckets() + 2;
        self.evaluated.metrics.as_ref().map(|_| place)
    }

    pub(crate) fn magnitudes_reduction(&self) -> Option<usize> {
        let place = self.gate.buckets() + 2 + usize::from(self.evaluated.metrics.is_some());
        (place < self.reductions().len()).then_some(place)
    }
}
