//! Benchmarks how long the training thread takes to copy the state for a checkpoint and to compute
//! its digest, for a ResNet-18 with momentum. FILE receives all timings as JSON:
//! `cargo run --release -p convoy-graph-training --example state -- [ROUNDS] [FILE]`.
//!
//! As in a real job, each copy follows a training step (so caches are realistic) and is written by
//! a background thread.

use std::collections::BTreeMap;
use std::error::Error;
use std::hint::black_box;
use std::path::Path;
use std::time::Instant;

use convoy_checkpoint::{SliceIdentity, write_slice};
use convoy_common::ids::{
    Attempt, EpochIndex, Generation, JobId, Phase, Rank, ShardIndex, StepIndex,
};
use convoy_common::partition::EpochPlan;
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec, Precision,
    Reproducibility, Stem,
};
use convoy_data::synthetic::write_cifar10_dataset;
use convoy_data::{Pipeline, SampleOrdering, Splits, Transform, open, training_requests};
use convoy_graph_training::{LossFunction, Trainer, TrainerSpec, layout};
use convoy_step::reduce::ReduceTag;
use convoy_step::slice_copy::SliceCopy;
use convoy_torch::DeviceType;

const SAMPLES: u32 = 4096;
const BATCH: u64 = 8;

type BoxError = Box<dyn Error + Send + Sync>;

/// Milliseconds per round, by label.
type Timings = BTreeMap<String, Vec<f64>>;

fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let rounds: u64 = arguments.next().map_or(Ok(15), |text| text.parse())?;
    tch::set_num_threads(1);
    let folder = tempfile::tempdir()?;
    let mut times = Timings::new();
    for format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
        for world in [1, 2, 4] {
            measure(format, world, rounds, folder.path(), &mut times)?;
        }
    }
    println!("ResNet-18 with momentum, {rounds} rounds, ms        median   longest");
    for (label, times) in &mut times {
        times.sort_unstable_by(f64::total_cmp);
        let [median, longest] = [times.len() / 2, times.len() - 1].map(|index| times[index]);
        println!("{label:50}{median:9.1} {longest:9.1}");
    }
    if let Some(file) = arguments.next() {
        std::fs::write(file, serde_json::to_vec(&times)?)?;
    }
    Ok(())
}

fn measure(
    format: MemoryFormat,
    world: u32,
    rounds: u64,
    folder: &Path,
    times: &mut Timings,
) -> Result<(), BoxError> {
    let data = write_cifar10_dataset(&folder.join("data"), SAMPLES, 100, 10, 1)?;
    let splits = open(&data, Some(10))?;
    let mut trainer = Trainer::new(resnet18(format, &splits))?;
    let mut batches = batches(format, &splits, &data.mean, &data.std)?;
    let mut copy = SliceCopy::default();
    copy.reserve(trainer.slice_len(Rank(0), world));
    let mut writer = std::thread::spawn(|| Ok::<_, BoxError>(copy));
    for step in (0..rounds).map(StepIndex) {
        trainer.step(tag(step), 1, BATCH, &mut batches)?;
        let mut copy = writer.join().map_err(|_| "the writer panicked")??;
        let mut record = |label: &str, since: Instant| {
            let milliseconds = since.elapsed().as_secs_f64() * 1e3;
            let times = times.entry(format!("{format:?}, {label}")).or_default();
            times.push(milliseconds);
        };
        let start = Instant::now();
        trainer.copy_slice(Rank(0), world, &mut copy);
        record(&format!("copy for the slice of one of {world}"), start);
        if world == 1 {
            let start = Instant::now();
            black_box(trainer.state_digest());
            record("digest in place", start);
            let start = Instant::now();
            let snapshot = black_box(trainer.snapshot()?);
            record("snapshot in fresh memory", start);
            black_box(snapshot.state_sha256());
            record("snapshot and its SHA-256", start);
        }
        let path = folder.join(format!("{format:?}-{world}-{step}"));
        writer = std::thread::spawn(move || {
            write(&path, step, world, &mut copy)?;
            Ok(copy)
        });
    }
    writer.join().map_err(|_| "the writer panicked")??;
    Ok(())
}

fn write(folder: &Path, step: StepIndex, world: u32, copy: &mut SliceCopy) -> Result<(), BoxError> {
    let identity = SliceIdentity {
        job: JobId::try_from("measured".to_owned())?,
        step,
        epoch: EpochIndex(0),
        generation: Generation(1),
        attempt: Attempt::default(),
        rank: Rank(0),
        world,
    };
    let content = copy.content();
    write_slice(folder, &identity, &content.tensors, &BTreeMap::new())?;
    Ok(std::fs::remove_dir_all(folder)?)
}

fn resnet18(memory_format: MemoryFormat, splits: &Splits) -> TrainerSpec {
    let optimizer = OptimizerSpec {
        momentum: 0.9,
        ..OptimizerSpec::new(OptimizerName::Sgd, 1e-4)
    };
    TrainerSpec {
        device_type: DeviceType::Cpu,
        augment: AugmentSpec::default(),
        model: ModelSpec {
            stem: Stem::Cifar,
            ..ModelSpec::new(ModelName::Resnet18, 10)
        },
        shape: splits.train.shape(),
        seed: 1,
        precision: Precision::F32,
        reproducibility: Reproducibility::Bitwise,
        data_shards: 1,
        memory_format,
        loss: LossFunction::CrossEntropy {
            label_smoothing: 0.0,
        },
        class_names: Vec::new(),
        class_weights: Vec::new(),
        memory: convoy_graph_training::MemorySpec::default(),
        schedule: Schedule {
            peak: optimizer.learning_rate,
            warmup_steps: 0,
            curve: Curve::Constant,
        },
        optimizer,
    }
}

fn batches(
    format: MemoryFormat,
    splits: &Splits,
    mean: &[f32],
    std: &[f32],
) -> Result<Pipeline, BoxError> {
    let transform =
        Transform::evaluation(splits.train.shape(), mean, std)?.with_layout(layout(format));
    let plan = EpochPlan::new(u64::from(SAMPLES), BATCH, 1)?;
    let epochs = EpochIndex(0)..EpochIndex(1000);
    let requests = training_requests(&plan, epochs, &[ShardIndex(0)], StepIndex(0));
    let ordering = SampleOrdering::Shuffled { seed: 1 };
    let train = std::sync::Arc::clone(&splits.train);
    Ok(Pipeline::start(train, transform, ordering, requests, 1, 4)?)
}

fn tag(step: StepIndex) -> ReduceTag {
    ReduceTag {
        generation: Generation(1),
        step,
        phase: Phase::Train,
    }
}
