//! `convoy verify --code`: trains steps of a job with its own code and with edited code, one after
//! the other on this machine, and compares their states after each step.
//!
//! Both may use newer libraries than the job did, so the edited code is also compared with the
//! job's recorded losses and checkpoints.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::Context;
use convoy_cli::failure::EXIT_FAILURE;
use convoy_cli::formatting::printable;
use convoy_common::spec::JobSpec;
use convoy_output::{eprint_line, print_line};
use convoy_replay::protocol::{METRIC_PREFIX, PartDigest};
use serde_json::json;

use super::format_steps;
use super::job_results::{Difference, JobResults, LOSS, Reference, read_checkpoint};
use super::ranges::StepRange;
use crate::arguments::{OutputFormat, VerifyArguments};
use crate::commands::replay::recorded::RecordedLosses;
use crate::job_code;
use crate::job_history::JobHistory;
use crate::job_locator::LocatedJob;
use crate::replay_worker::{ReplayWorker, StepProgress};

/// The hashes of the parts of the training state (such as tensors) after one step. The list of
/// names is shared between steps, since it takes far more memory than the hashes.
struct StepDigests {
    names: Rc<[String]>,
    digests: Vec<u64>,
}

pub(super) async fn verify(
    job: &LocatedJob,
    arguments: &VerifyArguments,
    folder: &Path,
) -> anyhow::Result<ExitCode> {
    let mut spec = JobSpec::from_masked_json(&job.jobs.spec(&job.id).await?.spec_json)?;
    // Validate the folder first, since loading the job's own code takes a long time.
    job_code::replace(&mut spec, folder)?;
    let history = JobHistory::read(job).await?;
    let losses = RecordedLosses::read(job, &history).await?;
    let mut original = ReplayWorker::start(job, &arguments.worker).await?;
    let results = JobResults::new(job, &spec, history, losses, &original).await?;
    let ranges = results.choose_ranges(job, arguments)?;
    let expected = train_original(job, &mut original, &ranges).await?;
    // Stop the first worker before starting the second, since both might not fit on one GPU.
    drop(original);
    let edited = ReplayWorker::start_with_code(job, &arguments.worker, Some(folder)).await;
    let mut edited = edited.context("the edited code can't be loaded")?;
    let difference = train_edited(job, &mut edited, &ranges, &expected, &results).await?;

    let mut names = expected.values().flat_map(|step| step.names.iter());
    let has_evaluation = names.any(|name| name.starts_with(METRIC_PREFIX));
    let verdict = match &difference {
        None if has_evaluation || edited.loaded.test_samples == 0 => {
            results.describe_equality(job, &ranges)
        }
        None => format!(
            "{}. No evaluation was compared; to compare evaluation results too, set --step to \
             the last step of an epoch",
            results.describe_equality(job, &ranges)
        ),
        Some(difference) => results.describe(job, difference, &ranges, &edited),
    };
    print_line(match arguments.output {
        OutputFormat::Table => printable(&verdict),
        OutputFormat::Json => serde_json::to_string_pretty(&json!({
            "job": job.id,
            "verified": difference.is_none(),
            "verdict": verdict,
            "numerics": edited.loaded.numerics,
            "ranges": ranges,
            "first_difference": difference,
        }))?,
    });
    Ok(ExitCode::from(difference.map_or(0, |_| EXIT_FAILURE)))
}

async fn train_original(
    job: &LocatedJob,
    worker: &mut ReplayWorker,
    ranges: &[StepRange],
) -> anyhow::Result<BTreeMap<u64, StepDigests>> {
    let mut steps = BTreeMap::new();
    let mut names: Rc<[String]> = Rc::new([]);
    for range in ranges {
        let mut progress = begin_range(job, worker, *range, "the job's code").await?;
        for step in range.from_step + 1..=range.to_step {
            let (loss, _) = worker.train_showing(step, &mut progress)?;
            let parts = digest_step(worker, loss)?;
            // Keep sharing the previous step's list of names, unless the parts have changed.
            if !names.iter().eq(parts.iter().map(|part| &part.name)) {
                names = parts.iter().map(|part| part.name.clone()).collect();
            }
            let digests = StepDigests {
                names: Rc::clone(&names),
                digests: parts.iter().map(|part| part.digest).collect(),
            };
            steps.insert(step, digests);
        }
    }
    Ok(steps)
}

/// Trains the edited code, and returns its first difference from the original code or from the
/// job's recorded results.
async fn train_edited(
    job: &LocatedJob,
    worker: &mut ReplayWorker,
    ranges: &[StepRange],
    expected: &BTreeMap<u64, StepDigests>,
    results: &JobResults,
) -> anyhow::Result<Option<Difference>> {
    for range in ranges {
        let mut progress = begin_range(job, worker, *range, "the edited code").await?;
        for step in range.from_step + 1..=range.to_step {
            let (loss, _) = worker.train_showing(step, &mut progress)?;
            // Compare with the checkpoint first. `digest_step` runs any evaluation that is due, and
            // the checkpoint may have been saved before that evaluation.
            let unlike_record = results.compare(job, worker, step, loss).await?;
            let unlike_code = different_parts(&expected[&step], &digest_step(worker, loss)?);
            // A difference from the original code takes precedence: it shows that the edit is the
            // cause.
            let (from, tensors) = if unlike_code.is_empty() {
                (Reference::Record, unlike_record)
            } else {
                (Reference::Code, unlike_code)
            };
            if !tensors.is_empty() {
                return Ok(Some(Difference {
                    step,
                    from,
                    tensors,
                }));
            }
        }
    }
    Ok(None)
}

async fn begin_range(
    job: &LocatedJob,
    worker: &mut ReplayWorker,
    StepRange { from_step, to_step }: StepRange,
    code: &str,
) -> anyhow::Result<StepProgress> {
    let steps = format_steps(from_step, to_step);
    eprint_line(format_args!("training {steps} with {code}"));
    // A range that begins at the job's start needs no checkpoint: it comes first, when the worker
    // still has its initial state.
    if from_step > worker.start_step {
        worker.restore(&read_checkpoint(job, from_step).await?)?;
    }
    Ok(StepProgress::start(from_step, to_step))
}

fn digest_step(worker: &mut ReplayWorker, loss: f64) -> anyhow::Result<Vec<PartDigest>> {
    let mut parts = worker.digest()?;
    parts.push(PartDigest {
        name: LOSS.to_owned(),
        digest: loss.to_bits(),
    });
    Ok(parts)
}

/// Returns the names of the parts that differ, including parts that only one side has.
fn different_parts(expected: &StepDigests, found: &[PartDigest]) -> Vec<String> {
    let mut unmatched = BTreeMap::from_iter(expected.names.iter().zip(&expected.digests));
    let mut different = Vec::new();
    for part in found {
        if unmatched.remove(&part.name) != Some(&part.digest) {
            different.push(part.name.clone());
        }
    }
    different.extend(unmatched.into_keys().cloned());
    different
}
