//! Coming together: the ring of an attempt, and the same state at every member. Either after a Stop, or beside the running group.

use std::sync::Arc;

use convoy_collective::{AbortHandle, Collective, CollectiveError};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::{Activity, TimeAccount};
use convoy_common::ids::{Attempt, Generation, Rank, StepIndex};
use convoy_membership::{Input, Member, StartPoint, StateSource, TrainingPosition};
use convoy_training::TrainingError;

use super::Event;
use super::folders::{Found, Talk, Topic};
use super::greeting::GroupVersion;
use super::handover::{Handover, HandoverError, Holding, hand_over};
use super::reducer::GroupReducer;
use super::restore::{Checkpoint, Unreadable, restore};
use super::saving::SavingError;
use super::training::Training;

/// A group to build, and the own place in it.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) attempt: Attempt,
    pub(crate) members: Vec<Member>,
    /// Index of the own entry in `members`, which are ordered by rank.
    pub(crate) own: usize,
    /// From where it starts.
    pub(crate) start: StartPoint<Checkpoint>,
}

/// A group that stands.
pub(super) struct Joined {
    pub(super) attempt: Attempt,
    pub(super) own: Member,
    /// By rank.
    pub(super) members: Vec<Member>,
    /// Ends it, and what waits for something else meanwhile.
    pub(super) abort: AbortHandle,
    pub(super) ring: Arc<dyn Collective>,
    /// How it keeps its checkpoints.
    pub(super) folders: Found,
    /// When it met, in milliseconds of Unix time by the clock of rank 0.
    pub(super) met_unix_ms: u64,
    pub(super) version: GroupVersion,
}

impl Joined {
    /// The neighbours that could not be reached any more, if that is what broke it.
    pub(super) fn unreachable(&self) -> Vec<Rank> {
        let error = self.ring.check().err();
        error.map_or_else(Vec::new, |error| error.unreachable())
    }
}

/// Why a group does not stand.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Group(#[from] CollectiveError),
    #[error("the checkpoint of step {step} can't be restored: {why}")]
    Restore { step: StepIndex, why: Unreadable },
    #[error(transparent)]
    Handover(HandoverError),
    /// The worker can't go on.
    #[error(transparent)]
    Training(#[from] TrainingError),
    /// As above.
    #[error(transparent)]
    Saving(#[from] SavingError),
}

impl From<HandoverError> for JoinError {
    fn from(error: HandoverError) -> Self {
        match error {
            HandoverError::Group(error) => Self::Group(error),
            HandoverError::Training(error) => Self::Training(error),
            HandoverError::Disagreement { .. } | HandoverError::Damaged { .. } => {
                Self::Handover(error)
            }
        }
    }
}

impl JoinError {
    /// Whether the worker itself could go on.
    pub(super) fn is_of_the_group(&self) -> bool {
        match self {
            Self::Group(_) | Self::Restore { .. } | Self::Handover(_) => true,
            Self::Training(_) | Self::Saving(_) => false,
        }
    }
}

impl Training {
    /// Builds the group of an attempt, proves that it adds up, and sees to it that this member holds the state of the start.
    pub(super) fn join(&mut self, group: Group, abort: &AbortHandle) -> Event {
        self.leave();
        let attempt = group.attempt;
        let error = match self.connect(group, abort) {
            Ok(state_digest) => {
                return Event::Group(Input::CollectiveBuilt {
                    attempt,
                    state_digest,
                });
            }
            Err(error) => error,
        };
        let reason = error.to_string();
        match error {
            JoinError::Training(_) | JoinError::Saving(_) => Event::Failed { reason },
            JoinError::Restore { step, .. } => Event::Group(Input::RestoreFailed {
                attempt,
                step,
                reason,
            }),
            JoinError::Group(error) => Event::Group(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable: error.unreachable(),
            }),
            JoinError::Handover(_) => Event::Group(Input::CollectiveFailed {
                attempt,
                reason,
                unreachable: Vec::new(),
            }),
        }
    }

    fn connect(&mut self, group: Group, abort: &AbortHandle) -> Result<StateDigest, JoinError> {
        let Group {
            attempt,
            members,
            own,
            start,
        } = group;
        let joined = self.next.build_ring(attempt, &members, own, abort)?;
        joined.ring.connect_devices()?;
        let state_digest = self.take_start(&joined, start)?;
        self.enter(&joined)?;
        self.joined = Some(joined);
        Ok(state_digest)
    }

    /// From now on reductions and checkpoints are those of this group.
    pub(super) fn enter(&mut self, joined: &Joined) -> Result<(), SavingError> {
        let Joined { attempt, ring, .. } = joined;
        let trainer = &self.loaded.trainer;
        let reducer = GroupReducer::new(Arc::clone(ring), trainer.reductions());
        trainer.connect(self.liveness.felt(reducer));
        // Of the ring before, which may have broken, each came out of as many reductions as it happened to.
        self.liveness.entered();
        let place = (ring.rank(), ring.world());
        self.saving
            .enter(*attempt, place, joined.folders.keeping, trainer)?;
        self.saving.describes = joined.version >= GroupVersion::CLASSES;
        let counts_skipped = joined.version >= GroupVersion::SKIPPED_SAMPLES;
        self.loaded.trainer.count_skipped_samples(counts_skipped);
        self.comparisons.enter(&joined.members, ring.rank());
        Ok(())
    }

    /// From now on this member stands where the generation starts, and holds the state of that.
    fn take_start(
        &mut self,
        joined: &Joined,
        start: StartPoint<Checkpoint>,
    ) -> Result<StateDigest, JoinError> {
        let ring = &*joined.ring;
        let (source, receivers) = match start.state {
            StateSource::AllMembers => {
                let place = TrainingPosition {
                    step: start.step,
                    phase: start.phase,
                    ..self.agenda.training_position()
                };
                self.agenda.set_position(start.parent, place);
                (Rank(0), Vec::new())
            }
            StateSource::Members { source, receivers } => (source, receivers),
            StateSource::Checkpoint { source, checkpoint } => {
                let source = self.read_in_turn(joined, source, &checkpoint, start.parent)?;
                let others = (0..ring.world()).map(Rank).filter(|rank| *rank != source);
                (source, others.collect())
            }
        };
        if receivers.is_empty() {
            return Ok(self.state_digest());
        }
        let handover = Handover {
            generation: start.parent,
            source,
            receivers,
            metric_count: joined.version.metric_count(&self.loaded.trainer),
            has_skipped_samples: joined.version >= GroupVersion::SKIPPED_SAMPLES,
        };
        self.agree(ring, &handover)
    }

    /// All members of a group come to hold the same state, and stand where its holders do.
    pub(super) fn agree(
        &mut self,
        ring: &dyn Collective,
        handover: &Handover,
    ) -> Result<StateDigest, JoinError> {
        self.spent_on(Activity::Recovery);
        let own = Holding {
            place: self.agenda.training_position(),
            state_digest: self.state_digest(),
            history: self.progress.history(),
        };
        let trainer = &mut self.loaded.trainer;
        // One wait: who still examines its state must not look as if it were past those who wait for it.
        let handed = self
            .liveness
            .meet(handover.generation, || -> Result<_, JoinError> {
                // Not beside the running group, as the ring is: NCCL can deadlock unless all ranks
                // use their communicators in one order, and setting one up or aborting it may wait
                // for the kernels of the other.
                ring.connect_devices()?;
                Ok(hand_over(ring, handover, trainer, &own)?)
            })?;
        self.agenda.set_position(handover.generation, handed.place);
        self.digest = Some(handed.state_digest);
        self.progress.remember(handed.history);
        if handover.receivers.contains(&ring.rank()) {
            // The account is the source's, who trained while this member waited.
            self.stopwatch.lap();
        }
        if !handover.receivers.is_empty() {
            let (source, receivers) = (handover.source.0, &handover.receivers);
            tracing::info!(
                step = handed.place.step.0,
                source,
                ?receivers,
                "the state was handed over"
            );
        }
        Ok(handed.state_digest)
    }

    /// Has those who may hold a checkpoint read it, one after the other, until one could. Who that was; or the last one, who leaves with the
    /// reason if it could not either.
    fn read_in_turn(
        &mut self,
        joined: &Joined,
        first: Rank,
        checkpoint: &Checkpoint,
        parent: Generation,
    ) -> Result<Rank, JoinError> {
        let ring = &*joined.ring;
        let readers = joined.folders.readers(first);
        let (last, others) = readers.split_last().unwrap_or((&first, &[]));
        let mut talk = Talk::about(Topic::Checkpoint, ring);
        for reader in others {
            let read = (ring.rank() == *reader).then(|| self.restore(checkpoint, parent));
            let was_read = match read {
                None => false,
                Some(Ok(())) => true,
                Some(Err(JoinError::Restore { step, why })) => {
                    tracing::warn!(step = step.0, %why, "the copy of a checkpoint can't be read here; others may have one");
                    false
                }
                Some(Err(error)) => return Err(error),
            };
            if talk.each(i64::from(was_read))?.contains(&1) {
                return Ok(*reader);
            }
        }
        if ring.rank() == *last {
            self.restore(checkpoint, parent)?;
        }
        Ok(*last)
    }

    fn restore(&mut self, checkpoint: &Checkpoint, parent: Generation) -> Result<(), JoinError> {
        let (step, trainer) = (checkpoint.manifest.step, &mut self.loaded.trainer);
        restore(checkpoint, trainer)?.map_err(|why| JoinError::Restore { step, why })?;
        let (samples, best) = (trainer.accounting().samples, trainer.best_evaluation());
        self.agenda.restore(parent, step, samples, best);
        self.progress.restored();
        self.digest = None;
        // The coordinators have the one until now.
        self.progress.time = TimeAccount::default();
        let folder = checkpoint.folder.display();
        tracing::info!(step = step.0, %folder, "the checkpoint was restored");
        Ok(())
    }
}
