//! The phases of a worker in the membership protocol. The coordinator numbers each try to form a
//! group of workers as an *attempt*; the phase describes the worker's progress in the newest
//! attempt that it has adopted.

use convoy_common::ids::Generation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No attempt has been adopted yet.
    Idle,
    /// The worker is leaving its group and determining how far it has trained.
    Stopping,
    /// The worker has reported how far it has trained, and waits for `Prepare`.
    Stopped,
    /// The worker is connecting to the group of the adopted attempt.
    Building,
    /// The group is connected and waits for `Go`.
    Ready,
    /// The worker is training in this generation (a committed group).
    Training { generation: Generation },
    /// The worker has completed all training.
    Done,
    /// The other workers switched to a new group and continued without this one.
    Left,
    /// The group broke or could not be built. The worker waits for a newer attempt.
    Broken,
}

impl Phase {
    /// Whether a group is connected or being built.
    pub(crate) fn has_group(self) -> bool {
        match self {
            Self::Building | Self::Ready | Self::Training { .. } | Self::Done => true,
            Self::Idle | Self::Stopping | Self::Stopped | Self::Left | Self::Broken => false,
        }
    }

    /// Whether the worker can take part in a planned switch from generation `parent`, by joining,
    /// staying or leaving.
    pub(crate) fn can_switch(self, parent: Generation) -> bool {
        match self {
            Self::Training { generation } => generation == parent,
            Self::Idle | Self::Stopped | Self::Left => true,
            Self::Stopping | Self::Building | Self::Ready | Self::Done | Self::Broken => false,
        }
    }

    /// The running generation, or 0 if there is none.
    pub(crate) fn generation(self) -> Generation {
        match self {
            Self::Training { generation } => generation,
            Self::Idle
            | Self::Stopping
            | Self::Stopped
            | Self::Building
            | Self::Ready
            | Self::Done
            | Self::Left
            | Self::Broken => Generation::default(),
        }
    }

    /// Describes the phase, to explain why an input was ignored.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Idle => "this worker was not stopped for an attempt yet",
            Self::Stopping => "this worker is still leaving its group",
            Self::Stopped => "this worker has stopped and is waiting for Prepare",
            Self::Building => "its group is being built",
            Self::Ready => "its group is ready",
            Self::Training { .. } => "this worker is training",
            Self::Done => "this worker has finished training",
            Self::Left => "this worker left its group",
            Self::Broken => "its group is broken",
        }
    }
}
