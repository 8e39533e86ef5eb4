//! Checks workers that have just joined a group or taken over data shards (parts of each batch).
//! Such a worker has the training state, but lacks anything that the script keeps outside it, and
//! so might compute different results.
//!
//! An *owner* is a member with data shards, and a *spare* is one without. A *probe* has all members
//! compute the same shard and compare results. It pauses training, so it runs only where needed.
//!
//! **Invariant:** a member that has received the state contributes to no step until one of its
//! results has been compared, provided that there is another member to compare it with.

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_engine::{EngineError, Group};

use crate::checks::{Snapshot, gather};
use crate::engine::ScriptEngine;

/// A new spare computes this shard in its first step, at the same time as the shard's owner.
pub(crate) const COMPARED_SHARD: ShardIndex = ShardIndex(0);

/// The checks that are still due. They carry over to the next group if this one fails.
#[derive(Default)]
pub(crate) struct PendingChecks {
    pub(crate) received_state: bool,
    /// This member was a spare, so it has missed calls of `loss` and their side effects.
    pub(crate) was_spare: bool,
    /// Set on all members while they load the batch for the probe that checks new owners.
    pub(crate) has_new_owners: bool,
    /// Set on all members if the next step compares [`COMPARED_SHARD`].
    pub(crate) compares_step: bool,
    /// This member's result for that shard; empty unless it has computed it.
    pub(crate) step_digests: Snapshot,
}

/// A member's role in a new group. `New` means that it has just received the state, and
/// `PromotedSpare` that a former spare now owns shards.
#[derive(Clone, Copy)]
enum Role {
    EarlierOwner,
    NewOwner,
    NewSpare,
    PromotedSpare,
    EarlierSpare,
}

impl Role {
    const COUNT: usize = Self::EarlierSpare as usize + 1;

    fn new(pending: &PendingChecks, is_spare: bool) -> Self {
        match (pending.received_state, pending.was_spare) {
            (true, _) if is_spare => Self::NewSpare,
            (true, _) => Self::NewOwner,
            (false, true) if is_spare => Self::EarlierSpare,
            (false, true) => Self::PromotedSpare,
            (false, false) => Self::EarlierOwner,
        }
    }
}

impl ScriptEngine {
    /// Counts the roles in a new group, and runs or schedules the checks that they call for.
    pub(crate) fn compare_new_members(
        &mut self,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        let is_spare = group.shards.is_empty();
        // Each member contributes a 1 for its own role, so the sum counts the members in each role.
        let mut own = vec![0; Role::COUNT];
        own[Role::new(&self.pending, is_spare) as usize] = 1;
        let counts = (group.sum)(own)?;
        let has = |role: Role| counts[role as usize] > 0;
        if self.pending.was_spare && !has(Role::EarlierOwner) {
            // All members missed the same calls of `loss`, so comparing them can't reveal side
            // effects.
            self.require_loss_keeps_state(step)?;
        }
        if self.spec.recompute_every_steps() == 0 || group.world == 1 {
            self.pending = PendingChecks::default();
            return Ok(());
        }
        if has(Role::NewOwner) {
            // Request the probe's batch before those of the first step. If one of that step's
            // samples hangs a loader, the hang must show in the step and not in this check. The
            // probe itself runs later, in `compare_new_owners`.
            self.pending.has_new_owners = true;
            return match self.check_batches {
                Some(_) => Ok(()),
                None => self.batches.start_probe(self.latest_request(step)),
            };
        }
        // A promoted spare needs a probe only if the members' script attributes outside the state
        // differ.
        if has(Role::PromotedSpare) && disagree(group, &self.checks.drift_digest()?)? {
            let when = format!(
                "between the existing workers and a worker that was a spare until step {step}"
            );
            self.compare_probes(&when, true, group, || self.probe_latest(step))?;
        }
        // A promoted spare has now been checked. A member that is still a spare keeps the mark.
        self.pending.was_spare &= is_spare;
        self.pending.compares_step = has(Role::NewSpare);
        self.pending.step_digests.clear();
        Ok(())
    }

    pub(crate) fn compare_new_owners(
        &mut self,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        if !self.pending.has_new_owners {
            return Ok(());
        }
        self.compare_after_handover(step, group)
    }

    /// After a step, compares new spares' results for `COMPARED_SHARD` with those of its owner.
    pub(crate) fn compare_new_spares(
        &mut self,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        if !std::mem::take(&mut self.pending.compares_step) {
            return Ok(());
        }
        if disagree(group, &self.pending.step_digests)? {
            // Run a full probe to find the cause.
            tracing::warn!(
                "a new spare worker and an active worker computed different results for the same \
                 data shard; looking for the cause"
            );
            self.compare_after_handover(step, group)?;
        }
        self.pending.received_state = false;
        Ok(())
    }
}

/// Whether the members' snapshots differ, not counting empty ones.
fn disagree(group: &Group<'_>, own: &Snapshot) -> Result<bool, EngineError> {
    let mut all = gather(group, own)?;
    all.retain(|snapshot| !snapshot.is_empty());
    Ok(all.iter().any(|snapshot| *snapshot != all[0]))
}
