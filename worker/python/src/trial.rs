//! The script check that `convoy new` and `convoy validate` run. It trains the last step of the
//! first epoch and the step after it. It then repeats the second of these in a fresh process, from
//! the saved state, and compares the results; see `convoy_worker.diagnostics.trial`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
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
use crate::watchdog::{self, OPENING_DATA};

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
    /// Stop early if the script needs a value for this key of the spec. May be repeated.
    #[arg(long, value_name = "KEY")]
    choose: Vec<String>,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
    /// In the fresh process, the file descriptor that holds the first process's state and results.
    #[arg(long, hide = true)]
    earlier_results: Option<i32>,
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
    let watched = arguments.clone();
    watchdog::start(move |hang| report_failure(&watched, hang))
        .context("cannot start the timeout watchdog for the script check")?;
    let spec = Arc::new(convoy_runtime::read_spec(&arguments.spec_file)?);
    let files = activity::during(OPENING_DATA, || Files::default().for_checking(&spec))?;
    // Use no loader processes, so that changes to the dataset's attributes are visible here.
    let loaded = ScriptEngine::load(spec, &files, arguments.gpu, 0);
    let started = loaded.and_then(|mut engine| Ok((engine.numerics_class()?.description, engine)));
    // Report needed keys before a startup error, since a wrong key may have caused that error.
    let needed_keys = needed_keys(&arguments.choose)?;
    if !needed_keys.is_empty() {
        let report = ScriptReport {
            needed_keys,
            ..ScriptReport::default()
        };
        return write_report(arguments, &report);
    }
    let (environment, engine) = started?;
    write_report(arguments, &try_steps(engine, arguments, environment)?)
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
    arguments: &TrialArguments,
    environment: String,
) -> anyhow::Result<ScriptReport> {
    let trial = calls::create_trial(&engine.checks)?;
    let timeline = engine.plan.timeline;
    // The first step of the second epoch, or the last step if the job has only one epoch.
    let second = StepIndex(timeline.steps_per_epoch.min(timeline.total_steps() - 1));
    // Both processes reach the state before step `second`: the fresh one loads it, and the first
    // one trains up to it and saves it.
    match arguments.earlier_results {
        Some(file) => engine.state.load_json(&trial.load_state(file)?)?,
        None => {
            train_up_to(&mut engine, second)?;
            trial.save_state(engine.state.to_json()?)?;
        }
    }
    let probe = engine.probe(second, ShardIndex(0))?;
    let is_finite = train_one_shard(&mut engine, second)?;
    // `start_fresh_process` does not return, so only the fresh process gets past this match.
    match arguments.earlier_results {
        Some(_) => trial.compare(probe)?,
        None => trial.start_fresh_process(probe)?,
    }
    if engine.spec.recompute_every_steps() > 0 {
        // A script may set attributes in the first step of an epoch, so check the one after it.
        engine.check_drift(StepIndex((second.0 + 2).min(timeline.total_steps())))?;
    }
    engine.replica.begin_evaluation(second.next().0)?;
    engine.report(second.next())?;
    let (parameters, notes, warnings) = trial.report()?;
    let warnings = warnings.iter().map(|json| serde_json::from_str(json));
    let mut warnings = warnings.collect::<Result<Vec<Diagnostic>, _>>()?;
    if !is_finite {
        warnings.push(Diagnostic::warning(
            Code::NOT_FINITE,
            "the loss or its gradients were not finite (NaN or infinity) in the trial step; \
             training skips such steps",
        ));
    }
    let batch = engine
        .batches
        .load(engine.plan.request(second, ShardIndex(0)))?;
    let (stated_batch, bytes_per_sample, weight_bytes) =
        trial.batch_advice(&batch.source, second.0, batch.indexes.len())?;
    Ok(ScriptReport {
        stated_batch,
        bytes_per_sample,
        weight_bytes,
        train_samples: engine.dataset.train_samples,
        validation_samples: engine.dataset.test_samples,
        trained_values: engine.trained_values,
        parameters: serde_json::from_str(&parameters)?,
        metrics: engine.metric_names,
        environment,
        needed_keys: BTreeMap::new(),
        notes,
        warnings,
        failure: None,
    })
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
