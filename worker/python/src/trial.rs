//! The script check that `convoy new` and `convoy validate` run. It trains the last step of the
//! first epoch and the step after it. It then repeats the second of these in a fresh process, from
//! the saved state, and compares the results; see `convoy_worker.diagnostics.trial`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::Parser;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Generation, Phase, Position, ShardIndex, StepIndex};
use convoy_common::metrics::Metric;
use convoy_common::script::ScriptReport;
use convoy_data::Files;
use convoy_engine::{Engine, EngineError, StepRequest};
use convoy_step::activity;
use convoy_step::reduce::ReduceTag;

use crate::engine::ScriptEngine;
use crate::interface::calls;
use crate::stacks;
use crate::watchdog::{OPENING_DATA, Watchdog};

#[derive(Clone, clap::Args)]
pub(crate) struct TrialArguments {
    /// The job spec as JSON.
    #[arg(long)]
    spec_file: PathBuf,
    /// Where to write what was found, as JSON.
    #[arg(long)]
    report: PathBuf,
    /// Write an error into the report too, instead of printing it.
    #[arg(long)]
    report_failure: bool,
    /// Compute on a GPU.
    #[arg(long)]
    gpu: bool,
    /// Fork for each line of standard input, which has the flags of a round.
    #[arg(long)]
    serve: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
    #[command(flatten)]
    round: Round,
}

/// The flags of one start of the script.
#[derive(Clone, Parser)]
struct Round {
    /// Stop early if the script needs a value for this key of the spec. May be repeated.
    #[arg(long, value_name = "KEY")]
    choose: Vec<String>,
    /// Do only what a worker does before its first step.
    #[arg(long)]
    startup_only: bool,
    /// In the fresh process, the file descriptor that holds the first process's state and results.
    #[arg(long, hide = true)]
    earlier_results: Option<i32>,
}

impl Round {
    fn needs_keys(&self) -> Result<bool, EngineError> {
        Ok(!needed_keys(&self.choose)?.is_empty())
    }
}

/// Reports the failure that ends the check, and returns the exit code.
pub(crate) fn report_failure(arguments: &TrialArguments, mut failure: Diagnostic) -> u8 {
    if failure.code == Code::OUT_OF_MEMORY && failure.hints.is_empty() {
        failure = failure.hint(
            "compute fewer samples at once: lower training.global_batch, or raise \
             training.data_shards",
        );
    }
    let report = ScriptReport {
        failure: Some(failure.clone()),
        ..ScriptReport::default()
    };
    if arguments.report_failure && write_report(arguments, &report).is_ok() {
        return convoy_runtime::exit_code(&failure);
    }
    convoy_runtime::report_failure(&failure)
}

pub(crate) fn run(arguments: &TrialArguments) -> anyhow::Result<()> {
    let round = match arguments.serve {
        true => serve(arguments)?,
        false => arguments.round.clone(),
    };
    start_watchdog(arguments)?;
    let reported = arguments.clone();
    convoy_runtime::kernel_assertions::set_reporter(move |error| {
        report_failure(&reported, Diagnostic::from_error(&error));
    });
    let outcome = try_script(arguments, &round);
    // Report needed keys before an error, since a wrong key may have caused that error.
    let needed_keys = needed_keys(&round.choose)?;
    let report = match needed_keys.is_empty() {
        true => outcome?,
        false => ScriptReport {
            needed_keys,
            ..ScriptReport::default()
        },
    };
    write_report(arguments, &report)
}

fn start_watchdog(arguments: &TrialArguments) -> anyhow::Result<Watchdog> {
    let watched = arguments.clone();
    Watchdog::start(move |hang| report_failure(&watched, hang))
        .context("cannot start the timeout watchdog for the script check")
}

/// Returns only in the processes that the server forks.
fn serve(arguments: &TrialArguments) -> anyhow::Result<Round> {
    let spec = convoy_runtime::read_spec(&arguments.spec_file)?;
    stacks::install(&spec)?;
    let python = spec.python.context("the spec has no [python] section")?;
    let watchdog = start_watchdog(arguments)?;
    calls::preload(python.script.as_os_str(), arguments.gpu)?;
    watchdog.stop();
    let words = ["check".to_owned()].into_iter().chain(calls::serve()?);
    Ok(Round::try_parse_from(words)?)
}

/// Returns an empty report as soon as the script needs one of the keys that `round` may choose.
fn try_script(arguments: &TrialArguments, round: &Round) -> anyhow::Result<ScriptReport> {
    let spec = Arc::new(convoy_runtime::read_spec(&arguments.spec_file)?);
    stacks::install(&spec)?;
    calls::require_torch(arguments.gpu)?;
    if let Some(python) = &spec.python {
        // Only a script that was ported to Convoy can use these.
        let is_ported = spec.data.is_some() || !python.parameters.is_empty();
        if !is_ported && round.choose.iter().any(|key| key == "python.main") {
            calls::guess_main(python.script.as_os_str())?;
        }
    }
    if round.needs_keys()? {
        return Ok(ScriptReport::default());
    }
    let files = activity::during(OPENING_DATA, || Files::default().for_checking(&spec))?;
    let has_loaders = spec.data.is_none() || spec.has_decode();
    if has_loaders && round.earlier_results.is_none() && !round.startup_only {
        calls::request_trial_loaders()?;
    }
    // The steps use no loader processes, so that changes to the dataset's attributes are visible.
    let mut engine = ScriptEngine::load(spec, &files, arguments.gpu, 0)?;
    if round.needs_keys()? {
        return Ok(ScriptReport::default());
    }
    let environment = engine.numerics_class()?.description;
    if round.startup_only || round.needs_keys()? {
        return Ok(ScriptReport::default());
    }
    try_steps(engine, round, environment)
}

/// The values that the script needs for keys of the spec, limited to `keys`.
fn needed_keys(keys: &[String]) -> Result<BTreeMap<String, String>, EngineError> {
    let mut needed = calls::needed_keys()?;
    needed.retain(|key, _| keys.contains(key));
    Ok(needed)
}

fn write_report(arguments: &TrialArguments, report: &ScriptReport) -> anyhow::Result<()> {
    std::fs::write(&arguments.report, serde_json::to_vec(report)?)
        .with_context(|| format!("cannot write {}", arguments.report.display()))
}

/// Runs the trial steps. The first process hands over to a fresh one, so this returns only there.
fn try_steps(
    mut engine: ScriptEngine,
    round: &Round,
    environment: String,
) -> anyhow::Result<ScriptReport> {
    let trial = calls::create_trial(&engine.checks)?;
    let timeline = engine.plan.timeline;
    // The first step of the second epoch, or the last step if the job has only one epoch.
    let second = StepIndex(timeline.steps_per_epoch.min(timeline.total_steps() - 1));
    // Both processes reach the state before step `second`: the fresh one loads it, and the first
    // one trains up to it and saves it.
    match round.earlier_results {
        Some(file) => engine.state.load_json(&trial.load_state(file)?)?,
        None => {
            train_up_to(&mut engine, second)?;
            trial.save_state(engine.state.to_json()?)?;
        }
    }
    let probe = engine.probe(second, ShardIndex(0))?;
    let is_finite = train_one_shard(&mut engine, second)?;
    if round.needs_keys()? {
        return Ok(ScriptReport::default());
    }
    // `start_fresh_process` does not return, so only the fresh process gets past this match.
    match round.earlier_results {
        Some(_) => trial.compare(probe)?,
        None => trial.start_fresh_process(probe)?,
    }
    if engine.spec.recompute_every_steps() > 0 {
        // A script may set attributes in the first step of an epoch, so check the one after it.
        engine.check_drift(StepIndex((second.0 + 2).min(timeline.total_steps())))?;
    }
    engine.runner.begin_evaluation(second.next().0)?;
    engine.report(second.next())?;
    let (parameters, notes, warnings) = trial.report()?;
    let warnings = parse_warnings(&warnings, is_finite)?;
    let batch = engine
        .batches
        .load(engine.plan.request(second, ShardIndex(0)))?;
    let (stated_batch, bytes_per_sample, weight_bytes) =
        trial.batch_advice(&batch.source, second.0, batch.indexes.len())?;
    Ok(ScriptReport {
        refusal: engine.refusal()?,
        stated_batch,
        bytes_per_sample,
        weight_bytes,
        train_samples: engine.dataset.train_samples,
        validation_samples: engine.dataset.test_samples,
        has_uncounted_validation: engine.runner.has_uncounted_validation()?,
        trained_values: engine.trained_values,
        parameters: serde_json::from_str(&parameters)?,
        metrics: engine.metric_names,
        environment,
        needed_keys: BTreeMap::new(),
        names_to_accept: trial.names_to_accept()?,
        notes,
        warnings,
        failure: None,
    })
}

/// The script's warnings, and one more unless the trial step `is_finite`.
fn parse_warnings(json: &[String], is_finite: bool) -> serde_json::Result<Vec<Diagnostic>> {
    let warnings = json.iter().map(|json| serde_json::from_str(json));
    let mut warnings = warnings.collect::<Result<Vec<Diagnostic>, _>>()?;
    if !is_finite {
        warnings.push(Diagnostic::warning(
            Code::NOT_FINITE,
            "the loss or its gradients were not finite (NaN or infinity) in the trial step; \
             training skips such steps",
        ));
    }
    Ok(warnings)
}

/// Trains the step before `step`, and finishes the epoch if that step was its last.
fn train_up_to(engine: &mut ScriptEngine, step: StepIndex) -> Result<(), EngineError> {
    if let Some(before) = step.0.checked_sub(1) {
        train_one_shard(engine, StepIndex(before))?;
    }
    if step.0 < engine.plan.timeline.steps_per_epoch {
        return Ok(());
    }
    // The trial skips the evaluation, so finish the epoch with placeholder metrics and a score of
    // 0.
    let metric = |name: &String| Metric {
        name: name.clone(),
        value: 0.0,
        validation: None,
    };
    let metrics = Vec::from_iter(engine.metric_names.iter().map(metric));
    engine.finish_epoch(step, 0, &metrics)
}

/// Trains `step` on the first data shard. Returns whether its loss and gradients were finite.
fn train_one_shard(engine: &mut ScriptEngine, step: StepIndex) -> Result<bool, EngineError> {
    let (generation, phase) = (Generation(0), Phase::Train);
    engine.prefetch(
        &[ShardIndex(0)],
        Position {
            generation,
            step,
            phase,
        },
    )?;
    let tag = ReduceTag {
        generation,
        step,
        phase,
    };
    let report = engine.step(StepRequest {
        tag,
        shards: 1,
        ..StepRequest::default()
    })?;
    Ok(!report.skipped)
}
