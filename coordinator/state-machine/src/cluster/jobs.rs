//! Commands that submit, annotate, cancel, fail and finish jobs.

use std::collections::BTreeMap;

use convoy_common::bucket::UploadNote;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{Generation, JobId, StepIndex};
use convoy_common::scheduling::JobRequest;

use super::Cluster;
use super::continuations::continue_from;
use super::queue::check_request;
use crate::command::{CommandResult, Outcome};
use crate::curve::{Curve, ValueCurves};
use crate::hardware::HardwareHistory;
use crate::job::{CommandRuns, HangCount, Job, JobPhase, JobTimes, RunningTime, SchedulingState};
use crate::limits::{
    MAX_ANNOTATIONS, MAX_ENDED_JOBS, MAX_OPEN_JOBS, MAX_OPEN_JOBS_BEFORE_LONG_QUEUE,
};
use crate::rejection::Rejection;
use crate::spec::StoredSpec;
use crate::text::{TextField, truncate_reason};
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn submit_job(
        &mut self,
        mut spec: StoredSpec,
        workers: u32,
        request: JobRequest,
    ) -> CommandResult {
        check_request(&spec, workers, &request)?;
        self.check_open_jobs()?;
        let number = self.newest_job + 1;
        let Ok(id) = JobId::try_from(format!("{}-{number}", spec.name())) else {
            let name = spec.name().to_owned();
            return Err(Rejection::InvalidName { name });
        };
        self.newest_job = number;
        // Set if the job continues an earlier one from its record in a bucket.
        let record = spec.continues.take();
        let mut job = new_job(id.clone(), number, spec, workers, request);
        if let Some(record) = record {
            continue_from(&mut job, *record);
        }
        self.jobs.insert(job);
        if self.jobs.len() - self.jobs.open_len() > MAX_ENDED_JOBS {
            self.drop_surplus_ended_job();
        }
        Ok(Outcome::Submitted(id))
    }

    /// Checks that the limit on open jobs allows one more.
    pub(super) fn check_open_jobs(&self) -> Result<(), Rejection> {
        let limit = match self.version >= ClusterVersion::LONG_QUEUE {
            true => MAX_OPEN_JOBS,
            false => MAX_OPEN_JOBS_BEFORE_LONG_QUEUE,
        };
        match self.jobs.open_len() {
            open if open >= limit => Err(Rejection::TooManyOpenJobs { open }),
            _ => Ok(()),
        }
    }

    pub(super) fn annotate_job(
        &mut self,
        id: &JobId,
        key: String,
        value: Option<String>,
    ) -> CommandResult {
        TextField::AnnotationKey.check(&key)?;
        let existing = &self.require_job(id)?.annotations;
        if existing.get(&key) == value.as_ref() {
            return Ok(Outcome::Unchanged);
        }
        let Some(value) = value else {
            self.job_mut(id)?.annotations.remove(&key);
            return Ok(Outcome::Done);
        };
        TextField::AnnotationValue.check(&value)?;
        let annotations = existing.len();
        if annotations >= MAX_ANNOTATIONS && !existing.contains_key(&key) {
            return Err(Rejection::TooManyAnnotations {
                job: id.clone(),
                annotations,
            });
        }
        self.job_mut(id)?.annotations.insert(key, value);
        Ok(Outcome::Done)
    }

    pub(super) fn record_upload(&mut self, id: &JobId, note: UploadNote) -> CommandResult {
        // Views show it as an annotation.
        TextField::AnnotationValue.check(&note.to_string())?;
        if self.require_job(id)?.upload_note.as_deref() == Some(&note) {
            return Ok(Outcome::Unchanged);
        }
        self.job_mut(id)?.upload_note = Some(Box::new(note));
        Ok(Outcome::Done)
    }

    pub(super) fn record_hangs(&mut self, id: &JobId, hangs: HangCount) -> CommandResult {
        self.open_job(id)?;
        self.job_mut(id)?.hangs = Some(hangs);
        Ok(Outcome::Done)
    }

    pub(super) fn cancel_job(&mut self, id: &JobId, reason: String) -> CommandResult {
        if let JobPhase::Cancelled { .. } = self.require_job(id)?.phase {
            return Ok(Outcome::Unchanged);
        }
        // Only a check: a finished or failed job can't be cancelled.
        self.open_job(id)?;
        let reason = truncate_reason(reason);
        self.jobs.set_phase(id, JobPhase::Cancelled { reason });
        Ok(Outcome::Done)
    }

    pub(super) fn fail_job(
        &mut self,
        id: &JobId,
        reason: String,
        diagnostic: Option<Box<Diagnostic>>,
    ) -> CommandResult {
        self.open_job(id)?;
        let reason = truncate_reason(reason);
        self.jobs.set_phase(id, JobPhase::Failed { reason });
        self.job_mut(id)?.failure = diagnostic.map(|failure| Box::new(failure.truncated()));
        Ok(Outcome::Done)
    }

    /// Marks a job as finished. The arguments must name its newest started generation, its last
    /// evaluation and its final checkpoint, whose manifest must be written.
    pub(super) fn finish_job(
        &mut self,
        id: &JobId,
        generation: Generation,
        evaluation: Option<StepIndex>,
        checkpoint: StepIndex,
    ) -> CommandResult {
        let job = self.training_job(id)?;
        let current = job.newest_started().map(|newest| newest.number);
        if current != Some(generation) {
            return Err(Rejection::StaleGeneration {
                job: id.clone(),
                given: generation,
                current: current.unwrap_or_default(),
            });
        }
        let final_checkpoint = job.final_checkpoint();
        let final_step = final_checkpoint.map(|last| last.key.step);
        if final_step != Some(checkpoint) {
            return Err(Rejection::NotTheLastCheckpoint {
                job: id.clone(),
                given: checkpoint,
                last: final_step,
            });
        }
        if final_checkpoint.is_some_and(|last| !last.manifest_written) {
            return Err(Rejection::ManifestMissing {
                job: id.clone(),
                step: checkpoint,
            });
        }
        let last = job.evaluations.last().map(|evaluation| evaluation.step);
        if last != evaluation {
            return Err(Rejection::NotTheLastEvaluation {
                job: id.clone(),
                given: evaluation,
                last,
            });
        }
        let phase = JobPhase::Finished {
            evaluation,
            checkpoint,
        };
        self.jobs.set_phase(id, phase);
        Ok(Outcome::Done)
    }
}

pub(super) fn new_job(
    id: JobId,
    number: u64,
    spec: StoredSpec,
    max_workers: u32,
    request: JobRequest,
) -> Job {
    Job {
        id,
        number,
        owner_token: None,
        owner: None,
        forgotten_epochs: spec.inherited_epochs().unwrap_or(0),
        spec,
        max_workers,
        request,
        scheduling: SchedulingState::default(),
        phase: JobPhase::Waiting,
        paused: None,
        removed: None,
        workers: BTreeMap::new(),
        released_workers: 0,
        departing: Default::default(),
        generations: Vec::new(),
        planned: None,
        skipped_generations: None,
        dataset: None,
        inputs: BTreeMap::new(),
        build: None,
        numerics: None,
        hardware: HardwareHistory::default(),
        verified: None,
        excluded_nodes: Vec::new(),
        progress: None,
        time_before: None,
        pending_idle_ms: 0,
        time_tracker: None,
        evaluations: Vec::new(),
        classes: None,
        not_finite_steps: Vec::new(),
        checkpoints: Vec::new(),
        released: Vec::new(),
        lost_copies: Vec::new(),
        crashes: None,
        hangs: None,
        failure: None,
        member_losses: None,
        suspicion: None,
        annotations: BTreeMap::new(),
        upload_note: None,
        times: JobTimes::default(),
        began_unix_ms: None,
        curve: Curve::default(),
        value_curves: ValueCurves::default(),
        replaced_workers: Vec::new(),
        file_copies: Vec::new(),
        runs: CommandRuns::default(),
        running_time: RunningTime::default(),
        stored_bytes: 0,
    }
}
