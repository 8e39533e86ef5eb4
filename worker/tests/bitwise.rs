//! Tests that `training.reproducibility = "bitwise"` gives a byte-identical state for any number of
//! workers. Covers uneven shard assignment, augmentation, BatchNorm, dropout, momentum, clipping,
//! weight averaging, and recomputed and skipped steps.
#![expect(clippy::unwrap_used, reason = "a test that can not go on should panic")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use convoy_collective::InProcess;
use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, ShardIndex, StepIndex};
use convoy_common::order::dataset_hash_sum;
use convoy_common::partition::{EpochPlan, owned_shards};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, DataSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec,
    Precision, Reproducibility, Stem,
};
use convoy_data::synthetic::write_idx_dataset;
use convoy_data::{Batch, Pipeline, SampleOrdering, Splits, Transform, training_requests};
use convoy_engine::GroupReducer;
use convoy_graph::shared_reductions;
use convoy_graph_training::{
    BatchSource, LossFunction, Trainer, TrainerSpec, TrainingError, layout,
};
use convoy_step::reduce::ReduceTag;
use convoy_step::report::StepReport;
use convoy_step::state::Accounting;
use convoy_torch::DeviceType;

const SEED: u64 = 23;
const CLASSES: u32 = 4;
/// Steps have 40 or 41 samples, shards 8 or 9.
const SAMPLES: u32 = 203;
const GLOBAL_BATCH: u64 = 41;
/// Can't be split evenly among 2, 3 or 4 members.
const DATA_SHARDS: u32 = 5;
const GROUP_SIZES: [u32; 4] = [1, 2, 3, 4];

/// A job's settings and the faults to inject into it.
#[derive(Clone)]
struct Job {
    model: ModelSpec,
    optimizer: OptimizerSpec,
    reproducibility: Reproducibility,
    precision: Precision,
    steps: u64,
    /// The step and shard in which an image contains a NaN.
    nan_at: Option<(StepIndex, ShardIndex)>,
    /// Before this step, all members' estimates of the gradient magnitudes are made far too small.
    shrink_magnitudes_at: Option<u64>,
}

/// A member's final state and step reports.
#[derive(Clone, Debug, PartialEq)]
struct Outcome {
    state_sha256: [u8; 32],
    weights_sha256: [u8; 32],
    reports: Vec<StepReport>,
}

fn small_cnn() -> Job {
    let optimizer = OptimizerSpec {
        momentum: 0.9,
        nesterov: true,
        weight_decay: 5e-4,
        decay_norm_and_bias: false,
        clip_norm: Some(0.5),
        ema_decay: Some(0.9),
        ..OptimizerSpec::new(OptimizerName::Sgd, 0.05)
    };
    Job {
        model: ModelSpec {
            dropout: 0.2,
            ..ModelSpec::new(ModelName::SmallCnn, CLASSES)
        },
        optimizer,
        reproducibility: Reproducibility::Bitwise,
        precision: Precision::F32,
        steps: 12,
        nan_at: None,
        shrink_magnitudes_at: None,
    }
}

fn trainer_spec(job: &Job, splits: &Splits) -> TrainerSpec {
    TrainerSpec {
        device_type: DeviceType::Cpu,
        augment: AugmentSpec::default(),
        model: job.model.clone(),
        shape: splits.train.shape(),
        seed: SEED,
        precision: job.precision,
        reproducibility: job.reproducibility,
        data_shards: DATA_SHARDS,
        memory_format: MemoryFormat::ChannelsLast,
        loss: LossFunction::CrossEntropy {
            label_smoothing: 0.1,
        },
        class_names: Vec::new(),
        class_weights: vec![0.5, 1.0, 1.0, 1.5],
        memory: convoy_graph_training::MemorySpec::default(),
        schedule: Schedule {
            peak: job.optimizer.learning_rate,
            warmup_steps: 2,
            curve: Curve::Cosine {
                total_steps: 20,
                final_factor: 0.0,
            },
        },
        optimizer: job.optimizer.clone(),
    }
}

fn plan() -> EpochPlan {
    EpochPlan::new(u64::from(SAMPLES), GLOBAL_BATCH, DATA_SHARDS).unwrap()
}

fn dataset(folder: &Path) -> (DataSpec, Splits) {
    let files = write_idx_dataset(folder, SAMPLES, 10, 12, CLASSES, SEED).unwrap();
    let data = DataSpec {
        augment: AugmentSpec {
            crop_padding: 2,
            flip: true,
            ..AugmentSpec::default()
        },
        ..files.data_spec()
    };
    let splits = convoy_data::open(&data, Some(CLASSES)).unwrap();
    (data, splits)
}

/// Runs the job and returns the outcome of each member.
fn train(job: &Job, group_size: u32) -> Vec<Outcome> {
    let folder = tempfile::tempdir().unwrap();
    let (data, splits) = dataset(folder.path());
    std::thread::scope(|scope| {
        let threads: Vec<_> = InProcess::group(group_size)
            .into_iter()
            .zip(0..)
            .map(|(group, rank)| {
                let (data, splits) = (&data, &splits);
                scope.spawn(move || run_member(job, group, Rank(rank), group_size, data, splits))
            })
            .collect();
        let outcomes = threads.into_iter().map(|thread| thread.join().unwrap());
        outcomes.collect()
    })
}

fn run_member(
    job: &Job,
    group: InProcess,
    rank: Rank,
    group_size: u32,
    data: &DataSpec,
    splits: &Splits,
) -> Outcome {
    tch::set_num_threads(1);
    let mut trainer = Trainer::new(trainer_spec(job, splits)).unwrap();
    let reducer = GroupReducer::new(Arc::new(group), shared_reductions(&trainer));
    trainer.connect(Arc::new(reducer));
    let plan = plan();
    let shards = owned_shards(DATA_SHARDS, group_size, rank);
    let mut batches = NanInjector {
        inner: pipeline(data, splits, &plan, &shards),
        nan_at: job.nan_at,
    };
    let mut reports = Vec::new();
    for step in 0..job.steps {
        if job.shrink_magnitudes_at == Some(step) {
            shrink_magnitudes(&mut trainer);
        }
        let (epoch, step_in_epoch) = (step / plan.steps(), step % plan.steps());
        let batch = plan.batch(step_in_epoch);
        let size = batch.end - batch.start;
        let report = trainer
            .step(tag(step), shards.len(), size, &mut batches)
            .unwrap();
        // Replace a skipped step's loss, because NaN is not equal to itself.
        let loss = if report.skipped { -1.0 } else { report.loss };
        reports.push(StepReport { loss, ..report });
        if step_in_epoch + 1 == plan.steps() {
            let full_epoch = Accounting {
                samples: u64::from(SAMPLES),
                hash_sum: dataset_hash_sum(u64::from(SAMPLES)),
            };
            let epoch = EpochIndex(u32::try_from(epoch).unwrap());
            trainer.accounting().check(epoch, full_epoch).unwrap();
            trainer.begin_epoch();
        }
    }
    let state = trainer.snapshot().unwrap();
    Outcome {
        state_sha256: state.state_sha256(),
        weights_sha256: state.weights_sha256(),
        reports,
    }
}

fn tag(step: u64) -> ReduceTag {
    ReduceTag {
        generation: Generation(1),
        step: StepIndex(step),
        phase: Phase::Train,
    }
}

fn pipeline(data: &DataSpec, splits: &Splits, plan: &EpochPlan, shards: &[ShardIndex]) -> Pipeline {
    let train = Arc::clone(&splits.train);
    let transform = Transform::training(train.shape(), &data.mean, &data.std, &data.augment, SEED)
        .unwrap()
        .with_layout(layout(MemoryFormat::ChannelsLast));
    let requests = training_requests(plan, EpochIndex(0)..EpochIndex(9), shards, StepIndex(0));
    let ordering = SampleOrdering::Shuffled { seed: SEED };
    Pipeline::start(train, transform, ordering, requests, 1, 6).unwrap()
}

/// Forwards batches, writing a NaN into one of them.
struct NanInjector {
    inner: Pipeline,
    nan_at: Option<(StepIndex, ShardIndex)>,
}

impl BatchSource for NanInjector {
    fn next_batch(&mut self) -> Result<Batch, TrainingError> {
        let mut batch = self.inner.next_batch()?;
        if self.nan_at == Some((batch.request.step, batch.request.shard)) {
            batch.images[3] = f32::NAN;
        }
        Ok(batch)
    }

    fn recycle(&mut self, batch: Batch) {
        BatchSource::recycle(&mut self.inner, batch);
    }
}

fn shrink_magnitudes(trainer: &mut Trainer) {
    let mut state = trainer.snapshot().unwrap();
    let magnitudes = state
        .tensors
        .iter_mut()
        .find(|tensor| tensor.name == "state.magnitudes");
    for bytes in magnitudes.unwrap().bytes.as_chunks_mut().0 {
        let magnitude = f32::from_le_bytes(*bytes);
        bytes.copy_from_slice(&(magnitude / 1_000.0).to_le_bytes());
    }
    trainer.restore(&state).unwrap();
}

/// Asserts that every member of every group size has the same outcome, and returns it.
#[track_caller]
fn assert_reproducible(job: &Job) -> Outcome {
    let outcomes = GROUP_SIZES.map(|group_size| train(job, group_size));
    for (outcomes, group_size) in outcomes.iter().zip(GROUP_SIZES) {
        for (outcome, rank) in outcomes.iter().zip(0..) {
            assert_eq!(*outcome, outcomes[0], "rank {rank} of {group_size}");
        }
    }
    let [single_member, groups @ ..] = outcomes;
    for (outcomes, group_size) in groups.iter().zip(&GROUP_SIZES[1..]) {
        assert_eq!(outcomes[0], single_member[0], "{group_size} members");
    }
    single_member[0].clone()
}

#[test]
fn any_number_of_members_ends_with_the_same_bytes() {
    let outcome = assert_reproducible(&small_cnn());
    assert!(outcome.reports.iter().all(|report| !report.skipped));
    let runs: Vec<u32> = outcome.reports.iter().map(|report| report.runs).collect();
    assert_eq!(runs[..2], [2, 1], "only the first step is computed twice");
    let (first, last) = (outcome.reports[0].loss, outcome.reports[11].loss);
    assert!(last < first, "from {first} to {last}");
}

#[test]
fn any_number_of_members_ends_with_the_same_bytes_in_half_precision() {
    assert_reproducible(&Job {
        precision: Precision::Bf16,
        steps: 4,
        ..small_cnn()
    });
}

#[test]
#[ignore = "half a minute"]
fn long_any_number_of_members_ends_with_the_same_bytes_of_a_resnet_in_half_precision() {
    assert_reproducible(&Job {
        model: ModelSpec {
            stem: Stem::Cifar,
            ..ModelSpec::new(ModelName::Resnet18, CLASSES)
        },
        optimizer: OptimizerSpec {
            clip_norm: Some(1.0),
            ..OptimizerSpec::new(OptimizerName::AdamW, 1e-3)
        },
        precision: Precision::Bf16,
        steps: 2,
        ..small_cnn()
    });
}

/// Shows that the check can fail: in fast mode, the order of float additions depends on the group.
#[test]
fn float_sums_depend_on_the_number_of_members() {
    let fast = Job {
        reproducibility: Reproducibility::Fast,
        ..small_cnn()
    };
    let weights: BTreeSet<_> = GROUP_SIZES
        .iter()
        .map(|group_size| train(&fast, *group_size)[0].weights_sha256)
        .collect();
    assert_eq!(weights.len(), GROUP_SIZES.len());
}

#[test]
fn step_whose_gradients_overflow_their_scales_is_recomputed_by_all_members() {
    let outcome = assert_reproducible(&Job {
        shrink_magnitudes_at: Some(5),
        ..small_cnn()
    });
    let recomputed: Vec<usize> = (0..12)
        .filter(|step| outcome.reports[*step].runs == 2)
        .collect();
    assert_eq!(recomputed, [0, 5]);
    assert_ne!(
        outcome.state_sha256,
        train(&small_cnn(), 1)[0].state_sha256,
        "with other scales, other roundings"
    );
}

#[test]
fn non_finite_step_is_skipped_by_all_members() {
    for step in [0, 6] {
        let outcome = assert_reproducible(&Job {
            nan_at: Some((StepIndex(step), ShardIndex(3))),
            ..small_cnn()
        });
        let skipped: Vec<u64> = (0..12)
            .filter(|step| outcome.reports[*step as usize].skipped)
            .collect();
        assert_eq!(skipped, [step]);
    }
}

#[test]
fn other_optimizers_are_reproducible_too() {
    for name in [OptimizerName::AdamW, OptimizerName::Lars] {
        assert_reproducible(&Job {
            optimizer: OptimizerSpec {
                momentum: if name == OptimizerName::Lars {
                    0.9
                } else {
                    0.0
                },
                ..OptimizerSpec::new(name, 1e-2)
            },
            steps: 4,
            ..small_cnn()
        });
    }
}
