//! For `convoy verify --code`, which checks that edited code trains exactly like a job's original
//! code: compares the edited code's results with the job's recorded losses and checkpoints, and
//! formats the verdict.

use anyhow::{Context, ensure};
use convoy_cli::failure::{UsageError, emit};
use convoy_cli::formatting::{grouped, printable, short_list};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{JobSpec, Reproducibility};
use serde::Serialize;

use super::format_steps;
use super::ranges::{StepRange, TrainedSteps};
use crate::arguments::VerifyArguments;
use crate::checkpoints::{Checkpoint, CheckpointChoice, from_job};
use crate::commands::replay::recorded::RecordedLosses;
use crate::job_history::JobHistory;
use crate::job_locator::LocatedJob;
use crate::replay_worker::ReplayWorker;

pub(super) const LOSS: &str = "the loss";

/// What the edited code is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reference {
    /// The job's own code, on this machine.
    Code,
    /// The job's recorded losses and checkpoints.
    Record,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    pub(super) step: u64,
    pub(super) from: Reference,
    /// The names of what differs: the model's tensors in order, then other parts of the state.
    pub(super) tensors: Vec<String>,
}

/// The losses and checkpoints that the job recorded when it trained.
pub(super) struct JobResults {
    losses: RecordedLosses,
    history: JobHistory,
    /// If set, the recorded results are not compared, for this reason.
    skip_reason: Option<String>,
    /// The packages whose versions differ from the job's, such as "torch 2.11.0 instead of 2.10.0".
    changed_versions: Vec<String>,
    /// Whether the steps must include a checkpoint. That is so if the job's original code is
    /// unavailable or may not reproduce the job exactly here, since matching losses alone are too
    /// weak a proof.
    needs_checkpoint: bool,
}

impl JobResults {
    /// `original` is a worker that has loaded the job's original code.
    pub(super) async fn new(
        job: &LocatedJob,
        spec: &JobSpec,
        history: JobHistory,
        losses: RecordedLosses,
        original: &ReplayWorker,
    ) -> anyhow::Result<Self> {
        let numerics = job.jobs.ledger(&job.id).await?.numerics;
        let recorded = numerics.and_then(|class| class.script);
        let mut changed_versions = Vec::new();
        let mut has_other_hardware = false;
        // `there` describes the job's nodes, and `here` this machine.
        if let Some((there, here)) = recorded.zip(original.loaded.script.as_ref()) {
            has_other_hardware = there.kernels != here.kernels && there.cpu_model != here.cpu_model;
            for (name, old) in &there.versions {
                let new = here.versions.get(name).filter(|new| *new != old);
                changed_versions.extend(new.map(|new| format!("{name} {new} instead of {old}")));
            }
        }
        let is_repeatable = spec.training.reproducibility == Reproducibility::Bitwise
            && history.ledger.comparable_until.is_none();
        let id = &job.id;
        // The original and the edited code both run with this Python's packages, so only the job's
        // recorded results can show that different versions are harmless.
        ensure!(
            is_repeatable || changed_versions.is_empty(),
            Diagnostic::error(
                Code::CHANGED_CODE,
                format!(
                    "job {id} is not exactly reproducible, so it can't be used to verify different \
                     package versions ({})",
                    printable(&short_list(&changed_versions))
                )
            )
            .hint("use --python to select the Python that the job ran with")
        );
        // If this machine can't match the job exactly, the recorded results are skipped in two
        // cases: the job is not repeatable at all, or only the hardware differs.
        let may_skip = !is_repeatable || (has_other_hardware && changed_versions.is_empty());
        let skip_reason = original.inexact_reason.clone().filter(|_| may_skip);
        ensure!(
            skip_reason.is_none() || original.has_pinned_code(),
            "there is nothing to compare with: the code of job {id} is not available, and this \
             machine can't reproduce the job's recorded results exactly"
        );
        Ok(Self {
            losses,
            history,
            skip_reason,
            changed_versions,
            needs_checkpoint: original.inexact_reason.is_some() || !original.has_pinned_code(),
        })
    }

    pub(super) fn choose_ranges(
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
        ensure!(
            trained.end > trained.start,
            "job {id} has not completed a step yet"
        );
        let mut ranges = match arguments.step {
            Some(step) => {
                let steps = format_steps(trained.start, trained.end);
                ensure!(
                    trained.start < step && step <= trained.end,
                    UsageError::new(format!("--step {step}: job {id} has only trained {steps}"))
                );
                trained.around(step, arguments.steps)
            }
            None if arguments.all => vec![trained.all()],
            None => trained.first_and_late(arguments.steps),
        };
        if self.needs_checkpoint && self.skip_reason.is_none() {
            ensure!(
                trained.extend_to_checkpoint(&mut ranges),
                Diagnostic::error(
                    Code::JOB_STATE,
                    format!(
                        "job {id} has no checkpoint to compare with, and its losses alone are not \
                         enough to verify this change"
                    )
                )
                .hint("try again after it has saved a checkpoint")
            );
        }
        if !self.changed_versions.is_empty() {
            let versions = printable(&short_list(&self.changed_versions));
            emit(&Diagnostic::note(format!(
                "package versions differ from the job's: this Python has {versions}"
            )));
        }
        Ok(ranges)
    }

    /// Returns the names of the tensors, and the loss, that differ from the job's recorded results
    /// after `step`.
    pub(super) async fn compare(
        &self,
        job: &LocatedJob,
        worker: &mut ReplayWorker,
        step: u64,
        loss: f64,
    ) -> anyhow::Result<Vec<String>> {
        let mut different = Vec::new();
        if self.skip_reason.is_some() {
            return Ok(different);
        }
        if self.history.checkpoints.contains(&step) {
            let (_, comparison) = worker.compare(&read_checkpoint(job, step).await?)?;
            different = comparison.different_tensors;
        }
        let recorded = self.losses.get(step);
        // Two losses that are both NaN or infinite can't be compared.
        let comparable = recorded.filter(|recorded| recorded.loss.is_finite() || loss.is_finite());
        if comparable.is_some_and(|recorded| !recorded.compare(loss).0) {
            different.push(LOSS.to_owned());
        }
        Ok(different)
    }

    pub(super) fn describe_equality(&self, job: &LocatedJob, ranges: &[StepRange]) -> String {
        let steps = |range: &StepRange| format_steps(range.from_step, range.to_step);
        let steps = Vec::from_iter(ranges.iter().map(steps)).join(" and ");
        let id = &job.id;
        let has_checkpoint = |range: &StepRange| {
            let steps = range.from_step + 1..=range.to_step;
            self.history.checkpoints.range(steps).next().is_some()
        };
        let evidence = match &self.skip_reason {
            Some(reason) => {
                format!("the job's recorded results were not compared, because {reason}")
            }
            None if ranges.iter().any(has_checkpoint) => {
                "they also match the job's recorded losses and checkpoints".to_owned()
            }
            None => "they also match the job's recorded losses".to_owned(),
        };
        format!(
            "the results are bit-identical to those from the code of job {id}, in {steps}; {evidence}"
        )
    }

    pub(super) fn describe(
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
                format!(
                    "the edited code gives different results from job {id} in step {step}: {tensors}"
                )
            }
            Reference::Record => format!(
                "the results differ from the record of job {id} in step {step}: {tensors}. Your \
                 edit is not the cause: the job's original code shows the same difference on \
                 this machine. {}",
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

pub(super) async fn read_checkpoint(job: &LocatedJob, step: u64) -> anyhow::Result<Checkpoint> {
    let read = from_job::read(job, CheckpointChoice::at(step), |_| Ok(())).await;
    let step = grouped(step);
    read.with_context(|| {
        format!("the checkpoint after step {step} can't be read (if the job is running, pause it first so that it stops replacing its checkpoints)")
    })
}
