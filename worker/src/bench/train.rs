//! Benchmarks training steps with the trainer, reducer, ring and data pipeline that jobs use, but
//! without membership and checkpoints.

mod batches;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use convoy_collective::{Collective, DeviceGroup, WorkerGpus};
use convoy_common::ids::{Generation, Phase, StepIndex};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, DataSpec, MemoryFormat, ModelSpec, OptimizerSpec, Precision, Reproducibility,
};
use convoy_data::{ImageShape, Splits};
use convoy_engine::GroupReducer;
use convoy_graph::shared_reductions;
use convoy_graph_training::{LossFunction, Trainer, TrainerSpec};
use convoy_runtime::gpu_timeouts;
use convoy_runtime::json_lines;
use convoy_step::reduce::ReduceTag;
use convoy_step::times::StepTimes;
use convoy_torch::DeviceType;
use serde::Deserialize;
use serde_json::{Value, json};

use super::arguments::MemberArguments;
use super::ring;
use batches::{Batches, Source};

#[derive(Clone, Debug, Args)]
pub(crate) struct TrainArguments {
    #[command(flatten)]
    pub(super) member: MemberArguments,
    /// What to train, as JSON.
    #[arg(long)]
    config: String,
}

/// What to train. The Python baseline reads the same fields, except for how gradients are summed.
#[derive(Debug, Deserialize)]
struct Config {
    model: ModelSpec,
    /// Channels, height, width.
    shape: [usize; 3],
    /// The global batch size.
    batch: u64,
    optimizer: OptimizerSpec,
    reproducibility: Reproducibility,
    /// Compute on a GPU.
    gpu: bool,
    precision: Precision,
    /// The maximum number of micro-batches per step, over all members.
    data_shards: u32,
    /// `[data]` of a job spec, for requests that read a dataset.
    data: Option<DataSpec>,
}

/// A request for one measurement.
#[derive(Clone, Copy, Debug, Deserialize)]
struct TrainRequest {
    /// Micro-batches per member and step.
    micro_batches: u32,
    /// The number of timed steps.
    steps: u32,
    /// The number of untimed steps to run first.
    warm_up: u32,
    /// Whether to read the dataset instead of reusing fixed batches.
    #[serde(default)]
    dataset: bool,
}

/// Serves requests until standard input closes.
pub(super) fn serve(arguments: &TrainArguments) -> anyhow::Result<()> {
    let config: Config = serde_json::from_str(&arguments.config).context("--config is invalid")?;
    let device_type = config.device_type();
    crate::check::load_libtorch(device_type)?;
    tch::set_num_threads(1);
    if config.gpu {
        let bitwise = config.reproducibility == Reproducibility::Bitwise;
        convoy_torch::use_deterministic_kernels(bitwise)?;
    }
    let splits = config.open_dataset()?;
    let Some(ring) = ring::join(&arguments.member)? else {
        return Ok(());
    };
    let group: Arc<dyn Collective> = if config.gpu {
        Arc::new(DeviceGroup::new(
            ring,
            WorkerGpus::new(1, gpu_timeouts(STEP_TIMEOUT_S)),
        ))
    } else {
        Arc::new(ring)
    };
    group.connect_devices()?;
    let trainer = Trainer::new(config.trainer_spec())?;
    trainer.connect(Arc::new(GroupReducer::new(
        group,
        shared_reductions(&trainer),
    )));
    json_lines::send(&json!({ "ready": {
        "version": convoy_runtime::BUILD,
        "libtorch": convoy_torch::library_version(),
        "memory_format": format!("{FORMAT:?}"),
    } }))?;
    let mut bench = Bench {
        member: &arguments.member,
        batches: Batches::new(&arguments.member, config, splits),
        trainer,
        step: 0,
    };
    while let Some(request) = json_lines::receive::<TrainRequest>()? {
        bench.run(request)?;
    }
    Ok(())
}

/// The memory format that jobs use by default.
const FORMAT: MemoryFormat = MemoryFormat::ChannelsLast;

/// The step timeout that jobs use by default. It allows for selecting and compiling kernels in the
/// first steps.
const STEP_TIMEOUT_S: u32 = 60;

impl Config {
    fn device_type(&self) -> DeviceType {
        if self.gpu {
            DeviceType::Gpu
        } else {
            DeviceType::Cpu
        }
    }

    fn shape(&self) -> ImageShape {
        let [channels, height, width] = self.shape;
        ImageShape {
            channels,
            height,
            width,
        }
    }

    fn trainer_spec(&self) -> TrainerSpec {
        TrainerSpec {
            device_type: self.device_type(),
            augment: AugmentSpec::default(),
            model: self.model.clone(),
            shape: self.shape(),
            seed: 1,
            precision: self.precision,
            reproducibility: self.reproducibility,
            data_shards: self.data_shards,
            memory_format: FORMAT,
            loss: LossFunction::CrossEntropy {
                label_smoothing: 0.0,
            },
            class_names: Vec::new(),
            class_weights: Vec::new(),
            memory: convoy_graph_training::MemorySpec::default(),
            optimizer: self.optimizer.clone(),
            schedule: Schedule {
                peak: self.optimizer.learning_rate,
                warmup_steps: 0,
                curve: Curve::Constant,
            },
        }
    }

    fn open_dataset(&self) -> anyhow::Result<Option<(DataSpec, Splits)>> {
        let Some(spec) = self.data.clone() else {
            return Ok(None);
        };
        let splits = convoy_data::open(&spec, self.model.classes)?;
        ensure!(
            splits.train.shape() == self.shape(),
            "image shape mismatch: the dataset's images are {}, but the benchmark expects {}",
            splits.train.shape(),
            self.shape()
        );
        Ok(Some((spec, splits)))
    }
}

struct Bench<'a> {
    member: &'a MemberArguments,
    batches: Batches,
    trainer: Trainer,
    step: u64,
}

impl Bench<'_> {
    /// Runs the requested steps and replies with their timings.
    fn run(&mut self, request: TrainRequest) -> anyhow::Result<()> {
        let samples = self.batches.global_batch();
        let world = self.member.world;
        let source = if request.dataset {
            Source::Dataset
        } else {
            Source::Fixed
        };
        let batches = self.batches.get(source, request.micro_batches * world)?;
        let mut seconds = Vec::with_capacity(request.steps as usize);
        let (mut loss, mut repeated) = (f64::NAN, 0);
        let mut times = StepTimes::default();
        let mut start = Instant::now();
        for step in 0..request.warm_up + request.steps {
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(self.step),
                phase: Phase::Train,
            };
            self.step += 1;
            let report =
                self.trainer
                    .step(tag, request.micro_batches as usize, samples, batches)?;
            ensure!(
                !report.skipped,
                "a step was skipped: the loss is {}",
                report.loss
            );
            loss = report.loss;
            let end = Instant::now();
            if step >= request.warm_up {
                seconds.push((end - start).as_secs_f64());
                times += self.trainer.times();
                repeated += u32::from(report.runs > 1);
            }
            start = end;
        }
        let parts = mean_step_times(times, request.steps);
        json_lines::send(
            &json!({ "seconds": seconds, "loss": loss, "parts": parts, "repeated": repeated }),
        )
    }
}

/// The mean duration of each phase of a step, in seconds.
fn mean_step_times(times: StepTimes, steps: u32) -> Value {
    let mean = |part: Duration| part.as_secs_f64() / f64::from(steps.max(1));
    json!({
        "data": mean(times.data),
        "forward": mean(times.forward),
        "backward": mean(times.backward),
        "reduction": mean(times.reduction),
        "update": mean(times.update),
    })
}
