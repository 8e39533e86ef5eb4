//! `convoy verify --code`: trains steps of a job with its own code and with edited code, one after
//! the other on this machine, and compares their states after each step.
//!
//! Both may use newer libraries than the job did, so the edited code is also compared with the
//! job's recorded losses and checkpoints.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context, ensure};
use convoy_cli::failure::{EXIT_FAILURE, UsageError};
use convoy_cli::formatting::{grouped, printable, short_list};
use convoy_common::spec::{JobSpec, Reproducibility};
use convoy_output::{eprint_line, print_line};
use convoy_replay::protocol::PartDigest;
use serde::Serialize;
use serde_json::json;

use super::format_steps;
use super::ranges::{StepRange, TrainedSteps};
use crate::arguments::{OutputFormat, VerifyArguments};
use crate::checkpoints::{Checkpoint, CheckpointChoice, from_job};
use crate::commands::replay::recorded::RecordedLosses;
use crate::job_code;
use crate::job_history::JobHistory;
use crate::job_locator::LocatedJob;
use crate::replay_worker::{ReplayWorker, StepProgress};

const LOSS: &str = "the loss";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Reference {
    /// The job's own code, on this machine.
    Code,
    /// The job's recorded losses and checkpoints.
    Record,
}

#[derive(Debug, Serialize)]
struct Difference {
    step: u64,
    from: Reference,
    /// In the order of the model; other parts of the state follow.
    tensors: Vec<String>,
}

/// The digests after one step. Steps share their names, which would take far more memory.
struct StepDigests {
    names: Rc<[String]>,
    digests: Vec<u64>,
}

/// What the job itself has computed.
struct Record {
    losses: RecordedLosses,
    history: JobHistory,
    /// Why it is not compared, if it isn't.
    excuse: Option<String>,
    /// Such as "torch 2.11.0 instead of 2.10.0".
    changed_versions: Vec<String>,
}

pub(super) async fn verify(
    job: &LocatedJob,
    arguments: &VerifyArguments,
    folder: &Path,
) -> anyhow::Result<ExitCode> {
    let mut spec = JobSpec::from_masked_json(&job.jobs.spec(&job.id).await?.spec_json)?;
    // Loading the job's own code takes long, so a wrong folder is refused first.
    job_code::replace(&mut spec, folder)?;
    let history = JobHistory::read(job).await?;
    let losses = RecordedLosses::read(job, &history).await?;
    let mut original = ReplayWorker::start(job, &arguments.worker).await?;
    let record = Record::new(job, &spec, history, losses, &original).await?;
    let ranges = record.choose_ranges(job, arguments)?;
    let expected = train_original(job, &mut original, &ranges).await?;
    // Both might not fit into a GPU.
    drop(original);
    let edited = ReplayWorker::start_with_code(job, &arguments.worker, Some(folder)).await;
    let mut edited = edited.context("the edited code can't be loaded")?;
    let difference = train_edited(job, &mut edited, &ranges, &expected, &record).await?;

    let verdict = match &difference {
        None => record.describe_equality(job, &ranges),
        Some(difference) => record.describe(job, difference, &ranges, &edited),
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

/// Stops at the first difference.
async fn train_edited(
    job: &LocatedJob,
    worker: &mut ReplayWorker,
    ranges: &[StepRange],
    expected: &BTreeMap<u64, StepDigests>,
    record: &Record,
) -> anyhow::Result<Option<Difference>> {
    for range in ranges {
        let mut progress = begin_range(job, worker, *range, "the edited code").await?;
        for step in range.from_step + 1..=range.to_step {
            let (loss, _) = worker.train_showing(step, &mut progress)?;
            // A checkpoint may be from before the evaluation that the digest runs.
            let unlike_record = record.compare(job, worker, step, loss).await?;
            let unlike_code = different_parts(&expected[&step], &digest_step(worker, loss)?);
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
    if from_step > worker.start_step {
        worker.restore(&read_checkpoint(job, from_step).await?)?;
    }
    Ok(StepProgress::start(from_step, to_step))
}

async fn read_checkpoint(job: &LocatedJob, step: u64) -> anyhow::Result<Checkpoint> {
    let read = from_job::read(job, CheckpointChoice::at(step), |_| Ok(())).await;
    let step = grouped(step);
    read.with_context(|| {
        format!("the checkpoint after step {step} can't be read; a running job replaces its checkpoints, so pause it first")
    })
}

fn digest_step(worker: &mut ReplayWorker, loss: f64) -> anyhow::Result<Vec<PartDigest>> {
    let mut parts = worker.digest()?;
    parts.push(PartDigest {
        name: LOSS.to_owned(),
        digest: loss.to_bits(),
    });
    Ok(parts)
}

/// Includes those that only one side has.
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

impl Record {
    /// `original` has loaded the job's own code.
    async fn new(
        job: &LocatedJob,
        spec: &JobSpec,
        history: JobHistory,
        losses: RecordedLosses,
        original: &ReplayWorker,
    ) -> anyhow::Result<Self> {
        let numerics = job.jobs.ledger(&job.id).await?.numerics;
        let versions = numerics.and_then(|class| Some(class.script?.versions));
        let changed = |(name, old): (&String, &String)| {
            let new = original.loaded.versions.get(name)?;
            (new != old).then(|| format!("{name} {new} instead of {old}"))
        };
        let changed_versions = Vec::from_iter(versions.iter().flatten().filter_map(changed));
        let is_exact = spec.training.reproducibility == Reproducibility::Bitwise
            && history.ledger.comparable_until.is_none();
        // Nothing but the record can show that other versions are harmless.
        let has_same_versions = versions.is_some() && changed_versions.is_empty();
        ensure!(
            is_exact || changed_versions.is_empty(),
            "other versions ({}) can't be checked against job {}, whose own bits can't be repeated: use its Python, with --python",
            printable(&short_list(&changed_versions)),
            job.id
        );
        let excuse = original.inexact_reason.clone();
        Ok(Self {
            losses,
            history,
            excuse: excuse.filter(|_| has_same_versions || !is_exact),
            changed_versions,
        })
    }

    fn choose_ranges(
        &self,
        job: &LocatedJob,
        arguments: &VerifyArguments,
    ) -> anyhow::Result<Vec<StepRange>> {
        let trained = TrainedSteps {
            start: self.history.start,
            end: self.history.ledger.reached.0.max(self.losses.last_step()),
            checkpoints: &self.history.checkpoints,
        };
        let id = &job.id;
        ensure!(trained.end > trained.start, "job {id} has no step yet");
        let mut ranges = match arguments.step {
            Some(step) => {
                let steps = format_steps(trained.start, trained.end);
                ensure!(
                    trained.start < step && step <= trained.end,
                    UsageError(format!("--step {step}: job {id} has {steps}"))
                );
                trained.around(step, arguments.steps)
            }
            None if arguments.all => vec![trained.all()],
            None => trained.first_and_late(arguments.steps),
        };
        if !self.changed_versions.is_empty() {
            // Recorded losses have too few bits for a proof.
            trained.extend_to_checkpoint(&mut ranges);
            let versions = printable(&short_list(&self.changed_versions));
            eprint_line(format_args!("note: this Python has {versions}"));
        }
        Ok(ranges)
    }

    /// The names of what differs from the record after `step`.
    async fn compare(
        &self,
        job: &LocatedJob,
        worker: &mut ReplayWorker,
        step: u64,
        loss: f64,
    ) -> anyhow::Result<Vec<String>> {
        let mut different = Vec::new();
        if self.excuse.is_some() {
            return Ok(different);
        }
        if self.history.checkpoints.contains(&step) {
            let (_, comparison) = worker.compare(&read_checkpoint(job, step).await?)?;
            different = comparison.different_tensors;
        }
        let recorded = self.losses.get(step);
        let comparable = recorded.filter(|recorded| recorded.loss.is_finite() || loss.is_finite());
        if comparable.is_some_and(|recorded| !recorded.compare(loss).0) {
            different.push(LOSS.to_owned());
        }
        Ok(different)
    }

    fn describe_equality(&self, job: &LocatedJob, ranges: &[StepRange]) -> String {
        let steps = |range: &StepRange| format_steps(range.from_step, range.to_step);
        let steps = Vec::from_iter(ranges.iter().map(steps)).join(" and ");
        let id = &job.id;
        let has_checkpoint = |range: &StepRange| {
            let steps = range.from_step + 1..=range.to_step;
            self.history.checkpoints.range(steps).next().is_some()
        };
        let evidence = match &self.excuse {
            Some(reason) => format!("its record is not compared, as {reason}"),
            None if ranges.iter().any(has_checkpoint) => {
                "they match its recorded losses and checkpoints".to_owned()
            }
            None => "they match its recorded losses".to_owned(),
        };
        format!("the bits are the same as with the code of job {id}, in {steps}; {evidence}")
    }

    fn describe(
        &self,
        job: &LocatedJob,
        difference: &Difference,
        ranges: &[StepRange],
        edited: &ReplayWorker,
    ) -> String {
        let id = &job.id;
        let step = grouped(difference.step);
        let tensors = short_list(&difference.tensors);
        let mut text = match difference.from {
            Reference::Code => {
                format!("the edited code differs from that of job {id} in step {step}: {tensors}")
            }
            Reference::Record => format!(
                "the bits differ from the record of job {id} in step {step}: {tensors}. The job's own code differs here in the same way. {}",
                match (&edited.inexact_reason, &self.changed_versions[..]) {
                    (_, [_, ..]) =>
                        format!("This Python has {}", short_list(&self.changed_versions)),
                    (Some(reason), []) => format!("That is because {reason}"),
                    (None, []) => edited.explain_mismatch(&[]),
                }
            ),
        };
        if difference.step > ranges[0].to_step {
            text += ". Some earlier steps were not checked; --all checks them";
        }
        text
    }
}
