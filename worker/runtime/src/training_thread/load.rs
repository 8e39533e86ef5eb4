//! Loads a job's data and model into an *engine* (the part of a worker that computes steps), so
//! that the worker is ready to join a group of workers.

use std::sync::{Arc, OnceLock};

use convoy_common::best::RankingMetric;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{EpochIndex, Generation, StepIndex};
use convoy_common::metrics::{LOSS, Metric};
use convoy_common::spec::{JobSpec, Reproducibility};
use convoy_common::timeline::JobTimeline;
use convoy_data::Files;
use convoy_engine::numerics::NumericsClass;
use convoy_engine::{Engine, EngineError, EngineLoader, JobDescription};
use convoy_membership::Agenda;
use convoy_step::state::Accounting;

use super::epoch_end::EpochEnd;

/// Everything a job needs that depends neither on the group nor on which worker this is.
pub(crate) struct LoadedJob {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) files: Files,
    pub(crate) job: JobDescription,
    /// The metric that selects the best epoch.
    pub(crate) ranking: RankingMetric,
    /// The expected sample count and hash sum of the first epoch. Computed on first use, because
    /// that takes seconds for a billion samples and should not delay the first step.
    first_epoch: OnceLock<Accounting>,
    pub(crate) numerics: NumericsClass,
    pub(crate) engine: Box<dyn Engine>,
}

impl LoadedJob {
    /// Loads the job. A forked job also gets its parent's state.
    pub(super) fn load(
        spec: JobSpec,
        files: &Files,
        loader: &dyn EngineLoader,
    ) -> Result<Self, EngineError> {
        if loader.is_on_gpu() && spec.training.reproducibility == Reproducibility::Bitwise {
            require_native_allocator().map_err(EngineError::Fatal)?;
        }
        let spec = Arc::new(spec);
        let (mut engine, mut job) = loader.load(&spec, files)?;
        // A job that continues this one from the bucket lists the data files anew, so only the
        // fingerprint can reveal that a file has changed: include the contents in it. The
        // fingerprint of streamed data already includes the objects' versions.
        if spec.checkpoints.bucket.is_some() && !files.is_streamed() {
            job.dataset.index_hash = files.hash_with_contents(job.dataset.index_hash);
        }
        super::restore::restore_fork(&spec, &job.plan, &mut *engine).map_err(EngineError::Fatal)?;
        let samples = job.dataset.train_samples;
        tracing::info!(
            samples,
            steps_per_epoch = job.plan.timeline.steps_per_epoch,
            threads = spec.training.threads_per_worker,
            "data and model are loaded"
        );
        let ranking = match job.metric_names.as_slice() {
            // Without a validation set nothing is measured, and all epochs rank alike.
            [] => RankingMetric::from_spec(&spec.training, &[LOSS.to_owned()]),
            names => RankingMetric::from_spec(&spec.training, names),
        };
        Ok(Self {
            ranking: ranking.map_err(EngineError::fatal)?,
            first_epoch: OnceLock::new(),
            numerics: engine.numerics_class()?,
            files: files.clone(),
            spec,
            job,
            engine,
        })
    }

    /// The job's timeline, given the current state.
    pub(super) fn timeline(&self) -> JobTimeline {
        let planned = self.job.plan.timeline;
        match self.engine.stopped_after() {
            Some(step) => planned.stopped_after(step),
            None => planned,
        }
    }

    /// The completed steps that were not skipped. A fork with other batches has really applied
    /// another number of updates.
    pub(super) fn numbered_updates(&self) -> u64 {
        let fork = self.spec.fork.as_ref();
        let extra_steps = fork.map_or(0, |fork| fork.extra_steps_since(EpochIndex(0)));
        let updates = self.engine.state_counts().updates;
        updates.saturating_add_signed(-extra_steps)
    }

    /// The sample count and hash sum that `epoch` must reach if no sample is lost or repeated.
    pub(super) fn planned_sums(&self, epoch: EpochIndex) -> Accounting {
        let plan = &self.job.plan.samples;
        if let Some(step) = self.engine.stopped_after() {
            let sums = plan.sums_until(step, self.spec.training.seed);
            return Accounting {
                samples: sums.samples,
                hash_sum: sums.hash_sum,
            };
        }
        let planned = || Accounting::planned(plan, epoch);
        // Epochs of equal length have equal sums, so reuse those of the first epoch.
        if plan.epoch_samples(epoch) == plan.epoch_samples(EpochIndex(0)) {
            return *self.first_epoch.get_or_init(planned);
        }
        planned()
    }

    /// Ranks an epoch's evaluation, and records it in the state. Returns its metrics.
    pub(super) fn finish_epoch(&mut self, end: &EpochEnd) -> Result<Vec<Metric>, EngineError> {
        let metrics = end.metrics(&self.job.metric_names);
        let score = end.score(&self.job.metric_names, &self.ranking);
        let score = score.unwrap_or(end.ranking_counts().correct);
        self.engine.finish_epoch(end.step, score, &metrics)?;
        Ok(metrics)
    }

    /// The agenda (the order of steps, evaluations and checkpoints) at the start of the job. A
    /// forked job starts at its parent's step.
    pub(super) fn agenda(&self) -> Agenda {
        let mut agenda = Agenda::new(self.job.plan.timeline);
        if let Some(fork) = &self.spec.fork {
            self.restore_agenda(&mut agenda, Generation(0), StepIndex(fork.step));
        }
        agenda
    }

    /// Moves `agenda` to the state after `step` steps, which the engine has just restored.
    pub(super) fn restore_agenda(&self, agenda: &mut Agenda, parent: Generation, step: StepIndex) {
        let counts = self.engine.state_counts();
        agenda.set_timeline(self.timeline());
        agenda.restore(parent, step, counts.accounting.samples, counts.best);
    }
}

/// Only PyTorch's own allocator counts failed allocations, after which results may differ.
fn require_native_allocator() -> Result<(), Diagnostic> {
    for variable in ["PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF"] {
        if std::env::var(variable).is_ok_and(|value| value.contains("cudaMallocAsync")) {
            let headline = format!(
                "{variable} selects cudaMallocAsync, with which a worker that is short of memory \
                 can compute other bits unnoticed"
            );
            let hint = "remove that backend, or set training.reproducibility = \"fast\"";
            return Err(Diagnostic::error(Code::WORKER_FAILED, headline).hint(hint));
        }
    }
    Ok(())
}
