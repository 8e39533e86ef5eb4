//! Detects silent corruption by checking that a job's workers hold and compute identical values.
//!
//! There are three checks:
//! - While loading, a worker computes a fixed micro-batch. Its digest must match that of the first
//!   generation.
//! - State digests must agree every `checks.digest_every_steps`, at the start of a generation, and
//!   in checkpoints.
//! - Every `checks.recompute_every_steps`, a second worker recomputes one data shard.
//!
//! On a mismatch, the leader blames a worker that contradicts its own earlier result, or else the
//! workers in the minority. They are evicted, and their nodes are excluded from the job. Their
//! results may have reached all workers' weights by then, so the job rolls back to the newest
//! checkpoint that passed the checks. Without a majority the job rolls back once, and fails if the
//! workers differ again.
//!
//! **Limit:** recomputation catches a faulty node only when it is that node's turn to be checked.
//! Errors that it contributed before the last verified checkpoint stay in the weights, so the job's
//! result names those steps.

use std::collections::BTreeMap;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Generation, ShardIndex, StepIndex, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::changed_code::explain_results;
use convoy_state_machine::digest_mismatch::DigestMismatch;
use convoy_state_machine::job::Job;
use convoy_state_machine::limits::MAX_EXCLUDED_NODES;
use convoy_state_machine::membership::{FormationError, Rollback, WorkerLocation};
use convoy_state_machine::numerics::SCRIPT_HINT;
use convoy_state_machine::poll::Poll;
use convoy_state_machine::records::{CheckpointKey, Digest, Member};
use convoy_state_machine::time::MonotonicTime;

use super::{JobContext, LiveJob};
use crate::config::ms;

/// The digest of a member's training state after `step`.
#[derive(Clone, Debug)]
pub(crate) struct StateDigestReport {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) digest: Digest,
    /// Recomputations found no mismatch up to this step.
    pub(crate) verified: StepIndex,
}

/// A member's result for a data shard on which two workers disagreed.
#[derive(Clone, Debug)]
pub(crate) struct ShardDigestReport {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) shard: ShardIndex,
    pub(crate) digest: Digest,
    /// The member's first result, if it was one of those two workers.
    pub(crate) original: Option<Digest>,
    /// Recomputations found no mismatch up to this step.
    pub(crate) verified: StepIndex,
}

/// The digest reports of one job, collected until all members have sent theirs.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    states: Poll<StateDigestReport>,
    shards: Poll<ShardDigestReport>,
    /// When `RecordVerified` was last proposed.
    recorded_at: Option<MonotonicTime>,
    /// The job rolled back because there was no majority, and the members haven't agreed since.
    lacks_majority: bool,
    /// Stays set until the rollback is applied, because other commands may be committed first.
    pending_rollback: Option<Rollback>,
}

impl Comparisons {
    pub(super) fn on_rolled_back(&mut self) {
        self.pending_rollback = None;
    }

    /// Workers train on until a rollback is committed, and keep reporting the mismatch that caused
    /// it. Such reports are not new faults: the rollback discards their steps.
    pub(super) fn is_rolling_back(&self) -> bool {
        self.pending_rollback.is_some()
    }

    /// All members reported the same digest. Records the verified step, at a limited rate.
    fn on_agreement(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        generation: Generation,
        verified: StepIndex,
    ) {
        self.lacks_majority = false;
        let period_ms = ms(cx.timings.progress_period);
        let is_too_soon = |last| cx.now.ms_since(last) < period_ms;
        if cx.job.verified >= Some(verified) || self.recorded_at.is_some_and(is_too_soon) {
            return;
        }
        self.recorded_at = Some(cx.now);
        if let Some(by) = cx.fence(worker, generation) {
            let step = verified;
            cx.propose(Command::RecordVerified { by, step });
        }
    }
}

/// Evicts each worker whose numerics (the properties that determine its results bit for bit) differ
/// from the job's, and excludes its node until the job moves to other hardware. Checked before a
/// generation is formed or planned. For a job that started before the cluster was upgraded, its
/// members' numerics are the reference.
pub(super) fn exclude_incompatible(cx: &JobContext<'_>) -> Vec<Command> {
    let job = cx.job;
    let numerics_of = |worker: &WorkerRef| cx.sessions.worker(worker)?.numerics.as_ref();
    let mut members = job.members();
    let members_numerics = members.find_map(|member| numerics_of(&member.worker));
    let Some(pinned) = job.numerics.as_ref().or(members_numerics) else {
        return Vec::new();
    };
    // The replicated state may hold only the beginning of the numerics description, so prefer a
    // member's complete one.
    let pinned = members_numerics
        .filter(|class| class.matches(pinned))
        .unwrap_or(pinned);
    let exclusions = job.live_workers().filter_map(|worker| {
        let reported = numerics_of(&worker).filter(|reported| !reported.matches(pinned))?;
        let location = cx.locate(&worker)?;
        let changed_code = explain_results(job, &location.node, pinned, reported);
        let other_kind = FormationError::OtherNumerics {
            job: job.id.clone(),
            worker: location,
            given: reported.clone(),
            pinned: pinned.clone(),
        };
        Some(Command::ExcludeNode {
            worker,
            has_changed_code: changed_code.is_some(),
            reason: changed_code
                .unwrap_or_else(|| other_kind.diagnostic(job))
                .to_string(),
            numerics: Some(reported.clone()),
        })
    });
    // Stop when the list of excluded nodes is full. That gives the job a chance to move to other
    // hardware before older entries, which record the nodes' numerics, are dropped.
    match MAX_EXCLUDED_NODES.saturating_sub(job.excluded_nodes.len()) {
        // The list was already full, so waiting gains nothing.
        0 => exclusions.collect(),
        capacity => exclusions.take(capacity).collect(),
    }
}

impl LiveJob {
    /// Handles a member's state digest. All members send theirs after the same steps.
    pub(super) fn on_state_digest(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        report: StateDigestReport,
    ) {
        let (generation, step, verified) = (report.generation, report.step, report.verified);
        let states = &mut self.comparisons.states;
        let Some(reports) = collect_reports(cx, worker, (generation, step), report, states) else {
            return;
        };
        let subject = format!("the checksum of the training state after step {step}");
        let digests = reports.iter().map(|(id, report)| (*id, &report.digest));
        match find_mismatch(cx.job, subject, digests) {
            None => self
                .comparisons
                .on_agreement(cx, worker, generation, verified),
            Some(mismatch) => self.resolve_mismatch(cx, &mismatch),
        }
    }

    /// Handles a member's recomputation of a data shard that gave different results.
    pub(super) fn on_shard_digest(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        computed: ShardDigestReport,
    ) {
        let ShardDigestReport {
            generation,
            step,
            shard,
            verified,
            ..
        } = computed;
        let shards = &mut self.comparisons.shards;
        let Some(reports) = collect_reports(cx, worker, (generation, step), computed, shards)
        else {
            return;
        };
        let subject = format!("the result for data shard {shard} in step {step}");
        let digests = reports.iter().map(|(id, report)| (*id, &report.digest));
        let mismatch = find_mismatch(cx.job, subject, digests);
        let inconsistent = reports.iter().filter(|(_, report)| {
            let original = report.original.as_ref();
            original.is_some_and(|original| *original != report.digest)
        });
        let inconsistent: Vec<WorkerId> = inconsistent.map(|(id, _)| *id).collect();
        // If exactly one worker contradicts its own first result, blame it. Otherwise blame the
        // minority, if there is one.
        let faulty = match (inconsistent.as_slice(), &mismatch) {
            ([culprit], _) => {
                let reason = format!(
                    "it computed two different results for data shard {shard} in step {step}"
                );
                vec![(*culprit, reason)]
            }
            (_, Some(mismatch)) => mismatch.minority(),
            (_, None) => Vec::new(),
        };
        match (faulty.is_empty(), mismatch) {
            (false, _) => self.roll_back_and_exclude(cx, &faulty, Some(verified)),
            (true, Some(_)) if self.comparisons.is_rolling_back() => {}
            // The results differ, but no worker can be blamed, so the job fails.
            (true, Some(mismatch)) => {
                let failure = match cx.job.runs_script() {
                    true => Diagnostic::error(Code::NONDETERMINISTIC, mismatch).hint(SCRIPT_HINT),
                    false => Diagnostic::error(Code::HARDWARE_MISMATCH, mismatch).hint(
                        "one of these machines is computing wrong results, but Convoy can't tell \
                         which",
                    ),
                };
                self.record_fault(cx, Cause::CoordinatorDecision(failure));
            }
            (true, None) => {
                tracing::warn!(job = %cx.job.id, %step, %shard, "two workers got different results for a data shard, but the mismatch did not recur when it was recomputed");
            }
        }
    }

    /// Returns true if the writers of a checkpoint disagree on its weights, in which case it must
    /// not be committed. `digest_of` gives a member's reported digest.
    pub(super) fn handle_weights_mismatch<'r>(
        &mut self,
        cx: &mut JobContext<'_>,
        key: &CheckpointKey,
        digest_of: impl Fn(&Member) -> Option<&'r Digest>,
    ) -> bool {
        let writers = cx.members_of(key.generation).iter();
        let digests = writers.filter_map(|member| Some((member.worker.worker, digest_of(member)?)));
        let subject = format!("the SHA-256 of the weights after step {}", key.step);
        let Some(mismatch) = find_mismatch(cx.job, subject, digests) else {
            return false;
        };
        if key.generation < cx.job.current_generation() {
            // No action is needed: the remaining workers must agree, or forming the next generation
            // would have revealed the mismatch.
            tracing::warn!(job = %cx.job.id, dispute = %mismatch, "discarded a checkpoint because the workers that wrote it had different weights");
        } else {
            self.resolve_mismatch(cx, &mismatch);
        }
        true
    }

    /// Handles members whose states differ: rolls back, excluding any minority, or fails the job.
    pub(super) fn resolve_mismatch(&mut self, cx: &mut JobContext<'_>, mismatch: &DigestMismatch) {
        if self.comparisons.is_rolling_back() {
            return;
        }
        let faulty = mismatch.minority();
        // `lacked_majority` is about the previous mismatch. A second one in a row without a
        // majority fails the job.
        let lacked_majority = self.comparisons.lacks_majority;
        self.comparisons.lacks_majority = faulty.is_empty();
        if !cx.survives_worker_loss() {
            let failure = Diagnostic::error(Code::HARDWARE_MISMATCH, mismatch);
            return self.record_fault(cx, Cause::CoordinatorDecision(failure));
        }
        if faulty.is_empty() && lacked_majority {
            let text = format!(
                "{mismatch}; no result has a majority of the workers, even after a rollback"
            );
            let failure = Diagnostic::error(Code::HARDWARE_MISMATCH, text);
            return self.record_fault(cx, Cause::CoordinatorDecision(failure));
        }
        let verified = cx.job.verified;
        if faulty.is_empty() {
            self.roll_back_to(cx, verified, &mismatch.to_string());
        } else {
            self.roll_back_and_exclude(cx, &faulty, verified);
        }
    }

    /// Excludes these workers and their nodes, and discards the steps that they may have corrupted.
    fn roll_back_and_exclude(
        &mut self,
        cx: &mut JobContext<'_>,
        faulty: &[(WorkerId, String)],
        verified: Option<StepIndex>,
    ) {
        // Roll back first. If the leader changes between the two commands, the new one can detect
        // the faulty workers again, but could not tell that the weights are corrupt.
        let cause = faulty.first().map_or("", |(_, reason)| reason.as_str());
        if !self.comparisons.is_rolling_back() {
            self.roll_back_to(cx, verified, cause);
        }
        for (worker, reason) in faulty {
            if let Some(worker) = cx.job.worker_ref(*worker) {
                tracing::warn!(%worker, reason, "evicting a worker that computed wrong results, and excluding its node from the job");
                let reason = reason.clone();
                cx.propose(Command::ExcludeNode {
                    worker,
                    reason,
                    numerics: None,
                    has_changed_code: false,
                });
            }
        }
    }

    /// Rolls back to the newest checkpoint at or before `verified`, or else to the job's start.
    fn roll_back_to(&mut self, cx: &mut JobContext<'_>, verified: Option<StepIndex>, cause: &str) {
        let job = cx.job;
        let checkpoint = job
            .restorable_checkpoint(verified)
            .map(|candidate| candidate.key.step);
        let from = match checkpoint {
            Some(step) => format!("the checkpoint of step {step}"),
            None => "step 0".to_owned(),
        };
        let reason = format!("{cause}; the job continues from {from}");
        self.comparisons.pending_rollback = Some(Rollback { checkpoint, reason });
        self.propose_pending_rollback(cx);
        if checkpoint.is_none() {
            // Only a fresh worker process has the job's initial state.
            for worker in job.live_workers().filter(|worker| job.was_member(worker)) {
                let reason =
                    "the job is restarting from step 0, so this worker's state is obsolete"
                        .to_owned();
                cx.evict(&worker, reason);
            }
        }
    }

    /// Returns whether a rollback was pending.
    pub(super) fn propose_pending_rollback(&mut self, cx: &mut JobContext<'_>) -> bool {
        let Some(rollback) = self.comparisons.pending_rollback.clone() else {
            return false;
        };
        let attempt = cx.leadership.next_attempt();
        self.propose_rollback(cx, attempt, rollback);
        true
    }
}

/// Describes how the members' digests of `subject` differ, if they do.
fn find_mismatch<'a>(
    job: &Job,
    subject: String,
    digests: impl Iterator<Item = (WorkerId, &'a Digest)>,
) -> Option<DigestMismatch> {
    let located = digests.filter_map(|(worker, digest)| {
        let node = job.workers.get(&worker)?.node.clone();
        Some((WorkerLocation { worker, node }, digest))
    });
    DigestMismatch::detect(&job.id, subject, located)
}

/// Records a current member's report, and returns all reports once the last one has arrived.
fn collect_reports<T>(
    cx: &mut JobContext<'_>,
    worker: &WorkerRef,
    key: (Generation, StepIndex),
    report: T,
    poll: &mut Poll<T>,
) -> Option<BTreeMap<WorkerId, T>> {
    let (generation, _) = key;
    if !cx.is_member_of(worker, generation) {
        tracing::debug!(%worker, %generation, "ignored a digest from another generation");
        return None;
    }
    cx.ensure_started(worker, generation);
    poll.record(key, worker.worker, report, cx.members_of(generation).len())
}
