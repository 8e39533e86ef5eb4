//! Consistency checks between the members (workers) of a group, which detect a machine that
//! silently corrupts data or miscomputes.
//!
//! Every member periodically reports a digest (hash) of its training state, and the coordinator
//! compares them. Less often, two members compute the same data shard (part of the batch) before a
//! step: its owner and a *verifier*. Their digests are compared through the step's all-reduce, so
//! on a mismatch all members notice in the same step and skip the update. Each member then computes
//! the shard again and reports its digest.

use std::ops::Range;
use std::time::Instant;

use convoy_common::digest::StateDigest;
use convoy_common::ids::{Generation, Phase, Position, Rank, ShardIndex, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_engine::{Engine, EngineError, recomputed_shard};
use convoy_step::reduce::ReduceTag;

use super::{Event, EventSender};

/// This member's state digest after `step` steps.
#[derive(Clone, Debug)]
pub(crate) struct StateDigestReport {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) state_digest: StateDigest,
    pub(crate) verified_step: StepIndex,
}

/// This member's digest of a data shard on which two members disagreed.
#[derive(Clone, Debug)]
pub(crate) struct ShardDigestReport {
    pub(crate) generation: Generation,
    pub(crate) step: StepIndex,
    pub(crate) shard: ShardIndex,
    pub(crate) digest: StateDigest,
    /// This member's original digest of the shard, if it was the owner or the verifier.
    pub(crate) first_digest: Option<StateDigest>,
    pub(crate) verified_step: StepIndex,
}

/// The schedule of the checks.
pub(super) struct ConsistencyChecks {
    /// Steps between two digests of the state; 0 for none.
    digest_every: u64,
    /// Steps between two recomputations; 0 for none.
    recompute_every: u64,
    /// The data shards of each rank in the current group.
    shards: Vec<Range<u32>>,
    own_rank: Rank,
    /// The last shard that was computed twice, with this member's digest if it took part.
    last_recomputation: Option<(ShardIndex, Option<StateDigest>)>,
}

/// A data shard that is computed twice before a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Recomputation {
    shard: ShardIndex,
    owner: Rank,
    verifier: Rank,
}

impl ConsistencyChecks {
    pub(super) fn new(spec: &JobSpec) -> Self {
        Self {
            digest_every: spec.checks.digest_every_steps.into(),
            recompute_every: spec.recompute_every_steps(),
            shards: Vec::new(),
            own_rank: Rank(0),
            last_recomputation: None,
        }
    }

    pub(super) fn set_group(&mut self, shards: &[Range<u32>], own_rank: Rank) {
        self.shards = shards.to_vec();
        self.own_rank = own_rank;
    }

    /// The recomputation that is due before `step`, if any. It cycles through the shards, and picks
    /// a different verifier in each cycle.
    fn recomputation(&self, step: StepIndex) -> Option<Recomputation> {
        let world_size = self.shards.len() as u64;
        if world_size < 2 {
            return None;
        }
        let shards: u64 = self.shards.iter().map(|owned| owned.len() as u64).sum();
        let shard = recomputed_shard(step, self.recompute_every, shards)?;
        let mut owners = (0..).map(Rank).zip(&self.shards);
        let (owner, _) = owners.find(|(_, owned)| owned.contains(&shard.0))?;
        // The verifier is 1 to `world_size - 1` ranks after the owner, so never the owner itself.
        // `cycle` is how many times all shards have been recomputed before.
        let cycle = (step.0 / self.recompute_every - 1) / shards;
        let distance = 1 + cycle % (world_size - 1);
        let verifier = (u64::from(owner.0) + distance) % world_size;
        Some(Recomputation {
            shard,
            owner,
            verifier: Rank(u32::try_from(verifier).unwrap_or_default()),
        })
    }

    /// The step of the last recomputation that passed before `step`, or `step` itself if
    /// recomputation is disabled.
    fn verified_step(&self, step: StepIndex) -> StepIndex {
        match self.recompute_every {
            0 => step,
            every => StepIndex(step.0.saturating_sub(1) / every * every),
        }
    }

    /// Before a step: if a recomputation is due and this member is the owner or verifier, computes
    /// the shard's digest. Returns this member's term of the step's cross-check.
    pub(super) fn compare_shard(
        &mut self,
        position: Position,
        engine: &mut dyn Engine,
    ) -> Result<u64, EngineError> {
        let Some(due) = self.recomputation(position.step) else {
            return Ok(0);
        };
        let (own_rank, started_at) = (self.own_rank, Instant::now());
        let digest = if [due.owner, due.verifier].contains(&own_rank) {
            Some(shard_digest(engine, position, due.shard)?)
        } else {
            None
        };
        tracing::debug!(
            step = position.step.0,
            shard = due.shard.0,
            took_us = started_at.elapsed().as_micros(),
            "a data shard is computed twice"
        );
        // The owner adds its digest and the verifier subtracts its own, so the sum is zero if they
        // match.
        let word = digest.map_or(0, digest_word);
        let contribution = if own_rank == due.owner {
            word
        } else {
            word.wrapping_neg()
        };
        self.last_recomputation = Some((due.shard, digest));
        Ok(contribution)
    }

    pub(super) fn is_digest_due(&self, step: StepIndex) -> bool {
        self.digest_every > 0 && step.0.is_multiple_of(self.digest_every)
    }

    pub(super) fn digest_event(&self, position: Position, digest: StateDigest) -> Event {
        Event::StateDigest(StateDigestReport {
            generation: position.generation,
            step: position.step,
            state_digest: digest,
            verified_step: self.verified_step(position.step),
        })
    }

    /// The shard that was last computed twice.
    pub(super) fn recomputed_shard(&self) -> Option<ShardIndex> {
        self.last_recomputation.map(|(shard, _)| shard)
    }

    /// After a mismatch, computes the disputed shard again and reports its digest. The member has
    /// already left the group.
    pub(super) fn report_disputed_shard(
        &self,
        position: Position,
        engine: &mut dyn Engine,
        sender: &EventSender,
    ) -> Result<(), EngineError> {
        let Some((shard, first_digest)) = self.last_recomputation else {
            return Ok(());
        };
        let digest = shard_digest(engine, position, shard)?;
        let Position {
            generation, step, ..
        } = position;
        tracing::warn!(
            step = step.0,
            shard = shard.0,
            %digest,
            before = ?first_digest,
            "two workers computed different results for a data shard"
        );
        sender.send(Event::ShardDigest(ShardDigestReport {
            generation,
            step,
            shard,
            digest,
            first_digest,
            verified_step: self.verified_step(step),
        }));
        Ok(())
    }
}

fn shard_digest(
    engine: &mut dyn Engine,
    position: Position,
    shard: ShardIndex,
) -> Result<StateDigest, EngineError> {
    let tag = ReduceTag {
        generation: position.generation,
        step: position.step,
        phase: Phase::Train,
    };
    engine.shard_digest(tag, shard)
}

/// The low 64 bits of a digest, which are the part that is reduced.
fn digest_word(digest: StateDigest) -> u64 {
    u128::from_le_bytes(digest.0) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn checks(shards: impl IntoIterator<Item = Range<u32>>, every: u64) -> ConsistencyChecks {
        ConsistencyChecks {
            digest_every: 0,
            recompute_every: every,
            shards: Vec::from_iter(shards),
            own_rank: Rank(0),
            last_recomputation: None,
        }
    }

    #[test]
    fn every_shard_is_computed_by_every_other_member_in_turn() {
        // Rank 0 is a spare, and the shards are not in rank order.
        let checks = checks([0..0, 3..5, 0..3], 10);
        let due: BTreeSet<_> = (0..=100)
            .filter_map(|step| checks.recomputation(StepIndex(step)))
            .map(|due| {
                let owned = &checks.shards[due.owner.0 as usize];
                assert!(owned.contains(&due.shard.0) && due.owner != due.verifier);
                (due.shard, due.verifier)
            })
            .collect();
        assert_eq!(due.len(), 10, "5 shards with 2 partners each");
    }

    #[test]
    fn no_recomputation_with_one_member_or_when_disabled() {
        for checks in [checks(Some(0..5), 10), checks([0..3, 3..5], 0)] {
            let mut steps = (0..100).map(StepIndex);
            assert!(steps.all(|step| checks.recomputation(step).is_none()));
        }
    }

    #[test]
    fn verified_step_is_the_last_passed_recomputation() {
        let verified_step =
            |every: u64, step: u64| checks([0..1, 1..2], every).verified_step(StepIndex(step)).0;
        assert_eq!(
            [1, 10, 11, 20, 21].map(|step| verified_step(10, step)),
            [0, 0, 10, 10, 20]
        );
        assert_eq!([0, 7].map(|step| verified_step(0, step)), [0, 7]);
    }
}
