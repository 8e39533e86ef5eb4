//! `convoy verify`: retrains the steps between two checkpoints of a job on this machine, and checks
//! that the result is bit-identical to the later checkpoint.

mod edited_code;
mod job_results;
mod ranges;

use std::process::ExitCode;

use anyhow::{Context, ensure};
use convoy_checkpoint::Digest;
use convoy_cli::failure::{EXIT_FAILURE, UsageError, emit, error_text};
use convoy_cli::formatting::{count, grouped, one_line, printable, short_list};
use convoy_common::diagnostic::Diagnostic;
use convoy_output::{eprint_line, print_line};
use serde::Serialize;
use serde_json::json;

use super::block_on;
use crate::arguments::{OutputFormat, VerifyArguments};
use crate::checkpoints::{Checkpoint, CheckpointChoice, from_job};
use crate::job_history::JobHistory;
use crate::job_locator::{LocatedJob, needs_steps};
use crate::replay_worker::ReplayWorker;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Equal,
    /// The states differ, but an exact match was not expected, for example on other hardware.
    Close,
    Different,
    /// One of the two checkpoints is changed, damaged or gone.
    #[default]
    Unreadable,
}

/// The steps between two consecutive checkpoints, from `from_step + 1` to `to_step`, and the result
/// of replaying them.
#[derive(Debug, Default, Serialize)]
struct Interval {
    from_step: u64,
    to_step: u64,
    result: Outcome,
    explanation: String,
    nodes: Vec<String>,
    recorded_sha256: Option<Digest>,
    replayed_sha256: Option<Digest>,
    different_tensors: Vec<String>,
    /// The norm of the difference between the replayed and the saved weights, divided by the norm
    /// of the saved weights.
    distance: Option<f64>,
}

pub(crate) fn verify(arguments: &VerifyArguments) -> anyhow::Result<ExitCode> {
    let verify = async |job: &LocatedJob| match &arguments.code {
        Some(folder) => edited_code::verify(job, arguments, folder).await,
        None => verify_job(job, arguments).await,
    };
    block_on(
        arguments
            .locator
            .with_job(&arguments.job, needs_steps(verify)),
    )
}

async fn verify_job(job: &LocatedJob, arguments: &VerifyArguments) -> anyhow::Result<ExitCode> {
    let history = JobHistory::read(job).await?;
    let mut intervals = select_intervals(job, &history, arguments)?;
    // Read the first interval's checkpoints now, since a running job may delete them while the
    // worker loads.
    let mut first_bounds = Some(read_bounds(job, &history, &intervals[0]).await);
    let mut worker = ReplayWorker::start(job, &arguments.worker).await?;
    let mut checked = 0;
    for interval in &mut intervals {
        let steps = format_steps(interval.from_step, interval.to_step);
        let bounds = match first_bounds.take() {
            Some(bounds) => bounds,
            None => read_bounds(job, &history, interval).await,
        };
        // The first interval is always reported, so that there is a result for the verdict.
        if checked > 0 && bounds.is_err() && was_pruned(job, interval).await? {
            emit(&Diagnostic::note(format!(
                "{steps} and later ones were not verified, because the job has since replaced \
                 their checkpoints with newer ones"
            )));
            break;
        }
        checked += 1;
        eprint_line(format_args!("replaying {steps}"));
        check_interval(&mut worker, bounds, interval)?;
        if arguments.output == OutputFormat::Table {
            print_line(printable(&format!("{steps}: {}", interval.explanation)));
        }
    }
    // This comes first, so that the intervals that were not replayed count as well.
    let is_verified = all_equal(&intervals);
    intervals.truncate(checked);
    let verdict = verdict(job, &history, &intervals, is_verified);
    print_line(match arguments.output {
        OutputFormat::Table => verdict,
        OutputFormat::Json => serde_json::to_string_pretty(&json!({
            "job": job.id,
            "verified": is_verified,
            "verdict": verdict,
            "numerics": worker.loaded.numerics,
            "intervals": intervals,
        }))?,
    });
    Ok(ExitCode::from(if is_verified { 0 } else { EXIT_FAILURE }))
}

/// Whether all `intervals` were replayed and found equal.
fn all_equal(intervals: &[Interval]) -> bool {
    intervals.iter().all(|one| one.result == Outcome::Equal)
}

/// Returns at least one interval, in order and without gaps.
fn select_intervals(
    job: &LocatedJob,
    history: &JobHistory,
    arguments: &VerifyArguments,
) -> anyhow::Result<Vec<Interval>> {
    let (id, ends) = (&job.id, &history.checkpoints);
    let newest = *ends.last().with_context(|| {
        format!("job {id} has no checkpoint to verify; `convoy replay {id}` checks a single step")
    })?;
    let step = arguments.step.unwrap_or(newest);
    let steps = format_steps(history.start, newest);
    ensure!(
        history.start < step && step <= newest,
        UsageError::new(format!(
            "--step {step}: the checkpoints of job {id} cover only {steps}"
        ))
    );
    // Pair each checkpoint with its predecessor: (start, first), (first, second), and so on.
    let bounds = [&history.start].into_iter().chain(ends).zip(ends);
    let chosen = bounds.filter(|(from, to)| arguments.all || (**from < step && step <= **to));
    let interval = |(&from_step, &to_step)| Interval {
        from_step,
        to_step,
        nodes: history.nodes(from_step, to_step),
        ..Interval::default()
    };
    Ok(chosen.map(interval).collect())
}

/// The checkpoints before and after an interval, or the reason why they can't be read. The job's
/// first interval has no checkpoint before it.
type Bounds = Result<(Option<Checkpoint>, Checkpoint), String>;

async fn read_bounds(job: &LocatedJob, history: &JobHistory, interval: &Interval) -> Bounds {
    let read = async |step| {
        let checkpoint = from_job::read(job, CheckpointChoice::at(step), |_| Ok(())).await;
        checkpoint.map_err(|error| {
            let (step, reason) = (grouped(step), one_line(&error_text(&error)));
            format!("the checkpoint after step {step} is modified, damaged or missing: {reason}")
        })
    };
    let first = match interval.from_step == history.start {
        true => None,
        false => Some(read(interval.from_step).await?),
    };
    Ok((first, read(interval.to_step).await?))
}

/// Whether the job deliberately deleted one of the interval's checkpoints, as opposed to losing it.
async fn was_pruned(job: &LocatedJob, interval: &Interval) -> anyhow::Result<bool> {
    let view = job.jobs.describe(&job.id).await?;
    let is_known = |step: &u64| {
        view.lost_checkpoints.contains_key(step)
            || view.checkpoints.iter().any(|kept| kept.step == *step)
    };
    Ok(![interval.from_step, interval.to_step].iter().all(is_known))
}

/// Replays the interval and stores the result in it. For the job's first interval, the worker must
/// still be in its initial state, since there is no checkpoint to restore.
fn check_interval(
    worker: &mut ReplayWorker,
    bounds: Bounds,
    interval: &mut Interval,
) -> anyhow::Result<()> {
    let (first, last) = match bounds {
        Ok(checkpoints) => checkpoints,
        Err(reason) => {
            (interval.result, interval.explanation) = (Outcome::Unreadable, reason);
            return Ok(());
        }
    };
    first.map_or(Ok(()), |first| worker.restore(&first))?;
    worker.train(interval.from_step, interval.to_step)?;
    let (is_equal, comparison) = worker.compare(&last)?;
    let (recorded, tensors) = (last.manifest.weights_sha256, comparison.different_tensors);
    let distance = comparison.distance.unwrap_or(f64::NAN);
    let difference = format!("the relative difference of the weights is {distance:.1e}");
    (interval.result, interval.explanation) = match &worker.inexact_reason {
        _ if is_equal => (Outcome::Equal, format!("equal, with SHA-256 {recorded}")),
        Some(reason) => (
            Outcome::Close,
            format!("not equal: {difference}. An exact match is not expected, because {reason}"),
        ),
        None => {
            let (number, names) = (count(tensors.len() as u64, "tensor"), short_list(&tensors));
            let causes = worker.explain_mismatch(&interval.nodes);
            let text = format!("different in {number} ({names}); {difference}. {causes}");
            (Outcome::Different, text)
        }
    };
    interval.recorded_sha256 = Some(recorded);
    interval.replayed_sha256 = Some(Digest(comparison.weights_sha256));
    (interval.different_tensors, interval.distance) = (tensors, comparison.distance);
    Ok(())
}

fn verdict(
    job: &LocatedJob,
    history: &JobHistory,
    intervals: &[Interval],
    is_verified: bool,
) -> String {
    let (id, total) = (&job.id, count(intervals.len() as u64, "interval"));
    let (from_step, to_step) = (
        intervals[0].from_step,
        intervals[intervals.len() - 1].to_step,
    );
    let unequal = Vec::from_iter(intervals.iter().filter(|one| one.result != Outcome::Equal));
    if is_verified {
        let origin = match &history.ledger.fork {
            _ if from_step > history.start => {
                format!(
                    "its checkpoint after step {} (use --all to replay from the start)",
                    grouped(from_step)
                )
            }
            Some(fork) => format!("the state of job {}", printable(&fork.job)),
            None => "its start".to_owned(),
        };
        let steps = format_steps(from_step, to_step);
        format!("job {id} is verified: {steps} replayed bit-identically, from {origin}")
    } else if unequal.is_empty() {
        format!(
            "job {id} is not verified: {} replayed bit-identically, but the later steps were not \
             replayed. Run this command again when the job is paused or has ended",
            format_steps(from_step, to_step)
        )
    } else if unequal.iter().all(|one| one.result == Outcome::Close) {
        format!(
            "job {id} is not verified: an exact match is not expected for this replay (see \
             above), so the differences do not indicate a fault"
        )
    } else {
        format!(
            "job {id} is not verified: {} of {total} failed",
            unequal.len()
        )
    }
}

fn format_steps(completed: u64, until: u64) -> String {
    format!("steps {} to {}", grouped(completed + 1), grouped(until))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_not_verified_if_an_interval_was_not_replayed() {
        let interval = |result| Interval {
            result,
            ..Interval::default()
        };
        let mut intervals = [interval(Outcome::Equal), Interval::default()];
        assert!(!all_equal(&intervals));
        intervals[1] = interval(Outcome::Equal);
        assert!(all_equal(&intervals));
    }
}
