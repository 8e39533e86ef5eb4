//! Runs the checks that a user's script gives reproducible results: at startup, between the members
//! (workers) of a group, and across a checkpoint. The Python module `diagnostics.checks` interprets
//! any differences.
//!
//! A *probe* computes one data shard of a batch and hashes the results. The *canary* is a hash of
//! the startup results and library versions; workers with equal canaries form a *numerics class*.
//! *Drift* is a change to script attributes that are not part of the saved state. A script *with
//! ranks* uses `torch.distributed`, and has one model per data shard.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::digest::NUMERICS_VERSION;
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::script::ScriptFingerprint;
use convoy_data::BatchRequest;
use convoy_engine::numerics::{NumericsClass, cpu_model};
use convoy_engine::{Engine, EngineError, Group};
use serde::{Deserialize, Serialize};

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::interface::calls::BatchSource;
use crate::spares::PendingChecks;
use crate::state::digest_of_text;

/// Increment this when a change to kernels, buckets, digests or state transfer makes GPU workers
/// incompatible with older ones.
const GPU_STEP_VERSION: u32 = 3;
/// Increment this when a step without ranks weighs the samples that `decode` keeps differently.
const DECODE_STEP_VERSION: u32 = 2;

/// Short descriptions by name: the digests of a probe, or the values of attributes.
pub(crate) type Snapshot = BTreeMap<String, String>;

/// What a checkpoint records, so that the worker that restores it can tell whether it continues
/// with the same results. The names are part of the checkpoint format.
#[derive(Serialize, Deserialize)]
struct StoredProbe {
    /// Identifies the numerics class. Probes are only comparable within the same class.
    canary: String,
    step: u64,
    probe: Snapshot,
}

/// The job's first batches, on which checkpoints and new members are checked. Loading one for each
/// check would wait for the store, so that a job could not pause during an outage.
pub(crate) struct CheckBatches {
    training: BatchSource,
    validation: Option<Batch>,
}

impl ScriptEngine {
    /// Digests a shard's batch and what the model computes from it. Leaves the state unchanged.
    pub(crate) fn probe(
        &self,
        step: StepIndex,
        shard: ShardIndex,
    ) -> Result<Snapshot, EngineError> {
        let source = self.load_source(step, shard)?;
        self.checks.probe(source, step.0, shard.0)
    }

    /// Requests a batch of the last completed step, because a check must not show the script a step
    /// that training has not reached.
    pub(crate) fn latest_request(&self, steps: StepIndex) -> BatchRequest {
        let step = StepIndex(steps.0.saturating_sub(1));
        self.plan.request(step, ShardIndex(0))
    }

    pub(crate) fn probe_latest(&self, steps: StepIndex) -> Result<Snapshot, EngineError> {
        let request = self.latest_request(steps);
        let source = self.latest_source(steps)?;
        self.checks.probe(source, request.step.0, request.shard.0)
    }

    /// The batch of [`Self::latest_request`], unless [`CheckBatches`] take its place.
    fn latest_source(&self, steps: StepIndex) -> Result<BatchSource, EngineError> {
        match &self.check_batches {
            Some(batches) => Ok(batches.training.clone()),
            None => Ok(self.batches.load(self.latest_request(steps))?.source),
        }
    }

    /// Runs the startup checks and derives the canary. They compute the first shard of step 0, then
    /// that of step 1, then that of step 0 again, which must give the same results as before.
    pub(crate) fn check_start(&mut self) -> Result<NumericsClass, EngineError> {
        if self.spec.has_decode() {
            self.check_batches = Some(CheckBatches {
                training: self.load_source(StepIndex(0), ShardIndex(0))?,
                validation: self.first_validation_batch(EpochIndex(0))?,
            });
        }
        let load = |step| self.load_source(StepIndex(step), ShardIndex(0));
        let (versions, results) = self.checks.check_start(load(0)?, load(1)?, load(0)?)?;
        let mut max_shards = None;
        if self.has_ranks {
            max_shards = self.checks.plan_memory(load(0)?)?;
            self.check_ranks(StepIndex(0))?;
            self.checks.reset_baseline()?;
        }
        self.compile_for_all_sizes()?;
        let mut description = format!("{versions}, Convoy's numerics {}", self.numerics_version());
        let gpu = self.on_gpu.then(convoy_collective::describe_gpu);
        let gpu = gpu.transpose().map_err(EngineError::fatal)?;
        let gpu = gpu.map(|gpu| format!("{gpu}, GPU step {GPU_STEP_VERSION}"));
        if let Some(gpu) = &gpu {
            description = format!("{description}, {gpu}");
        }
        let canary = digest_of_text(&format!("{description} {results}"));
        if !self.on_gpu {
            // The canary omits the CPU model, since many models give bit-identical results.
            description = format!("{description}, {}", cpu_model());
        }
        tracing::info!(declared = description, %canary, "numerics class");
        self.log_warnings()?;
        self.canary = Some(canary);
        Ok(NumericsClass {
            description,
            canary,
            on_gpu: self.on_gpu,
            script: Some(self.fingerprint(&gpu.unwrap_or_default(), max_shards)?),
        })
    }

    fn numerics_version(&self) -> String {
        if self.spec.has_decode() && !self.has_ranks {
            format!("{NUMERICS_VERSION}, decode step {DECODE_STEP_VERSION}")
        } else {
            NUMERICS_VERSION.to_string()
        }
    }

    fn load_source(&self, step: StepIndex, shard: ShardIndex) -> Result<BatchSource, EngineError> {
        Ok(self.batches.load(self.plan.request(step, shard))?.source)
    }

    /// Fails if the first two ranks end `step` with different weights, or if their results depend
    /// on whether they share a worker.
    fn check_ranks(&self, step: StepIndex) -> Result<(), EngineError> {
        if self.spec.data_shards() < 2 {
            return Ok(());
        }
        let load = |shard| self.load_source(step, ShardIndex(shard));
        self.checks.check_ranks(step.0, [load(0)?, load(1)?])
    }

    /// Summarizes the script's files, library versions, kernels and results for comparison with
    /// other workers.
    fn fingerprint(
        &self,
        gpu: &str,
        max_shards: Option<NonZeroU32>,
    ) -> Result<ScriptFingerprint, EngineError> {
        let (files, versions, kernels, results) = self.checks.describe_code()?;
        let kernels = format!("{kernels} {} {gpu}", self.numerics_version());
        Ok(ScriptFingerprint {
            files: serde_json::from_str(&files).map_err(EngineError::fatal)?,
            kernels: short_digest(&kernels),
            cpu_model: short_digest(&cpu_model()),
            versions,
            results: short_digest(&results),
            max_shards,
        })
    }

    /// Checks that all members have the same training state. If not, Python reports the likely
    /// cause.
    pub(crate) fn compare_states(
        &mut self,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        if self.has_ranks {
            self.checks.compare_own_ranks()?;
        }
        if group.world == 1 {
            return Ok(());
        }
        self.compare_draws(step, group)?;
        let own = Snapshot::from([("state".to_owned(), self.state_digest()?.to_string())]);
        let states = gather(group, &own)?;
        if states.iter().all(|state| *state == own) {
            return Ok(());
        }
        let drifts = self.gather_drift(group)?;
        if self.has_ranks {
            // Check first whether the script itself makes its ranks diverge.
            self.check_ranks(self.latest_request(step).step)?;
        } else if group.shards.is_empty() {
            // This member is a spare, which does not call `loss` in training. If `loss` changes the
            // state, the spare falls behind the others. Rule that out before blaming a node.
            self.require_loss_keeps_state(step)?;
        }
        self.checks.blame_state(step.0, states, drifts)
    }

    /// Fails if the members' samplers chose different samples for the current pass over the data.
    fn compare_draws(&self, steps: StepIndex, group: &Group<'_>) -> Result<(), EngineError> {
        if !self.spec.has_sampler() {
            return Ok(());
        }
        let pass = self.latest_request(steps).epoch;
        let digest = self.runner.sampler_digest(pass.0)?;
        let own = Snapshot::from([("draws".to_owned(), digest)]);
        if gather(group, &own)?.iter().all(|other| *other == own) {
            return Ok(());
        }
        let headline =
            format!("the sampler draws different samples on different workers in epoch {pass}");
        let hint = "make it depend only on set_epoch() and seeded generators, not on earlier \
                    epochs or the model";
        let error = Diagnostic::error(Code::NONDETERMINISTIC, headline).hint(hint);
        Err(EngineError::Script(error))
    }

    /// Fails if the script's `loss` changes the training state. The change is visible only on a
    /// member that has not yet called `loss` for the latest step.
    pub(crate) fn require_loss_keeps_state(&self, step: StepIndex) -> Result<(), EngineError> {
        let state = self.checks.state_digests()?;
        self.probe_latest(step)?;
        self.checks.require_unchanged(state, "loss")
    }

    /// Has all members compute the same shard and compare results. This detects values that the
    /// script keeps outside the state, which a new worker lacks.
    pub(crate) fn compare_after_handover(
        &mut self,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        if self.spec.recompute_every_steps() == 0 {
            return Ok(());
        }
        let when = format!(
            "between the existing workers and a worker that received the state of step {step}"
        );
        self.compare_probes(&when, true, group, || self.probe_latest(step))?;
        self.pending = PendingChecks::default();
        Ok(())
    }

    /// Has all members recompute a shard on which they disagreed, to find the cause.
    pub(crate) fn compare_disputed(
        &self,
        step: StepIndex,
        shard: ShardIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        let when = format!("between workers for data shard {} of step {step}", shard.0);
        self.compare_probes(&when, false, group, || self.probe(step, shard))
    }

    /// Compares `probe` across the members. It is run twice, to tell results that vary between
    /// calls from results that differ between workers. `when` describes the situation in error
    /// messages. `is_handover` is true if a new member is being checked, and false if the members
    /// have already disagreed on this shard.
    pub(crate) fn compare_probes(
        &self,
        when: &str,
        is_handover: bool,
        group: &Group<'_>,
        probe: impl Fn() -> Result<Snapshot, EngineError>,
    ) -> Result<(), EngineError> {
        let probes = gather(group, &probe()?)?;
        // A disputed shard is repeated even if all agree now, since its results may vary between
        // calls.
        if is_handover && probes.iter().all(|other| *other == probes[0]) {
            return Ok(());
        }
        let repeated = gather(group, &probe()?)?;
        self.checks.blame_shard(
            when,
            probes,
            repeated,
            self.gather_drift(group)?,
            is_handover,
        )
    }

    /// Adds the code, the headline and the hints of `warning` to the warnings about the script.
    pub(crate) fn warn(&self, warning: Diagnostic) -> Result<(), EngineError> {
        self.runner
            .warn(warning.code.as_str(), &warning.headline, warning.hints)
    }

    fn log_warnings(&self) -> Result<(), EngineError> {
        for warning in self.checks.new_warnings()? {
            tracing::warn!("{warning}");
        }
        Ok(())
    }

    fn gather_drift(&self, group: &Group<'_>) -> Result<Vec<Snapshot>, EngineError> {
        gather(group, &self.checks.drift()?)
    }

    /// Returns the [`StoredProbe`] for a checkpoint, as JSON. Returns `None` if checks are
    /// disabled, if `step` is the job's last, or if the script has ranks.
    pub(crate) fn checkpoint_probe(&self, step: StepIndex) -> Result<Option<String>, EngineError> {
        self.log_warnings()?;
        let is_due =
            self.spec.recompute_every_steps() > 0 && step.0 < self.plan.timeline.total_steps();
        let Some(canary) = self.canary.filter(|_| is_due) else {
            return Ok(None);
        };
        self.check_drift(step)?;
        if self.has_ranks {
            // A probe would make the other members build rank 0.
            return Ok(None);
        }
        let stored = StoredProbe {
            canary: canary.to_string(),
            step: step.0,
            probe: self.probe_latest(step)?,
        };
        serde_json::to_string(&stored)
            .map(Some)
            .map_err(EngineError::fatal)
    }

    /// Fails if attributes outside the state have changed, and a new rank gives other results.
    pub(crate) fn check_drift(&self, steps: StepIndex) -> Result<(), EngineError> {
        if !self.checks.has_new_drift()? {
            return Ok(());
        }
        let request = self.latest_request(steps);
        let source = self.latest_source(steps)?;
        let batch = match &self.check_batches {
            Some(batches) => batches.validation.clone(),
            None => self.first_validation_batch(request.epoch)?,
        };
        let validation = batch
            .as_ref()
            .map(|batch| (&batch.source, batch.kept_samples()));
        self.checks.check_drift(source, request.step.0, validation)
    }

    /// Checks that a probe of the restored state matches the one stored in the checkpoint. Skipped
    /// if the checkpoint was written in another numerics class.
    pub(crate) fn compare_after_restore(&self, json: &[u8]) -> Result<(), EngineError> {
        let stored: StoredProbe = serde_json::from_slice(json).map_err(EngineError::fatal)?;
        if self
            .canary
            .is_none_or(|canary| canary.to_string() != stored.canary)
        {
            return Ok(());
        }
        match self.probe_latest(StepIndex(stored.step))? {
            probe if probe == stored.probe => Ok(()),
            probe => self
                .checks
                .blame_restore(stored.step, [stored.probe, probe]),
        }
    }
}

/// The first 64 bits of the digest of `text`.
fn short_digest(text: &str) -> u64 {
    (u128::from_be_bytes(digest_of_text(text).0) >> u64::BITS) as u64
}

/// Every member's snapshot, by rank.
pub(crate) fn gather(group: &Group<'_>, own: &Snapshot) -> Result<Vec<Snapshot>, EngineError> {
    let all = group.all_gather(&serde_json::to_vec(own).map_err(EngineError::fatal)?)?;
    all.iter()
        .map(|json| serde_json::from_slice(json).map_err(EngineError::fatal))
        .collect()
}
