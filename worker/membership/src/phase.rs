//! The phases of a worker in the membership protocol, within its newest attempt to form a training
//! group.

use convoy_common::ids::Generation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No attempt has been adopted yet.
    Idle,
    /// Leaving its group and determining its position.
    Stopping,
    /// Has reported its position and waits for `Prepare`.
    Stopped,
    /// Builds the group of the adopted attempt.
    Building,
    /// The group is connected and waits for `Go`.
    Ready,
    /// Trains this generation.
    Training { generation: Generation },
    /// Has completed all training.
    Done,
    /// Its group switched and continued without it.
    Left,
    /// Its group broke or could not be built. The worker waits for a newer attempt.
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
            Self::Stopped => "this worker has stopped and waits for Prepare",
            Self::Building => "its group is being built",
            Self::Ready => "its group is ready",
            Self::Training { .. } => "this worker trains",
            Self::Done => "this worker has finished training",
            Self::Left => "this worker left its group",
            Self::Broken => "its group is broken",
        }
    }
}
