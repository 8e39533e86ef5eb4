//! Joins a worker to a *group* (the workers that train together): connects the all-reduce ring and
//! gives every member the same training state, from a checkpoint or by a *handover* from another
//! member. This happens either after a `Stop` command, or while the previous group is still
//! training.

use std::sync::Arc;

use convoy_collective::{AbortHandle, Collective, CollectiveError, OpTag, ReduceOp};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::digest::StateDigest;
use convoy_common::goodput::{Activity, TimeAccount};
use convoy_common::ids::{Attempt, Generation, Rank, StepIndex};
use convoy_engine::{Comparison, Engine, EngineError, Group, GroupReducer};
use convoy_membership::{Input, Member, MemberList, StartPoint, StateSource, TrainingPosition};

use super::Event;
use super::checkpoint_writer::SaveError;
use super::exchange::{GroupExchange, Topic, all_reduce};
use super::folders::FolderLayout;
use super::handover::{Handover, HandoverError, StateInfo, hand_over};
use super::restore::{Checkpoint, restore};
use super::roles::Roles;
use super::training::Training;

/// The phase in the tags of an engine's sums, which tells them from other operations; see
/// `super::handover`.
const TAG_PHASE: u8 = 252;

/// Describes a group to join.
#[derive(Clone, Debug)]
pub(crate) struct GroupSpec {
    pub(crate) attempt: Attempt,
    pub(crate) members: MemberList,
    /// This worker's index in `members.listed`.
    pub(crate) own_index: usize,
    /// The position and state from which the group starts.
    pub(crate) start: StartPoint<Checkpoint>,
}

/// A group whose ring is connected.
pub(super) struct JoinedGroup {
    pub(super) attempt: Attempt,
    pub(super) own_member: Member,
    pub(super) members: MemberList,
    pub(super) roles: Roles,
    /// Aborts the ring and any other waits tied to this group.
    pub(super) abort: AbortHandle,
    pub(super) ring: Arc<dyn Collective>,
    /// How the group stores checkpoints.
    pub(super) folders: FolderLayout,
    /// When the group formed, by rank 0's clock.
    pub(super) formed_unix_ms: u64,
}

impl JoinedGroup {
    /// The unreachable neighbours, if they are why the ring failed.
    pub(super) fn unreachable(&self) -> Vec<Rank> {
        let error = self.ring.check().err();
        error.map_or_else(Vec::new, |error| error.unreachable())
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Group(#[from] CollectiveError),
    #[error("the checkpoint of step {step} can't be restored: {cause}")]
    Restore { step: StepIndex, cause: Diagnostic },
    #[error(transparent)]
    Handover(HandoverError),
    /// Fatal for this worker.
    #[error(transparent)]
    Training(EngineError),
    /// Fatal for this worker.
    #[error(transparent)]
    Saving(#[from] SaveError),
}

impl From<HandoverError> for JoinError {
    fn from(error: HandoverError) -> Self {
        match error {
            HandoverError::Group(error) => Self::Group(error),
            HandoverError::Training(error) => error.into(),
            HandoverError::Disagreement { .. }
            | HandoverError::Malformed(_)
            | HandoverError::DigestMismatch { .. } => Self::Handover(error),
        }
    }
}

impl From<EngineError> for JoinError {
    fn from(error: EngineError) -> Self {
        if let EngineError::Group(error) = error {
            return Self::Group(error);
        }
        Self::Training(error)
    }
}

impl From<JoinError> for Event {
    fn from(error: JoinError) -> Self {
        if let JoinError::Training(error) = error {
            return error.into();
        }
        EngineError::fatal(error).into()
    }
}

impl JoinError {
    /// Whether only the group failed, so that this worker can join another.
    pub(super) fn is_group_failure(&self) -> bool {
        match self {
            Self::Group(_) | Self::Restore { .. } | Self::Handover(_) => true,
            Self::Training(_) | Self::Saving(_) => false,
        }
    }
}

impl Training {
    /// Connects and verifies the group's ring, and obtains the starting state.
    pub(super) fn join(&mut self, spec: GroupSpec, abort: &AbortHandle) -> Event {
        self.leave();
        let attempt = spec.attempt;
        let error = match self.connect(spec, abort) {
            Ok(state_digest) => {
                return Event::Membership(Input::CollectiveBuilt {
                    attempt,
                    state_digest,
                });
            }
            Err(error) => error,
        };
        let reason = error.to_string();
        match error {
            JoinError::Training(_) | JoinError::Saving(_) => error.into(),
            JoinError::Restore { step, .. } => Event::Membership(Input::RestoreFailed {
                attempt,
                step,
                reason,
            }),
            JoinError::Group(error) => Event::Membership(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable: error.unreachable(),
                is_peer_closed: error.is_peer_closed(),
            }),
            JoinError::Handover(_) => Event::Membership(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable: Vec::new(),
                is_peer_closed: false,
            }),
        }
    }

    fn connect(&mut self, spec: GroupSpec, abort: &AbortHandle) -> Result<StateDigest, JoinError> {
        let GroupSpec {
            attempt,
            members,
            own_index,
            start,
        } = spec;
        let receivers = match &start.state {
            StateSource::Members { receivers, .. } => &receivers[..],
            StateSource::AllMembers | StateSource::Checkpoint { .. } => &[],
        };
        let joined = self
            .builder
            .build_group(attempt, &members, own_index, receivers, abort)?;
        joined.ring.connect_devices()?;
        let is_restored = matches!(start.state, StateSource::Checkpoint { .. });
        let state_digest = self.load_start_state(&joined, start)?;
        self.activate_group(&joined)?;
        self.checkpoints.restored_step = is_restored.then(|| self.agenda.position().step);
        self.group = Some(joined);
        Ok(state_digest)
    }

    /// Uses this group for all further batches, reductions and checkpoints, and checks its new
    /// members.
    pub(super) fn activate_group(&mut self, joined: &JoinedGroup) -> Result<(), JoinError> {
        let JoinedGroup { attempt, ring, .. } = joined;
        let engine = &mut self.loaded.engine;
        let has_spares = joined.roles.owners() < ring.world();
        let reductions = engine.prepare_reductions(has_spares)?;
        let reducer = GroupReducer::new(Arc::clone(ring), reductions);
        engine.connect(self.liveness.instrument(reducer));
        self.liveness.watch_gpu(ring.gpu_stalls());
        // Reset the reduction count, which may differ between members if the previous ring failed.
        self.liveness.on_group_entered();
        self.checkpoints.set_group(
            *attempt,
            (ring.rank(), ring.world()),
            joined.folders.storage_mode,
            |rank, world| engine.slice_len(rank, world),
        )?;
        let (liveness, builder) = (Arc::clone(&self.liveness), Arc::clone(&self.builder));
        self.data_waits
            .watch(joined, &self.loaded.files, liveness, builder);
        self.checks.set_group(&joined.roles.shards, ring.rank());
        self.compare_members(joined, Comparison::NewGroup)?;
        self.prefetch(joined)?;
        Ok(self.compare_members(joined, Comparison::NewOwners)?)
    }

    /// Calls the engine with its view of `joined`.
    pub(super) fn with_group<T>(
        &mut self,
        joined: &JoinedGroup,
        call: impl FnOnce(&mut dyn Engine, &Group<'_>) -> T,
    ) -> T {
        let (position, ring) = (self.agenda.position(), &*joined.ring);
        let tag = OpTag {
            generation: position.generation.0,
            step: position.step.0,
            phase: TAG_PHASE,
            bucket: 0,
        };
        let sum = |local: Vec<i64>| match local.is_empty() {
            true => Ok(local),
            false => self
                .liveness
                .wait_uncounted(|| all_reduce(ring, local, ReduceOp::Sum, tag)),
        };
        let group = Group {
            rank: ring.rank(),
            world: ring.world(),
            shards: &joined.own_member.shards,
            sum: &sum,
        };
        call(&mut *self.loaded.engine, &group)
    }

    /// Moves this member to the generation's starting position and state. Returns the state's
    /// digest.
    fn load_start_state(
        &mut self,
        joined: &JoinedGroup,
        start: StartPoint<Checkpoint>,
    ) -> Result<StateDigest, JoinError> {
        let ring = &*joined.ring;
        // Decide which member has the state, and which members need a copy of it.
        let (source, receivers) = match start.state {
            StateSource::AllMembers => {
                // Every member already has the state, so nobody receives it and the source is
                // unused.
                let position = TrainingPosition {
                    step: start.step,
                    phase: start.phase,
                    ..self.agenda.training_position()
                };
                self.agenda.set_position(start.parent, position);
                (Rank(0), Vec::new())
            }
            // Use the receivers that were gathered from the whole group, since the coordinator's
            // list may be partial.
            StateSource::Members { source, .. } => (source, joined.roles.receivers.clone()),
            StateSource::Checkpoint { source, checkpoint } => {
                // One member reads the checkpoint, and hands it over to all the others.
                let source =
                    self.restore_on_any_reader(joined, source, checkpoint, start.parent)?;
                let others = (0..ring.world()).map(Rank).filter(|rank| *rank != source);
                (source, others.collect())
            }
        };
        if receivers.is_empty() {
            return Ok(self.state_digest()?);
        }
        self.sync_state(joined, start.parent, source, receivers)
    }

    /// Runs a handover, after which all members have the source's state and position.
    pub(super) fn sync_state(
        &mut self,
        group: &JoinedGroup,
        generation: Generation,
        source: Rank,
        receivers: Vec<Rank>,
    ) -> Result<StateDigest, JoinError> {
        let ring = &*group.ring;
        let handover = Handover {
            generation,
            source,
            receivers,
        };
        self.record_time(Activity::Recovery);
        let local = StateInfo {
            position: self.agenda.training_position(),
            state_digest: self.state_digest()?,
            history: self.progress.history(),
        };
        let engine = &mut *self.loaded.engine;
        // Count this as a single wait: a member that is still verifying its state must not appear
        // to be ahead of those waiting for it.
        let synced = self.liveness.rendezvous(generation, || {
            // Unlike the ring, NCCL is not connected alongside the running group: it can deadlock
            // unless all ranks use their communicators in the same order, and creating or aborting
            // one may wait for the other's kernels.
            ring.connect_devices()?;
            hand_over(ring, &handover, engine, &local)
        })?;
        self.agenda.set_timeline(self.loaded.timeline());
        self.agenda.set_position(generation, synced.position);
        self.digest = Some(synced.state_digest);
        self.progress.set_history(synced.history);
        if handover.receivers.contains(&ring.rank()) {
            // Discard the time spent waiting: the source's time account already covers it.
            self.stopwatch.lap();
        }
        if !handover.receivers.is_empty() {
            let (source, receivers) = (handover.source.0, &handover.receivers);
            let step = synced.position.step.0;
            tracing::info!(
                step,
                steps_behind = step.saturating_sub(local.position.step.0),
                source,
                ?receivers,
                "the state was handed over"
            );
        }
        Ok(synced.state_digest)
    }

    /// Lets the members that may hold the checkpoint try to restore it, one after another, and
    /// returns the rank of the first that succeeds. The last candidate's result isn't exchanged:
    /// the others assume success, and only that member returns an error if it fails.
    fn restore_on_any_reader(
        &mut self,
        joined: &JoinedGroup,
        first: Rank,
        mut checkpoint: Checkpoint,
        parent: Generation,
    ) -> Result<Rank, JoinError> {
        let ring = &*joined.ring;
        let readers = joined.folders.readers(first);
        let (last, others) = readers.split_last().unwrap_or((&first, &[]));
        let mut exchange = GroupExchange::new(Topic::Checkpoint, ring);
        for reader in others {
            // Only `reader` tries to restore. Then all members exchange whether it succeeded (1) or
            // not.
            let read = (ring.rank() == *reader).then(|| self.restore(&checkpoint, parent));
            let was_read = match read {
                None => false,
                Some(Ok(())) => true,
                Some(Err(JoinError::Restore { step, cause })) => {
                    tracing::warn!(step = step.0, why = %cause, "cannot read this worker's copy of the checkpoint; trying another worker's copy");
                    false
                }
                Some(Err(error)) => return Err(error),
            };
            if exchange.all_reduce_max(vec![was_read.into()])? == [1] {
                return Ok(*reader);
            }
            if joined.members.has_shortcuts && *reader == first {
                // The coordinator sent the list of slices only to the first reader, which has
                // failed. Share the list, so that the next reader can try.
                checkpoint.manifest.slices = exchange.concatenate(&checkpoint.manifest.slices)?;
            }
        }
        if ring.rank() == *last {
            self.restore(&checkpoint, parent)?;
        }
        Ok(*last)
    }

    fn restore(&mut self, checkpoint: &Checkpoint, parent: Generation) -> Result<(), JoinError> {
        let (step, engine) = (checkpoint.manifest.step, &mut *self.loaded.engine);
        match restore(checkpoint, engine) {
            Err(EngineError::Restore(cause)) => return Err(JoinError::Restore { step, cause }),
            restored => restored?,
        }
        self.loaded.restore_agenda(&mut self.agenda, parent, step);
        self.progress.on_restored();
        self.digest = None;
        // The coordinators keep the time account up to this point.
        self.progress.time = TimeAccount::default();
        let folder = checkpoint.folder.display();
        tracing::info!(step = step.0, %folder, "the checkpoint was restored");
        Ok(())
    }
}
