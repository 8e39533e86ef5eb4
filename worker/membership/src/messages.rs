//! The inputs and outputs of [`crate::Membership`]. A generation is a fixed set of workers that
//! train together; an attempt is one try to form a generation.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{
    Attempt, Generation, Phase, Position, Rank, ShardIndex, StepIndex, WorkerId, WorkerRef,
};

/// A worker in the group of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub worker: WorkerRef,
    /// The member's index in the ring.
    pub rank: Rank,
    /// The `host:port` of its ring listener.
    pub data_address: String,
    /// The data shards it owns, ascending.
    pub shards: Vec<ShardIndex>,
}

/// What the coordinator sends one worker about the members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList {
    /// In rank order.
    pub listed: Vec<Member>,
    pub world_size: u32,
    /// If set, only the worker's [`convoy_common::topology::neighbourhood`] is listed.
    pub has_shortcuts: bool,
    /// `None` if no link of the ring is encrypted.
    pub encryption: Option<RingEncryption>,
}

/// With encryption, a worker uses TLS with all its peers except `local_workers`, which are on its
/// own node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingEncryption {
    pub local_workers: Vec<WorkerId>,
}

impl MemberList {
    /// All members of a group without shortcuts or encryption.
    #[must_use]
    pub fn complete(listed: Vec<Member>) -> Self {
        Self {
            world_size: u32::try_from(listed.len()).unwrap_or(u32::MAX),
            listed,
            has_shortcuts: false,
            encryption: None,
        }
    }

    /// Whether the worker's links with `peer` use TLS.
    #[must_use]
    pub fn encrypts_link_to(&self, peer: WorkerId) -> bool {
        let encryption = self.encryption.as_ref();
        encryption.is_some_and(|encryption| !encryption.local_workers.contains(&peer))
    }

    pub(crate) fn index_of(&self, worker: &WorkerRef) -> Option<usize> {
        let mut listed = self.listed.iter();
        listed.position(|member| member.worker == *worker)
    }
}

/// The state from which a generation starts. `C` is a checkpoint location, opaque to this crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartPoint<C> {
    /// The generation it follows.
    pub parent: Generation,
    /// Completed steps.
    pub step: StepIndex,
    /// The first phase. When restoring a checkpoint, it is derived from the checkpoint's step
    /// instead.
    pub phase: Phase,
    pub state: StateSource<C>,
}

/// Where a new generation gets its weights and optimizer state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateSource<C> {
    /// Every member already has the state.
    AllMembers,
    /// The other members have the state and send it to `receivers`.
    Members {
        /// The rank whose state wins if the senders differ.
        source: Rank,
        /// The ranks that lack the state, ascending. Only those in `MemberList::listed` are
        /// included.
        receivers: Vec<Rank>,
    },
    /// Rank `source` reads the checkpoint and sends it to all other members.
    Checkpoint { source: Rank, checkpoint: C },
}

/// The group that replaces the running one in a planned switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextGroup {
    /// The running generation, which it continues.
    pub parent: Generation,
    /// If the world size is 0, all workers save a checkpoint and leave.
    pub members: MemberList,
    /// The lowest rank that holds the state.
    pub source: Rank,
    /// The ranks that lack the state, ascending. Only those in `members.listed` are included.
    pub receivers: Vec<Rank>,
}

/// A directive from the coordinator, or an event from the worker itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input<C> {
    /// The coordinator starts an attempt.
    Stop { attempt: Attempt },
    /// The response to [`Output::QueryState`]: the worker has left its group at `position`.
    WorkerState {
        attempt: Attempt,
        position: Position,
        /// Completed steps at the beginning of the position's generation.
        generation_start: StepIndex,
        /// The digest of the state at `position`.
        state_digest: StateDigest,
    },
    /// The coordinator lists the members of an attempt, in rank order.
    Prepare {
        attempt: Attempt,
        members: MemberList,
        start: StartPoint<C>,
    },
    /// The coordinator announces a planned switch.
    PrepareNext { attempt: Attempt, next: NextGroup },
    /// The generation is committed.
    Go {
        attempt: Attempt,
        generation: Generation,
    },
    /// The job is over.
    Finish { reason: String },
    /// The group is connected, has passed its self-test, and has the starting state.
    CollectiveBuilt {
        attempt: Attempt,
        /// Digest of the replicated state.
        state_digest: StateDigest,
    },
    /// The group could not be built, or broke.
    CollectiveFailed {
        attempt: Attempt,
        reason: String,
        /// The neighbours that could not be reached.
        unreachable: Vec<Rank>,
        /// Whether a neighbour closed its connection, so that the cause is in another worker.
        is_peer_closed: bool,
    },
    /// The checkpoint to start from could not be read.
    RestoreFailed {
        attempt: Attempt,
        /// The checkpoint's step.
        step: StepIndex,
        reason: String,
    },
    /// The next group is connected and has passed its self-test. A leaving worker builds none.
    NextBuilt { attempt: Attempt },
    /// The next group could not be built. The running one is unaffected.
    NextFailed {
        attempt: Attempt,
        reason: String,
        /// The neighbours that could not be reached.
        unreachable: Vec<Rank>,
    },
    /// This worker has started training in a generation, after `Go` or a switch.
    Entered {
        attempt: Attempt,
        generation: Generation,
        /// The number of completed steps when the generation started.
        start: StepIndex,
    },
    /// The group has switched and continues without this worker.
    Left {
        /// The attempt of the next group.
        attempt: Attempt,
        /// The generation that the others switched to.
        generation: Generation,
        position: Position,
    },
    /// Every step, evaluation and checkpoint is done.
    TrainingDone {
        generation: Generation,
        position: Position,
    },
}

/// An action for the worker to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<C> {
    /// Send this report to the coordinator.
    Report(Report),
    /// Abort and leave the running and the next group, before any other action.
    LeaveCollective { reason: String },
    /// After leaving the group, respond with [`Input::WorkerState`].
    QueryState { attempt: Attempt },
    /// Connect the attempt's group and obtain the starting state.
    BuildCollective {
        attempt: Attempt,
        members: MemberList,
        /// This worker's index in `members.listed`.
        own_index: usize,
        start: StartPoint<C>,
    },
    /// Start training in the group that was built for `attempt`.
    StartTraining {
        attempt: Attempt,
        generation: Generation,
    },
    /// Build the next group alongside the running one, replacing any earlier next group.
    BuildNext {
        attempt: Attempt,
        next: NextGroup,
        /// This worker's index in `next.members.listed`, or `None` if it is leaving.
        own_index: Option<usize>,
    },
    /// Signal readiness for `generation` in every step from now on. The group switches once all
    /// members do.
    ArmSwitch {
        /// The attempt of the next group.
        attempt: Attempt,
        generation: Generation,
    },
    /// For a joining worker: wait in the next group until the running workers switch, then train
    /// with them.
    EnterNext {
        attempt: Attempt,
        generation: Generation,
    },
    /// The switch is complete: the next group is now the running one, or this worker has left.
    Switched,
    /// Exit the process successfully.
    Exit { reason: String },
    /// The input was ignored.
    Ignored {
        /// Which input was ignored, and why.
        description: String,
    },
}

/// A report to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The worker has adopted the attempt and left its group.
    Stopped {
        attempt: Attempt,
        position: Position,
        /// Completed steps at the beginning of the position's generation.
        generation_start: StepIndex,
        /// The digest of the state at `position`.
        state_digest: StateDigest,
    },
    /// The attempt's group is connected and has the starting state.
    Ready {
        attempt: Attempt,
        /// Digest of the replicated state.
        state_digest: StateDigest,
    },
    /// The group is broken, or can't be built.
    Broken {
        attempt: Attempt,
        /// The running generation; 0 before the first.
        generation: Generation,
        reason: String,
        /// The neighbours that could not be reached.
        unreachable: Vec<Rank>,
        /// Whether a neighbour closed its connection, so that the cause is in another worker.
        is_peer_closed: bool,
    },
    /// The next group is connected, or this worker is ready to leave.
    NextReady { attempt: Attempt },
    /// The next group failed or doesn't exist. The running one is unaffected.
    NextBroken {
        attempt: Attempt,
        /// The running generation, or 0 if there is none.
        generation: Generation,
        reason: String,
        /// The neighbours that could not be reached.
        unreachable: Vec<Rank>,
    },
    /// The worker trains in this generation.
    Entered {
        attempt: Attempt,
        generation: Generation,
        /// The number of completed steps when the generation started.
        start: StepIndex,
    },
    /// The other workers switched to this generation. This worker left, but keeps its state.
    Left {
        attempt: Attempt,
        generation: Generation,
        position: Position,
    },
    /// The checkpoint to start from could not be read. The worker now has no group.
    RestoreFailed {
        attempt: Attempt,
        /// The checkpoint's step.
        step: StepIndex,
        reason: String,
    },
    /// The generation has completed all steps, evaluations and checkpoints.
    Trained {
        generation: Generation,
        position: Position,
    },
}
