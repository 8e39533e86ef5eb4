//! `convoy bench train`: compares training speed with PyTorch, on batches in memory, end to end
//! from files, or with a script. In each round, every competitor gets one *turn* of timed steps.

mod competitor;
mod gated_job;
mod groups;
mod table;
mod workload;

use std::path::{Path, absolute};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use convoy_cli::worker_program::WorkerProgram;
use convoy_output::{eprint_line, print_line};
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{median, rotation, slowest};
use serde::Serialize;
use serde_json::{Value, json};

use self::competitor::{
    Competitor, end_to_end_competitors, pytorch_variants, script_competitors, step_competitors,
    tls_competitors,
};
use self::groups::CompetitorGroups;
use self::workload::Workload;
use crate::arguments::developer::{ModelArgument, TrainArguments};
use crate::data::TORCHVISION;
use crate::elastic_job::write_code;
use crate::group::{StepBreakdown, TurnResult};
use crate::python::{self, Python, StderrMode};
use crate::report::BenchReport;

/// Untimed steps at the start of a turn, when caches still hold the previous competitor's data.
const WARM_UP_STEPS: u32 = 1;
/// A longer warm-up. End-to-end runs must first use up prefetched batches, which would cost no
/// time, and GPUs must choose their kernels.
const LONG_WARM_UP_STEPS: u32 = 10;
/// The warm-up for scripts. DDP rebuilds its buckets in the second step, and a DataLoader starts
/// with two prefetched batches.
const SCRIPT_WARM_UP_STEPS: u32 = 2;
const DEFAULT_SCRIPT: &str = include_str!("train/resnet18.py");
const END_TO_END_STEPS: u32 = 60;
/// The time limit of a turn. It is ample for a few ResNet steps on a slow core, or for one
/// compilation.
const TURN_TIMEOUT: Duration = Duration::from_secs(900);

/// The results for one workload and worker count.
#[derive(Debug, Serialize)]
pub(super) struct BenchCase {
    workload: Workload,
    workers: u32,
    steps: u32,
    end_to_end: bool,
    groups: Vec<Value>,
    outcomes: Vec<CompetitorResults>,
}

/// One competitor's results within a case.
#[derive(Clone, Debug, Serialize)]
struct CompetitorResults {
    #[serde(rename = "contender")]
    competitor: Competitor,
    /// The slowest member's time for each timed step, by round.
    step_seconds: Vec<Vec<f64>>,
    /// Mean step time per round. Unlike a median, it includes occasional data waits and repeated
    /// steps.
    round_seconds: Vec<f64>,
    /// Timed steps that were computed again because a gradient overflowed the scale that Convoy
    /// uses for exact summation.
    repeated_steps: u64,
    /// The loss after the last step. All competitors get the same kind of random data.
    loss: f64,
    /// The time of each phase of a step, with one entry per member and round.
    parts: Vec<StepBreakdown>,
    /// With `--memory`: the highest peak resident memory of its processes, including libraries.
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_bytes: Option<u64>,
}

/// Runs the requested cases, prints their tables and writes the JSON report.
pub(super) async fn run(arguments: &TrainArguments) -> anyhow::Result<()> {
    let folder = ScratchFolder::create(&std::env::temp_dir(), "convoy-bench-train")?;
    let workloads = workloads(arguments, folder.path())?;
    if arguments.gpu {
        // Check for a usable GPU before installing PyTorch.
        let mut check = WorkerProgram::find_with_libtorch()?.command();
        check.args(["--check", "--gpu"]);
        python::run(check, &[], StderrMode::Capture).await?;
    }
    let common = &arguments.common;
    let report = match arguments.tls {
        true => BenchReport::without_python(common.rounds.get(), &common.file)?,
        false => BenchReport::start(common).await?,
    };
    // `Some(None)` is `--script` without a path. That selects the default script, which imports
    // torchvision.
    if let (Some(None), Some(python)) = (&arguments.script, report.python()) {
        python.ensure_package(TORCHVISION, "pillow").await?;
    }
    let mut cases = Vec::new();
    for workload in workloads {
        for workers in &arguments.workers {
            let case = measure(arguments, report.python(), &workload, *workers).await?;
            print_line(format_args!("\n{}", table::table(&case)));
            cases.push(case);
        }
    }
    report.write(json!({ "benchmark": "train", "cases": cases }))
}

/// The workloads that the arguments select. Fails unless each batch divides evenly into data shards
/// (micro-batches), and the shards divide evenly among the workers. The default script is written
/// into `folder`.
fn workloads(arguments: &TrainArguments, folder: &Path) -> anyhow::Result<Vec<Workload>> {
    let default: &[ModelArgument] = if arguments.end_to_end {
        &[ModelArgument::SmallCnn]
    } else if arguments.gpu {
        ModelArgument::value_variants()
    } else {
        &[ModelArgument::SmallCnn, ModelArgument::Resnet18]
    };
    let models = if arguments.model.is_empty() {
        default
    } else {
        arguments.model.as_slice()
    };
    let data = if arguments.end_to_end {
        Some(absolute(&arguments.data).context("--data is not a valid path")?)
    } else {
        None
    };
    let (batch, gpu) = (arguments.batch, arguments.gpu);
    let built_in = |model: &ModelArgument| Workload::new(*model, batch, data.as_deref(), gpu);
    let workloads: Vec<_> = match (&arguments.script, &arguments.file) {
        (Some(Some(script)), _) => vec![Workload::from_script(script, batch)?],
        // `--script` was given without a path.
        (Some(None), _) => {
            let script = write_code(folder, "resnet18.py", DEFAULT_SCRIPT)?;
            vec![Workload::from_script(&script, batch)?]
        }
        (None, Some(file)) => vec![Workload::from_file(file, batch, gpu)?],
        (None, None) => models.iter().map(built_in).collect(),
    };
    for workload in &workloads {
        for shards in &arguments.shards {
            let batch = workload.batch;
            ensure!(
                batch.is_multiple_of(*shards),
                "a batch of {batch} can't be split into {shards} equal micro-batches"
            );
        }
    }
    ensure!(
        !arguments.gpu || arguments.workers == [1],
        "--gpu measures one worker, so --workers can only be 1"
    );
    for workers in &arguments.workers {
        let uneven = arguments
            .shards
            .iter()
            .find(|shards| !shards.is_multiple_of(*workers));
        ensure!(
            uneven.is_none(),
            "--shards {} is not a multiple of the worker count {workers}, so the workers would \
             compute different numbers of micro-batches",
            uneven.copied().unwrap_or_default()
        );
    }
    Ok(workloads)
}

/// Starts all competitors for one workload and worker count, and times them in every round.
async fn measure(
    arguments: &TrainArguments,
    python: Option<&Python>,
    workload: &Workload,
    workers: u32,
) -> anyhow::Result<BenchCase> {
    let modes = arguments.modes();
    let competitors = if arguments.end_to_end {
        end_to_end_competitors(&modes, &arguments.shards, workers, python.is_some())
    } else if arguments.tls {
        tls_competitors(&modes, &arguments.shards, workers)
    } else if workload.script.is_some() {
        script_competitors(&modes, &arguments.shards, workers)
    } else {
        let variants = pytorch_variants(arguments.gpu, arguments.compile);
        let variants = if python.is_some() { variants } else { &[] };
        step_competitors(&modes, &arguments.shards, workers, variants)
    };
    let default_steps = if arguments.end_to_end {
        END_TO_END_STEPS
    } else {
        workload.steps_per_turn
    };
    let steps = arguments.steps.unwrap_or(default_steps);
    let mut groups =
        CompetitorGroups::start(python, workload, arguments, workers, &competitors).await?;
    eprint_line(format_args!(
        "{} with {workers} workers: ready",
        workload.name
    ));
    let mut outcomes: Vec<_> = competitors
        .into_iter()
        .map(CompetitorResults::new)
        .collect();
    for round in 0..arguments.common.rounds.get() {
        for competitor_index in rotation(outcomes.len(), round as usize) {
            let outcome = &mut outcomes[competitor_index];
            let warm_up = warm_up_steps(arguments);
            let turn = groups.run_turn(competitor_index, &outcome.competitor, steps, warm_up);
            outcome.record_turn(turn.await?);
        }
        eprint_line(format_args!("round {} done", round + 1));
    }
    if arguments.memory {
        for (index, outcome) in outcomes.iter_mut().enumerate() {
            outcome.peak_bytes = groups.peak_bytes(index);
        }
    }
    let metadata = groups.metadata();
    groups.shutdown().await?;
    Ok(BenchCase {
        workload: workload.clone(),
        workers,
        steps,
        end_to_end: arguments.end_to_end,
        groups: metadata,
        outcomes,
    })
}

fn warm_up_steps(arguments: &TrainArguments) -> u32 {
    if arguments.end_to_end || arguments.gpu {
        LONG_WARM_UP_STEPS
    } else if arguments.script.is_some() {
        SCRIPT_WARM_UP_STEPS
    } else {
        WARM_UP_STEPS
    }
}

impl CompetitorResults {
    fn new(competitor: Competitor) -> Self {
        Self {
            competitor,
            step_seconds: Vec::new(),
            round_seconds: Vec::new(),
            repeated_steps: 0,
            loss: f64::NAN,
            parts: Vec::new(),
            peak_bytes: None,
        }
    }

    fn record_turn(&mut self, results: Vec<TurnResult>) {
        // All members repeat the same steps.
        self.repeated_steps += results.first().map_or(0, |result| result.repeated);
        let losses: Vec<f64> = results.iter().filter_map(|result| result.loss).collect();
        self.loss = losses.iter().sum::<f64>() / losses.len() as f64;
        self.parts
            .extend(results.iter().filter_map(|result| result.parts));
        let times: Vec<_> = results.into_iter().map(|result| result.seconds).collect();
        let steps = slowest(&times);
        self.round_seconds
            .push(steps.iter().sum::<f64>() / steps.len() as f64);
        self.step_seconds.push(steps);
    }

    fn median(&self) -> f64 {
        median(&self.round_seconds).unwrap_or(f64::NAN)
    }
}

/// The results with the lowest median step time, among competitors that match `predicate`.
fn fastest(
    outcomes: &[CompetitorResults],
    predicate: impl Fn(&Competitor) -> bool,
) -> Option<&CompetitorResults> {
    outcomes
        .iter()
        .filter(|outcome| predicate(&outcome.competitor))
        .min_by(|a, b| a.median().total_cmp(&b.median()))
}

#[cfg(test)]
mod tests;
