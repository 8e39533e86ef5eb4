//! Trainer tests and their shared fixtures. Trainers train on real data files and all-reduce
//! through an in-process group.

mod canary;
mod devices;
mod exported;
mod fixed_point;
mod formats;
mod gpu_step;
mod group;
mod memory;
mod modules;
mod precision;
pub(crate) mod python;
mod restore;
mod slices;
mod spares;

use std::sync::Arc;

use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, ShardIndex, StepIndex};
use convoy_common::order::dataset_hash_sum;
use convoy_common::partition::{EpochPlan, owned_shards};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, DataSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec,
    Precision, Reproducibility, Stem,
};
use convoy_data::{
    ImageShape, Layout, Pipeline, SampleOrdering, Splits, Transform, evaluation_requests,
    training_requests,
};
use convoy_step::reduce::ReduceTag;
use convoy_step::report::{EvaluationCounts, StepReport};
use convoy_step::state::Accounting;
use convoy_torch::DeviceType;

use self::group::{ThreadGroup, ThreadReducer};
use crate::{BatchSource, Snapshot, Trainer, TrainerSpec, TrainingError};

const SAMPLES: u32 = 200;
const TEST_SAMPLES: u32 = 53;
const GLOBAL_BATCH: u64 = 40;
const DATA_SHARDS: u32 = 4;
const SEED: u64 = 7;
const LEARNING_RATE: f64 = 0.05;
const BOTH_MODES: [Reproducibility; 2] = [Reproducibility::Fast, Reproducibility::Bitwise];

fn data(folder: &std::path::Path) -> (DataSpec, Splits) {
    let files =
        convoy_data::synthetic::write_idx_dataset(folder, SAMPLES, TEST_SAMPLES, 12, 4, SEED)
            .unwrap();
    let spec = files.data_spec();
    let splits = convoy_data::open(&spec, Some(4)).unwrap();
    (spec, splits)
}

fn small_cnn() -> ModelSpec {
    ModelSpec::new(ModelName::SmallCnn, 4)
}

fn resnet18() -> ModelSpec {
    ModelSpec {
        stem: Stem::Cifar,
        ..ModelSpec::new(ModelName::Resnet18, 4)
    }
}

fn trainer(splits: &Splits) -> Trainer {
    trainer_with(splits, sgd(LEARNING_RATE), SEED)
}

fn sgd(learning_rate: f64) -> OptimizerSpec {
    OptimizerSpec {
        momentum: 0.9,
        nesterov: true,
        weight_decay: 5e-4,
        ..OptimizerSpec::new(OptimizerName::Sgd, learning_rate)
    }
}

fn trainer_with(splits: &Splits, optimizer: OptimizerSpec, seed: u64) -> Trainer {
    build(small_cnn(), splits.train.shape(), optimizer, seed)
}

pub(crate) fn trainer_for_model(
    model: ModelSpec,
    shape: ImageShape,
    learning_rate: f64,
) -> Trainer {
    build(model, shape, sgd(learning_rate), SEED)
}

pub(crate) fn build(
    model: ModelSpec,
    shape: ImageShape,
    optimizer: OptimizerSpec,
    seed: u64,
) -> Trainer {
    Trainer::new(trainer_spec(model, shape, optimizer, seed)).unwrap()
}

fn trainer_spec(
    model: ModelSpec,
    shape: ImageShape,
    optimizer: OptimizerSpec,
    seed: u64,
) -> TrainerSpec {
    TrainerSpec {
        device_type: DeviceType::Cpu,
        augment: AugmentSpec::default(),
        model,
        shape,
        precision: Precision::F32,
        reproducibility: Reproducibility::Bitwise,
        data_shards: DATA_SHARDS,
        memory_format: MemoryFormat::ChannelsLast,
        seed,
        loss: crate::LossFunction::CrossEntropy {
            label_smoothing: 0.1,
        },
        class_names: Vec::new(),
        class_weights: Vec::new(),
        memory: crate::MemorySpec::default(),
        schedule: Schedule {
            peak: optimizer.learning_rate,
            warmup_steps: 2,
            curve: Curve::Cosine {
                total_steps: 50,
                final_factor: 0.0,
            },
        },
        optimizer,
    }
}

fn plan() -> EpochPlan {
    EpochPlan::new(u64::from(SAMPLES), GLOBAL_BATCH, DATA_SHARDS).unwrap()
}

fn batches(spec: &DataSpec, splits: &Splits, owned: &[ShardIndex], epochs: u32) -> Pipeline {
    batches_with_layout(Layout::Nhwc, spec, splits, owned, epochs)
}

fn batches_with_layout(
    layout: Layout,
    spec: &DataSpec,
    splits: &Splits,
    owned: &[ShardIndex],
    epochs: u32,
) -> Pipeline {
    let transform = Transform::training(
        splits.train.shape(),
        &spec.mean,
        &spec.std,
        &spec.augment,
        SEED,
    )
    .unwrap()
    .with_layout(layout);
    let requests = training_requests(
        &plan(),
        EpochIndex(0)..EpochIndex(epochs),
        owned,
        StepIndex(0),
    );
    Pipeline::start(
        Arc::clone(&splits.train),
        transform,
        SampleOrdering::Shuffled { seed: SEED },
        requests,
        1,
        4,
    )
    .unwrap()
}

fn tag(step: u64) -> ReduceTag {
    ReduceTag {
        generation: Generation(1),
        step: StepIndex(step),
        phase: Phase::Train,
    }
}

/// Trains `steps` steps with `world` members, one thread each. Returns each member's final state
/// and reports.
fn train(
    trainer_spec: impl Fn(ImageShape) -> TrainerSpec,
    world: u32,
    steps: u64,
) -> Vec<(Snapshot, Vec<StepReport>)> {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let group = Arc::new(ThreadGroup::default());
    let member = |rank: u32| {
        let (group, spec, splits) = (Arc::clone(&group), spec.clone(), splits.clone());
        let trainer_spec = trainer_spec(splits.train.shape());
        let layout = crate::inputs::layout(trainer_spec.memory_format);
        move || {
            let mut trainer = Trainer::new(trainer_spec).unwrap();
            trainer.connect(Arc::new(ThreadReducer::new(
                &group,
                world,
                trainer.reductions(),
            )));
            let owned = owned_shards(DATA_SHARDS, world, Rank(rank));
            let epochs = u32::try_from(steps.div_ceil(plan().steps())).unwrap();
            let mut source = batches_with_layout(layout, &spec, &splits, &owned, epochs);
            let mut reports = Vec::new();
            for step in 0..steps {
                let batch = plan().batch(step % plan().steps());
                reports.push(
                    trainer
                        .step(tag(step), owned.len(), batch.end - batch.start, &mut source)
                        .unwrap(),
                );
                if (step + 1).is_multiple_of(plan().steps()) {
                    let full_epoch = Accounting {
                        samples: u64::from(SAMPLES),
                        hash_sum: dataset_hash_sum(u64::from(SAMPLES)),
                    };
                    trainer
                        .accounting()
                        .check(EpochIndex(0), full_epoch)
                        .unwrap();
                    trainer.begin_epoch();
                }
            }
            (trainer.snapshot().unwrap(), reports)
        }
    };
    let threads: Vec<_> = (0..world)
        .map(|rank| std::thread::spawn(member(rank)))
        .collect();
    threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .collect()
}

fn largest_difference(left: &Snapshot, right: &Snapshot) -> f32 {
    let floats = |snapshot: &Snapshot| -> Vec<f32> {
        let model = snapshot
            .tensors
            .iter()
            .filter(|t| t.name.starts_with("model.") && !t.shape.is_empty());
        model
            .flat_map(|t| {
                t.bytes
                    .as_chunks()
                    .0
                    .iter()
                    .map(|b| f32::from_le_bytes(*b))
                    .collect::<Vec<_>>()
            })
            .collect()
    };
    floats(left)
        .iter()
        .zip(floats(right))
        .map(|(a, b)| (a - b).abs())
        .fold(0.0, f32::max)
}

/// A batch with labels but no images.
pub(crate) fn labelled_batch(labels: &[i64]) -> convoy_data::Batch {
    convoy_data::Batch {
        request: convoy_data::BatchRequest {
            split: convoy_data::Split::Train,
            epoch: EpochIndex(0),
            step: StepIndex(0),
            shard: convoy_common::ids::ShardIndex(0),
            positions: 0..labels.len() as u64,
        },
        images: convoy_data::AlignedFloats::default(),
        stored: None,
        pinned: None,
        layout: convoy_data::Layout::Nhwc,
        labels: labels.to_vec(),
        samples: (0..labels.len() as u64).collect(),
        fields: Vec::new(),
        sample_hash_sum: 0,
        skipped: 0,
    }
}

#[test]
fn two_members_match_one_member_and_each_other() {
    check_two_members(&small_cnn(), LEARNING_RATE, 2 * plan().steps());
}

#[test]
#[ignore = "over ten seconds"]
fn long_two_resnet_members_match_one_member_and_each_other() {
    // A small learning rate, because a ResNet that learns fast amplifies rounding differences.
    check_two_members(&resnet18(), 0.001, 2);
}

fn check_two_members(model: &ModelSpec, learning_rate: f64, steps: u64) {
    let spec = |reproducibility| {
        move |shape| TrainerSpec {
            reproducibility,
            ..trainer_spec(model.clone(), shape, sgd(learning_rate), SEED)
        }
    };
    let [fast, bitwise] = BOTH_MODES.map(|reproducibility| {
        let single = train(spec(reproducibility), 1, steps).remove(0);
        let pair = train(spec(reproducibility), 2, steps);
        assert_eq!(pair[0].0, pair[1].0, "both hold the same state");
        assert_eq!(pair[0].1, pair[1].1, "both report the same numbers");
        let difference = largest_difference(&single.0, &pair[0].0);
        assert!(
            difference < 1e-4,
            "one member and two differ by {difference}"
        );
        if reproducibility == Reproducibility::Bitwise {
            assert_eq!(single, pair[0], "for bitwise there is no difference at all");
        }
        single
    });
    let difference = largest_difference(&fast.0, &bitwise.0);
    assert!(
        difference < 1e-4,
        "floats and integers differ by {difference}"
    );
}

#[test]
fn training_lowers_the_loss() {
    let spec = |shape| trainer_spec(small_cnn(), shape, sgd(LEARNING_RATE), SEED);
    let (_, reports) = train(spec, 1, 4 * plan().steps()).remove(0);
    let (first, last) = (reports[0].loss, reports[reports.len() - 1].loss);
    assert!(last < 0.7 * first, "from {first} to {last}");
    assert!(
        reports
            .iter()
            .all(|report| !report.skipped && report.samples == GLOBAL_BATCH)
    );
}

/// Evaluates the whole test split in micro-batches of the given size.
fn evaluate(
    trainer: &mut Trainer,
    (spec, splits): &(DataSpec, Splits),
    micro_batch: u64,
) -> EvaluationCounts {
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let samples = u64::from(TEST_SAMPLES);
    let requests: Vec<_> = evaluation_requests(samples, DATA_SHARDS, &owned, micro_batch).collect();
    let transform = Transform::evaluation(splits.test.shape(), &spec.mean, &spec.std)
        .unwrap()
        .with_layout(Layout::Nhwc);
    let batch_count = requests.len();
    let mut source = Pipeline::start(
        Arc::clone(&splits.test),
        transform,
        SampleOrdering::Sequential,
        requests.into_iter(),
        1,
        4,
    )
    .unwrap();
    let tag = ReduceTag {
        phase: Phase::Evaluate,
        ..tag(0)
    };
    trainer.evaluate(tag, batch_count, &mut source).unwrap()
}

#[test]
fn evaluation_counts_every_test_sample_once_whatever_the_micro_batches() {
    let folder = tempfile::tempdir().unwrap();
    let data = data(folder.path());
    let mut trainer = trainer(&data.1);
    let counts = [7, 50, 1000].map(|micro_batch| evaluate(&mut trainer, &data, micro_batch));
    assert!(
        counts
            .iter()
            .all(|count| count.samples == u64::from(TEST_SAMPLES)
                && count.correct == counts[0].correct),
        "{counts:?}"
    );
}

/// Passes on `countdown` batches unchanged, then puts an infinite pixel into the next one.
struct CorruptingSource {
    inner: Pipeline,
    countdown: u32,
}

impl BatchSource for CorruptingSource {
    fn next_batch(&mut self) -> Result<convoy_data::Batch, TrainingError> {
        let mut batch = self.inner.next_batch()?;
        if self.countdown == 0 {
            batch.images[0] = f32::INFINITY;
        }
        self.countdown = self.countdown.wrapping_sub(1);
        Ok(batch)
    }

    fn recycle(&mut self, batch: convoy_data::Batch) {
        BatchSource::recycle(&mut self.inner, batch);
    }
}

#[test]
fn non_finite_step_consumes_its_samples_without_an_update() {
    BOTH_MODES.into_iter().for_each(check_not_finite);
}

fn check_not_finite(reproducibility: Reproducibility) {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let averaged = OptimizerSpec {
        ema_decay: Some(0.9),
        ..OptimizerSpec::new(OptimizerName::AdamW, 0.01)
    };
    let mut trainer = Trainer::new(TrainerSpec {
        reproducibility,
        ..trainer_spec(small_cnn(), splits.train.shape(), averaged, SEED)
    })
    .unwrap();
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut source = CorruptingSource {
        inner: batches(&spec, &splits, &owned, 1),
        countdown: DATA_SHARDS,
    };
    trainer
        .step(tag(0), owned.len(), GLOBAL_BATCH, &mut source)
        .unwrap();
    // The epoch's accounting advances even in a skipped step.
    let state_without_accounting = |trainer: &Trainer| {
        let mut state = trainer.snapshot().unwrap();
        state
            .tensors
            .retain(|tensor| !tensor.name.starts_with("state.epoch"));
        state
    };
    let before = state_without_accounting(&trainer);

    let report = trainer
        .step(tag(1), owned.len(), GLOBAL_BATCH, &mut source)
        .unwrap();
    assert!(
        report.skipped && report.samples == GLOBAL_BATCH,
        "{report:?}"
    );
    assert_eq!(state_without_accounting(&trainer), before);

    let report = trainer
        .step(tag(2), owned.len(), GLOBAL_BATCH, &mut source)
        .unwrap();
    assert!(!report.skipped);
    assert_ne!(
        state_without_accounting(&trainer).weights_sha256(),
        before.weights_sha256()
    );
}

#[test]
fn a_broken_group_changes_no_state_and_leaves_the_trainer_usable() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let mut trainer = trainer(&splits);
    let before = trainer.snapshot().unwrap();
    trainer.connect(Arc::new(ThreadReducer::broken_at(0, trainer.reductions())));
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let error = trainer
        .step(
            tag(0),
            owned.len(),
            GLOBAL_BATCH,
            &mut batches(&spec, &splits, &owned, 1),
        )
        .unwrap_err();
    assert!(error.to_string().contains("rank 1 is gone"), "{error}");

    trainer.disconnect();
    assert_eq!(trainer.snapshot().unwrap(), before);
    trainer
        .step(
            tag(0),
            owned.len(),
            GLOBAL_BATCH,
            &mut batches(&spec, &splits, &owned, 1),
        )
        .unwrap();
}

#[test]
fn an_epoch_that_missed_samples_is_an_error_with_both_numbers() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let mut trainer = trainer(&splits);
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    trainer
        .step(
            tag(0),
            owned.len(),
            GLOBAL_BATCH,
            &mut batches(&spec, &splits, &owned, 1),
        )
        .unwrap();
    let full_epoch = Accounting {
        samples: u64::from(SAMPLES),
        hash_sum: dataset_hash_sum(u64::from(SAMPLES)),
    };
    let error = trainer
        .accounting()
        .check(EpochIndex(0), full_epoch)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("epoch 0")
            && error.contains("40 samples")
            && error.contains("dataset has 200"),
        "{error}"
    );
}

#[test]
fn initialization_matches_pytorch_and_depends_only_on_the_seed() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let (first, second) = (
        trainer(&splits).snapshot().unwrap(),
        trainer(&splits).snapshot().unwrap(),
    );
    assert_eq!(first, second);
    let conv2 = first
        .tensors
        .iter()
        .find(|t| t.name == "model.conv2.weight")
        .unwrap();
    let values: Vec<f64> = conv2
        .bytes
        .as_chunks()
        .0
        .iter()
        .map(|b| f64::from(f32::from_le_bytes(*b)))
        .collect();
    let bound = 1.0 / (32.0f64 * 9.0).sqrt();
    let deviation = (values.iter().map(|v| v * v).sum::<f64>() / values.len() as f64).sqrt();
    assert!(values.iter().all(|v| v.abs() <= bound));
    assert!(
        (deviation - bound / 3.0f64.sqrt()).abs() < 0.02 * bound,
        "an even draw from +-{bound} deviates by {deviation}"
    );
}

#[test]
fn tensors_are_named_as_pytorch_names_them() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let snapshot = trainer(&splits).snapshot().unwrap();
    let names: Vec<_> = snapshot
        .tensors
        .iter()
        .filter_map(|t| t.name.strip_prefix("model."))
        .collect();
    let expected = [
        "conv1.weight",
        "bn1.weight",
        "bn1.bias",
        "conv2.weight",
        "bn2.weight",
        "bn2.bias",
        "fc1.weight",
        "fc1.bias",
        "fc2.weight",
        "fc2.bias",
        "bn1.running_mean",
        "bn1.running_var",
        "bn2.running_mean",
        "bn2.running_var",
        "bn1.num_batches_tracked",
        "bn2.num_batches_tracked",
    ];
    assert_eq!(names, expected);
}
