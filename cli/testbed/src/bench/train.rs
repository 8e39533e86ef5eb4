//! `convoy bench train`: training steps, or everything from file to update, beside PyTorch's.

mod contender;
mod groups;
mod table;
mod workload;

use std::path::absolute;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use convoy_cli::worker_program::WorkerProgram;
use convoy_output::{eprint_line, print_line};
use convoy_process::Spawner;
use serde::Serialize;
use serde_json::{Value, json};

use self::contender::{Contender, end_to_end_contenders, pytorch_steps, step_contenders};
use self::groups::Groups;
use self::workload::Workload;
use super::arguments::{ModelArgument, TrainArguments};
use super::group::{Answer, Parts};
use super::python::{self, Errors, Python};
use super::report::Report;
use crate::statistics::{Spread, rotation, slowest};

/// Untimed steps of each turn: caches and pages are the other contenders' when it begins.
const WARM_UP_STEPS: u32 = 1;
/// The same where batches are prepared ahead, until the first ones are used up, which cost nobody's time; and where kernels are chosen first.
const LONG_WARM_UP_STEPS: u32 = 10;
const END_TO_END_STEPS: u32 = 60;

/// What was measured of one workload with one number of workers.
#[derive(Debug, Serialize)]
pub(super) struct Case {
    workload: Workload,
    workers: u32,
    steps: u32,
    end_to_end: bool,
    groups: Vec<Value>,
    outcomes: Vec<Outcome>,
}

/// What one contender did there.
#[derive(Clone, Debug, Serialize)]
struct Outcome {
    contender: Contender,
    /// Every timed step of every round, at the slowest member.
    step_seconds: Vec<Vec<f64>>,
    /// The mean step of each round, so that a wait for data or a repeated step counts whenever it comes.
    round_seconds: Vec<f64>,
    /// Timed steps that were computed again because a gradient outgrew its scale.
    repeated_steps: u64,
    /// After the last step; random data of the same kind for all.
    loss: f64,
    /// Where the time of a step went, of each member in each round.
    parts: Vec<Parts>,
    /// With `--memory`: the most resident memory that any of its processes had, libraries included.
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_bytes: Option<u64>,
}

/// Measures everything that was asked for, prints it and writes it.
pub(super) async fn run(arguments: &TrainArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let workloads = workloads(arguments)?;
    if arguments.gpu {
        // Before a PyTorch is installed for it.
        let mut check = WorkerProgram::find_with_libtorch()?.command();
        check.args(["--check", "--gpu"]);
        python::run(spawner, check, &[], Errors::Kept).await?;
    }
    let report = Report::begin(&arguments.common, spawner).await?;
    let mut cases = Vec::new();
    for workload in workloads {
        for workers in &arguments.workers {
            let case = measure(arguments, spawner, report.python(), &workload, *workers).await?;
            print_line(format_args!("\n{}", table::table(&case)));
            cases.push(case);
        }
    }
    report.write(json!({ "benchmark": "train", "cases": cases }))
}

fn workloads(arguments: &TrainArguments) -> anyhow::Result<Vec<Workload>> {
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
        Some(absolute(&arguments.data).context("--data is no path")?)
    } else {
        None
    };
    let (batch, gpu) = (arguments.batch, arguments.gpu);
    let built_in = |model: &ModelArgument| Workload::new(*model, batch, data.as_deref(), gpu);
    let workloads: Vec<_> = match &arguments.file {
        Some(file) => vec![Workload::of_file(file, batch, gpu)?],
        None => models.iter().map(built_in).collect(),
    };
    for workload in &workloads {
        for shards in &arguments.shards {
            let batch = workload.batch();
            ensure!(
                batch.is_multiple_of(*shards),
                "a batch of {batch} can't be cut into {shards} equal micro-batches"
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
            "--shards {}: not a multiple of {workers} workers, which would compute different numbers of micro-batches",
            uneven.copied().unwrap_or_default()
        );
    }
    Ok(workloads)
}

async fn measure(
    arguments: &TrainArguments,
    spawner: &Spawner,
    python: Option<&Python>,
    workload: &Workload,
    workers: u32,
) -> anyhow::Result<Case> {
    let modes = arguments.modes();
    let contenders = if arguments.end_to_end {
        end_to_end_contenders(&modes, &arguments.shards, workers, python.is_some())
    } else {
        let formats = pytorch_steps(arguments.gpu, arguments.compile);
        let formats = if python.is_some() { formats } else { &[] };
        step_contenders(&modes, &arguments.shards, workers, formats)
    };
    let default_steps = if arguments.end_to_end {
        END_TO_END_STEPS
    } else {
        workload.steps_per_turn()
    };
    let steps = arguments.steps.unwrap_or(default_steps);
    let mut groups =
        Groups::start(spawner, python, workload, arguments, workers, &contenders).await?;
    eprint_line(format_args!(
        "{} with {workers} workers: ready",
        workload.name()
    ));
    let mut outcomes: Vec<_> = contenders.into_iter().map(Outcome::new).collect();
    for round in 0..arguments.common.rounds.get() {
        for place in rotation(outcomes.len(), round as usize) {
            let outcome = &mut outcomes[place];
            let turn = outcome.contender.turn(steps, warm_up(arguments));
            let answers = groups.turn(place, &turn).await?;
            outcome.add(answers);
        }
        eprint_line(format_args!("round {} done", round + 1));
    }
    for (index, outcome) in outcomes.iter_mut().enumerate().filter(|_| arguments.memory) {
        outcome.peak_bytes = groups.peak_bytes(index);
    }
    let facts = groups.facts();
    groups.end().await?;
    Ok(Case {
        workload: workload.clone(),
        workers,
        steps,
        end_to_end: arguments.end_to_end,
        groups: facts,
        outcomes,
    })
}

fn warm_up(arguments: &TrainArguments) -> u32 {
    if arguments.end_to_end || arguments.gpu {
        LONG_WARM_UP_STEPS
    } else {
        WARM_UP_STEPS
    }
}

impl Outcome {
    fn new(contender: Contender) -> Self {
        Self {
            contender,
            step_seconds: Vec::new(),
            round_seconds: Vec::new(),
            repeated_steps: 0,
            loss: f64::NAN,
            parts: Vec::new(),
            peak_bytes: None,
        }
    }

    fn add(&mut self, answers: Vec<Answer>) {
        // All members repeat the same steps.
        self.repeated_steps += answers.first().map_or(0, |answer| answer.repeated);
        let losses: Vec<f64> = answers.iter().filter_map(|answer| answer.loss).collect();
        self.loss = losses.iter().sum::<f64>() / losses.len() as f64;
        self.parts
            .extend(answers.iter().filter_map(|answer| answer.parts));
        let times: Vec<_> = answers.into_iter().map(|answer| answer.seconds).collect();
        let steps = slowest(&times);
        self.round_seconds
            .push(steps.iter().sum::<f64>() / steps.len() as f64);
        self.step_seconds.push(steps);
    }

    fn median(&self) -> f64 {
        Spread::of(&self.round_seconds).map_or(f64::NAN, |spread| spread.median)
    }
}

/// The one with the smallest median of those that `admitted` admits.
fn fastest(outcomes: &[Outcome], admitted: impl Fn(&Contender) -> bool) -> Option<&Outcome> {
    outcomes
        .iter()
        .filter(|outcome| admitted(&outcome.contender))
        .min_by(|a, b| a.median().total_cmp(&b.median()))
}

#[cfg(test)]
mod tests;
