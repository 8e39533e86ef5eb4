//! The deliberate bugs with which `mutations.rs` tests the simulation itself.

/// A deliberate bug that the simulation must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A bug in the Raft replica.
    Log(convoy_consensus::Mutation),
    /// A worker applies the in-flight step after reporting its position.
    StepAfterStop,
    /// A worker keeps the update that follows an earlier reduction of a step that is interrupted.
    InterruptedStepIsKept,
    /// Positions are compared by step, ignoring the generation.
    PositionsByStepAlone,
    /// Slices are named by step and rank, and replace each other.
    SlicesAreReplaced,
    /// A generation is formed from only the workers that are ready by a deadline.
    SubsetAtDeadline,
    /// Gradients are added as floats.
    FloatSums,
    /// A joining worker keeps its initial state.
    StateIsNotHandedOver,
    /// A worker reports a position one step behind its state.
    PositionBehindState,
    /// An epoch's sample count carries over into the next epoch.
    SampleCountIsNotReset,
    /// A job restored to the end of an epoch skips that epoch's evaluation.
    EvaluationIsSkipped,
    /// Checkpoint hashes are not verified on reading.
    DamagedSlicesAreRead,
    /// An evaluation lost with a session is not retransmitted.
    EvaluationsAreNotResent,
    /// A reply to an abandoned attempt is accepted for the newest attempt.
    AttemptsAreNotCompared,
    /// An agent reports a checkpoint copy before making it.
    CopiesAreReportedEarly,
    /// A node still counts as a holder after losing its disk.
    CopiesAreNotVerified,
    /// A new leader gives peers no extra time to reconnect.
    NoGrace,
    /// A node starts on its local data instead of waiting for the input to be pinned.
    PinsAreNotAwaited,
    /// An agent does not report transfer progress.
    ProgressIsNotReported,
    /// An agent reports progress for a stalled transfer.
    StalledTransfersReportProgress,
    /// An input store evicts pinned inputs.
    PinnedInputsAreEvicted,
    /// The leader acts on a hang only if another worker waits for it.
    HangsNeedAWaitingPeer,
    /// A worker saves when its own timer has run out, whatever the others have voted.
    WorkersSaveByTheirOwnClocks,
}

impl Mutation {
    pub(crate) fn as_raft(self) -> Option<convoy_consensus::Mutation> {
        if let Self::Log(mutation) = self {
            Some(mutation)
        } else {
            None
        }
    }
}
