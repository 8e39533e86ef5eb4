//! Whether a job's workers hold and compute the same, and what is done about those that don't.
//!
//! One that differs from most others is evicted and its machine barred for the job. Its results may be in everyone's weights by then, so
//! the job goes back to the newest checkpoint from when all was found to be right.
//!
//! Three things are compared. A digest of one micro-batch with fixed images and weights, computed while loading, must be that of the first
//! generation, or the worker can't take part. Digests of the whole state must agree every `checks.digest_every_steps`, where a generation begins, and
//! in a checkpoint. And every `checks.recompute_every_steps` a second worker computes one data shard too. Whoever makes two things of it goes, else the minority. Where
//! no side has a majority the job goes back once, and fails if they differ again.
//!
//! **Limit:** the recomputation finds a machine that computes wrong values when it is its turn. What it contributed before the last checkpoint that all
//! agreed on stays.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, ShardIndex, StepIndex, WorkerId, WorkerRef};
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::digest_mismatch::DigestMismatch;
use convoy_state_machine::job::Job;
use convoy_state_machine::membership::{FormationError, Rollback, WorkerLocation};
use convoy_state_machine::poll::Poll;
use convoy_state_machine::records::{CheckpointKey, Digest, Member};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;

use super::{Context, LiveJob};
use crate::config::ms;

/// The state that a member holds.
#[derive(Clone, Debug)]
pub(crate) struct StateHeld {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) digest: Digest,
    /// Up to here recomputations found nothing.
    pub(crate) verified: StepIndex,
}

/// What a member makes of a data shard about which two others differ.
#[derive(Clone, Debug)]
pub(crate) struct ShardComputed {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) shard: ShardIndex,
    pub(crate) digest: Digest,
    /// What it made of it at first, if it was one of the two.
    pub(crate) before: Option<Digest>,
    /// Up to here recomputations found nothing.
    pub(crate) verified: StepIndex,
}

/// What members of one job said, as far as not all have.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    states: Poll<StateHeld>,
    shards: Poll<ShardComputed>,
    /// When it was last proposed to record how far all was right.
    recorded_at: Option<MonotonicTime>,
    /// The job went back because no side had a majority, and nothing was agreed on since.
    is_undecided: bool,
    /// Where the job has to go back to, until it did: what else is committed meanwhile may come first.
    owed: Option<Rollback>,
}

impl Comparisons {
    /// The job went back.
    pub(super) fn went_back(&mut self) {
        self.owed = None;
    }

    /// All members held the same. That is recorded now and then.
    fn found_right(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        generation: Generation,
        verified: StepIndex,
    ) {
        self.is_undecided = false;
        let every_ms = ms(cx.timings.progress_record);
        let is_early = |last| cx.now.ms_since(last) < every_ms;
        if cx.job.verified >= Some(verified) || self.recorded_at.is_some_and(is_early) {
            return;
        }
        self.recorded_at = Some(cx.now);
        if let Some(by) = cx.fence(worker, generation) {
            let step = verified;
            cx.propose(Command::RecordVerified { by, step });
        }
    }
}

/// A worker that computes other bits than its job: it is no use, nor is its machine until the job moves. Asked before any generation is formed
/// or planned. A job that began before the cluster was upgraded is held to what its members compute.
pub(super) fn stranger(cx: &Context<'_>) -> Option<Command> {
    let job = cx.job;
    let class = |worker: &WorkerRef| cx.sessions.worker(worker)?.numerics.as_ref();
    let mut members = job.members();
    let of_members = || members.find_map(|member| class(&member.worker));
    let pinned = job.numerics.as_ref().or_else(of_members)?;
    job.live_workers().find_map(|worker| {
        let given = class(&worker).filter(|given| !given.matches(pinned))?;
        let reason = FormationError::OtherNumerics {
            job: job.id.clone(),
            worker: cx.named(&worker)?,
            given: given.clone(),
            pinned: pinned.clone(),
        };
        let keeps_kinds = cx.cluster.version() >= ClusterVersion::PORTABLE;
        Some(Command::ExcludeNode {
            worker,
            reason: reason.to_string(),
            numerics: keeps_kinds.then(|| given.clone()),
        })
    })
}

impl LiveJob {
    /// A member says what state it holds; all say so after the same steps.
    pub(super) fn state_held(&mut self, cx: &mut Context<'_>, worker: &WorkerRef, held: StateHeld) {
        let (generation, step, verified) = (held.generation, held.step, held.verified);
        let states = &mut self.comparisons.states;
        let Some(all) = answered_by_all(cx, worker, (generation, step), held, states) else {
            return;
        };
        let subject = format!("the digest of their state after step {step}");
        let said = all.iter().map(|(id, held)| (*id, &held.digest));
        match dispute(cx.job, subject, said) {
            None => self
                .comparisons
                .found_right(cx, worker, generation, verified),
            Some(dispute) => self.settle_dispute(cx, &dispute),
        }
    }

    /// A member says once more what it makes of a data shard that was computed with different results.
    pub(super) fn shard_computed(
        &mut self,
        cx: &mut Context<'_>,
        worker: &WorkerRef,
        computed: ShardComputed,
    ) {
        let ShardComputed {
            generation,
            step,
            shard,
            verified,
            ..
        } = computed;
        let shards = &mut self.comparisons.shards;
        let Some(all) = answered_by_all(cx, worker, (generation, step), computed, shards) else {
            return;
        };
        let subject = format!("what they make of data shard {shard} in step {step}");
        let said = all.iter().map(|(id, made)| (*id, &made.digest));
        let dispute = dispute(cx.job, subject, said);
        let fickle = all.iter().filter(|(_, made)| {
            let before = made.before.as_ref();
            before.is_some_and(|before| *before != made.digest)
        });
        let fickle: Vec<WorkerId> = fickle.map(|(id, _)| *id).collect();
        let guilty = match (fickle.as_slice(), &dispute) {
            ([one], _) => {
                let what =
                    format!("it made two different things of data shard {shard} in step {step}");
                vec![(*one, what)]
            }
            (_, Some(dispute)) => dispute.minority(),
            (_, None) => Vec::new(),
        };
        match (guilty.is_empty(), dispute) {
            (false, _) => self.go_back_without(cx, &guilty, Some(verified)),
            (true, Some(dispute)) => {
                let text = format!(
                    "{dispute}; one of these machines computes wrong, and nothing tells which"
                );
                self.note(cx, Cause::CoordinatorDecision(text));
            }
            (true, None) => {
                tracing::warn!(job = %cx.job.id, %step, %shard, "a data shard came to different results, and not when it was computed again");
            }
        }
    }

    /// Whether those who wrote a checkpoint differ in its weights: then it is none. `written` finds what a member said of them.
    pub(super) fn do_weights_differ<'r>(
        &mut self,
        cx: &mut Context<'_>,
        key: &CheckpointKey,
        written: impl Fn(&Member) -> Option<&'r Digest>,
    ) -> bool {
        let writers = cx.members_of(key.generation).iter();
        let said = writers.filter_map(|member| Some((member.worker.worker, written(member)?)));
        let subject = format!("the SHA-256 of the weights after step {}", key.step);
        let Some(dispute) = dispute(cx.job, subject, said) else {
            return false;
        };
        if key.generation < cx.job.current_generation() {
            // Those who went on hold the same, or they would have been found when they formed the next one.
            tracing::warn!(job = %cx.job.id, %dispute, "a checkpoint from before is given up");
        } else {
            self.settle_dispute(cx, &dispute);
        }
        true
    }

    /// Members that should hold the same state do not.
    pub(super) fn settle_dispute(&mut self, cx: &mut Context<'_>, dispute: &DigestMismatch) {
        let guilty = dispute.minority();
        let is_undecided = &mut self.comparisons.is_undecided;
        let was_undecided = std::mem::replace(is_undecided, guilty.is_empty());
        if !cx.outlives_workers() {
            return self.note(cx, Cause::CoordinatorDecision(dispute.to_string()));
        }
        if guilty.is_empty() && was_undecided {
            let text = format!(
                "{dispute}; no side has a majority, and it was so before the job went back for it"
            );
            return self.note(cx, Cause::CoordinatorDecision(text));
        }
        let verified = cx.job.verified;
        if guilty.is_empty() {
            self.go_back_to(cx, verified, &dispute.to_string());
        } else {
            self.go_back_without(cx, &guilty, verified);
        }
    }

    /// Gives up on these workers and their machines, and on what they may have spoilt.
    fn go_back_without(
        &mut self,
        cx: &mut Context<'_>,
        guilty: &[(WorkerId, String)],
        verified: Option<StepIndex>,
    ) {
        // First of all: whoever leads next finds the guilty again, but nobody finds what they spoilt.
        let why = guilty.first().map_or("", |(_, reason)| reason.as_str());
        self.go_back_to(cx, verified, why);
        for (worker, reason) in guilty {
            if let Some(worker) = cx.job.worker_ref(*worker) {
                tracing::warn!(%worker, reason, "evicts a worker and avoids its node");
                let reason = reason.clone();
                cx.propose(Command::ExcludeNode {
                    worker,
                    reason,
                    numerics: None,
                });
            }
        }
    }

    /// The job goes on from the newest checkpoint that is no later than this, or from its beginning.
    fn go_back_to(&mut self, cx: &mut Context<'_>, verified: Option<StepIndex>, why: &str) {
        let job = cx.job;
        let checkpoint = job
            .restorable_checkpoint(verified)
            .map(|known| known.key.step);
        let from = match checkpoint {
            Some(step) => format!("the checkpoint of step {step}"),
            None => "its beginning".to_owned(),
        };
        let reason = format!("{why}: the job continues from {from}");
        self.comparisons.owed = Some(Rollback { checkpoint, reason });
        self.goes_back(cx);
        if checkpoint.is_none() {
            // Only a new life holds the job's beginning.
            for worker in job.live_workers().filter(|worker| job.was_member(worker)) {
                let reason = "the job begins anew, and this worker's state is of no use".to_owned();
                cx.evict(&worker, reason);
            }
        }
    }

    /// Goes back, if the job has to.
    pub(super) fn goes_back(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(back) = self.comparisons.owed.clone() else {
            return false;
        };
        let attempt = cx.leadership.next_attempt();
        self.go_back(cx, attempt, back);
        true
    }
}

/// What these members say of one thing, if it is not the same.
fn dispute<'a>(
    job: &Job,
    subject: String,
    said: impl Iterator<Item = (WorkerId, &'a Digest)>,
) -> Option<DigestMismatch> {
    let named = said.filter_map(|(worker, digest)| {
        let node = job.workers.get(&worker)?.node.clone();
        Some((WorkerLocation { worker, node }, digest))
    });
    DigestMismatch::detect(&job.id, subject, named)
}

/// Takes what a member of the current generation says; with the last, what all say.
fn answered_by_all<T>(
    cx: &mut Context<'_>,
    worker: &WorkerRef,
    about: (Generation, StepIndex),
    answer: T,
    poll: &mut Poll<T>,
) -> Option<BTreeMap<WorkerId, T>> {
    let (generation, _) = about;
    if !cx.is_member_of(worker, generation) {
        tracing::debug!(%worker, %generation, "what is said of another generation is not compared");
        return None;
    }
    cx.ensure_started(worker, generation);
    let members = cx.members_of(generation).iter();
    let members: BTreeSet<WorkerId> = members.map(|member| member.worker.worker).collect();
    poll.record(about, worker.worker, answer, &members)
}
