//! The commands that the training thread receives, and the events that it sends.

use std::path::PathBuf;

use convoy_checkpoint::SliceRecord;
use convoy_collective::AbortHandle;
use convoy_common::best::RankingMetric;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, EpochIndex, Generation, StepIndex};
use convoy_common::metrics::Metric;
use convoy_data::Fingerprint;
use convoy_engine::numerics::NumericsClass;
use convoy_engine::{ClassResult, EngineError};
use convoy_membership::Input;
use convoy_proto::v1;

use super::epoch_end::EpochEnd;
use super::{Checkpoint, GroupSpec, ShardDigestReport, StateDigestReport, Writers};

/// A command for the training thread.
#[derive(Debug)]
pub(crate) enum Command {
    /// Leave the current group, if any, and report the position and state digest.
    Stop { attempt: Attempt },
    /// Connect to a group and obtain its starting state.
    Join {
        group: Box<GroupSpec>,
        abort: AbortHandle,
    },
    /// Train until the job or the group ends.
    Train {
        attempt: Attempt,
        generation: Generation,
    },
    /// Wait in this attempt's next group for the running members, then train with them.
    Follow {
        attempt: Attempt,
        generation: Generation,
    },
    /// Save the last complete step, if it is newer than the checkpoint of this step.
    SaveState {
        checkpoint: StepIndex,
        abort: AbortHandle,
    },
}

/// An event from the training thread.
#[derive(Debug)]
pub(crate) enum Event {
    /// Data and model are loaded. Sent once, before any other event.
    Loaded {
        dataset: Fingerprint,
        numerics: NumericsClass,
    },
    /// A command's result or a change of the group, as an input to the membership state machine.
    Membership(Input<Checkpoint>),
    /// All members evaluated an epoch.
    Evaluated(Box<EvaluationReport>),
    /// A periodic digest of the training state.
    StateDigest(StateDigestReport),
    /// This worker's digest of a data shard on which two members disagreed.
    ShardDigest(ShardDigestReport),
    /// This worker's slice of a checkpoint is durable.
    SliceWritten(WrittenSlice),
    /// The diagnosis of a NaN or infinity, from a worker that computed one of the failing data
    /// shards.
    NotFinite(Box<convoy_replay::diagnosis::Diagnosis>),
    /// The recording for a profile.
    Profiled(Box<v1::Recording>),
    /// The failure that follows has ended training, but the thread can still save its state.
    AwaitsSave,
    /// The thread has begun [`Command::SaveState`].
    SaveStarted,
    /// The newest step that is saved, if this worker has one to offer.
    StateSaved(Option<StepIndex>),
    /// A fatal error.
    Failed(Diagnostic),
    /// The user's code failed or broke a rule.
    ScriptFailed(Diagnostic),
}

impl From<EngineError> for Event {
    fn from(error: EngineError) -> Self {
        let failure = convoy_engine::diagnose(&error, Code::WORKER_FAILED);
        match matches!(error, EngineError::Script(_)) {
            true => Self::ScriptFailed(failure),
            false => Self::Failed(failure),
        }
    }
}

/// The results of an epoch.
#[derive(Debug)]
pub(crate) struct EvaluationReport {
    /// The generation of the reporting worker.
    pub(crate) generation: Generation,
    pub(crate) end: EpochEnd,
    /// The named metrics of `end`.
    pub(crate) metrics: Vec<Metric>,
    pub(crate) ranking: RankingMetric,
    /// See [`EpochEnd::score`].
    pub(crate) score: Option<u64>,
    /// Per-class results. Only one member reports them.
    pub(crate) classes: Vec<ClassResult>,
}

/// A slice (one worker's part of a checkpoint) that has been written durably.
#[derive(Clone, Debug)]
pub(crate) struct WrittenSlice {
    pub(crate) generation: Generation,
    pub(crate) attempt: Attempt,
    pub(crate) step: StepIndex,
    /// The number of completed epochs.
    pub(crate) epochs: EpochIndex,
    pub(crate) slice: SliceRecord,
    pub(crate) weights_sha256: [u8; 32],
    pub(crate) folder: PathBuf,
    pub(crate) is_final: bool,
    pub(crate) writers: Writers,
}
