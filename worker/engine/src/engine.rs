//! The `Engine` trait, through which a worker trains, evaluates and saves its model, and the
//! trait's parameter types.
//!
//! A *group* is the set of workers that train together, and each of them is a *member*. Every batch
//! is split into a fixed number of data *shards*, which the members divide among themselves. A
//! *script* is a user's own PyTorch code, as opposed to a built-in or exported network.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use convoy_checkpoint::TensorView;
use convoy_collective::{CollectiveError, SharedBuffer};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::digest::StateDigest;
use convoy_common::ids::{Generation, Position, Rank, ShardIndex, StepIndex};
use convoy_common::metrics::Metric;
use convoy_common::spec::JobSpec;
use convoy_common::stacks::ProcessStack;
use convoy_data::{Files, Split};
use convoy_replay::inspection::{InspectionRequest, SampleDescription, ShardInspection};
use convoy_replay::losses::ShardOutputs;
use convoy_replay::protocol::PartDigest;
use convoy_step::counts::CheckpointStatus;
use convoy_step::logged_values::NamedValues;
use convoy_step::reduce::{ReduceTag, Reducer};
use convoy_step::report::{EvaluationCounts, OwnShards, StepReport};
use convoy_step::slice_copy::SliceCopy;
use convoy_step::state::{Accounting, StateCounts};
use convoy_step::times::StepTimes;

use crate::numerics::NumericsClass;
use crate::{
    ClassResult, EngineError, Group, IsWaiting, JobDescription, LineSampler, ProfileDetail,
    SharedReduction,
};

/// Makes the engine of a worker process.
pub trait EngineLoader: Send + Sync {
    fn is_on_gpu(&self) -> bool;

    /// Opens the data, and builds the model and optimizer in their initial state.
    fn load(
        &self,
        spec: &Arc<JobSpec>,
        files: &Files,
    ) -> Result<(Box<dyn Engine>, JobDescription), EngineError>;

    /// Runs `training`, which loads and uses the engine, on a thread that suits the engine, and
    /// waits for it.
    fn run(&self, training: Box<dyn FnOnce() + Send>) {
        training();
    }

    /// The stack traces of this worker and its other processes, most relevant first. `activity` is
    /// what the worker is doing. Any thread may call this while the engine hangs; it may take
    /// seconds.
    fn stacks(&self, activity: String) -> Vec<ProcessStack> {
        vec![ProcessStack::without_frames(activity)]
    }

    /// Makes the engine's step or evaluation fail, if it is in the user's code and can still be
    /// undone. Any thread may call this while the engine hangs.
    fn interrupt(&self) {}

    /// Starts sampling the lines of code that this worker and its other processes execute. `None`
    /// if the engine executes none of the user's code.
    fn sample_lines(
        &self,
        _is_waiting: IsWaiting,
    ) -> std::io::Result<Option<Box<dyn LineSampler>>> {
        Ok(None)
    }
}

/// One worker's copy of a job's training state, with its data and the computation that updates it.
///
/// A method that takes a [`Group`] or a [`CopyBuffers`] is called by all members together.
pub trait Engine {
    /// Fingerprints this worker's numerical behaviour, which also warms the worker up. Called once,
    /// after loading.
    fn numerics_class(&mut self) -> Result<NumericsClass, EngineError>;

    /// Returns the buffers that each step will all-reduce in the group about to be joined. A
    /// [`Reducer`] refers to them by index.
    fn prepare_reductions(&mut self, has_spares: bool)
    -> Result<Vec<SharedReduction>, EngineError>;

    /// Joins a group.
    fn connect(&mut self, reducer: Arc<dyn Reducer>);

    /// Leaves the group, if there is one.
    fn disconnect(&mut self);

    /// Call before the worker's last checkpoint. [`Self::copy_slice`] then makes no check that
    /// computes a step or waits for data, since either may hang or fail. Unless the worker has
    /// failed, this checks that the checkpoint would miss no state.
    fn prepare_last_checkpoint(
        &mut self,
        _step: StepIndex,
        _has_failed: bool,
    ) -> Result<(), EngineError> {
        Ok(())
    }

    /// Starts loading the batches of `shards`, for all steps and evaluations from `start` on.
    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError>;

    /// Makes one optimizer update. If the group fails, the state is as before the step.
    fn step(&mut self, request: StepRequest) -> Result<StepReport, EngineError>;

    /// After any other error of [`Self::step`]: whether the state is as before that step too.
    fn is_rolled_back(&self) -> bool;

    /// The timings of the latest step.
    fn times(&self) -> StepTimes;

    /// If any member validated inside the latest step, the part of the step that this member spent
    /// validating or waiting for that.
    fn validation_time(&self) -> Option<Duration> {
        None
    }

    /// The number of steps after which the job's script has stopped it. It is part of the state.
    fn stopped_after(&self) -> Option<StepIndex> {
        None
    }

    /// The time that the background loaders together recently needed per data shard, whether or not
    /// a step waited for them. Zero without such loaders.
    fn loading_time(&self) -> Duration;

    /// The number of samples whose features this process has cached. A step that adds to the cache
    /// is slower than later steps.
    fn cached_samples(&self) -> usize {
        0
    }

    /// The learning rate of the latest step.
    fn learning_rate(&self) -> f64;

    /// The values that the script logged in the latest step, averaged over all members.
    fn take_logged_values(&mut self) -> NamedValues {
        Vec::new()
    }

    /// The total number of corrupt samples that the members skipped in the latest step or
    /// evaluation.
    fn skipped_samples(&self) -> u64;

    /// Evaluates a split. Leaves the state unchanged.
    fn evaluate(
        &mut self,
        tag: ReduceTag,
        split: Split,
        group: &Group<'_>,
    ) -> Result<EvaluationCounts, EngineError>;

    /// The results by class of the latest evaluation. Only rank 0 gets them.
    fn class_results(&mut self, _group: &Group<'_>) -> Result<Vec<ClassResult>, EngineError> {
        Ok(Vec::new())
    }

    /// Records the evaluation after `step` steps (a higher `score` is better), and resets the
    /// sample accounting.
    fn finish_epoch(
        &mut self,
        step: StepIndex,
        score: u64,
        metrics: &[Metric],
    ) -> Result<(), EngineError>;

    /// Computes one shard's contribution to a step and returns its digest. The shard may belong to
    /// any member. Leaves the state unchanged.
    fn shard_digest(
        &mut self,
        tag: ReduceTag,
        shard: ShardIndex,
    ) -> Result<StateDigest, EngineError>;

    /// Multiplies all gradients that this member computes from now on by `factor`, as faulty
    /// hardware might. Only chaos tests call this.
    fn distort_gradients(&mut self, factor: f64) -> Result<(), EngineError>;

    /// Whether the results of this member's own shards were finite in the latest step.
    fn own_shards(&self) -> OwnShards;

    /// The outputs for each sample of this member's shards in the latest step, if its request asked
    /// for them and the loss has them.
    fn take_shard_outputs(&mut self) -> Result<Vec<ShardOutputs>, EngineError>;

    /// Computes one shard again and records intermediate values for diagnosis. The shard may belong
    /// to any member. Leaves the state unchanged.
    fn inspect(&mut self, request: InspectionRequest<'_>) -> Result<ShardInspection, EngineError>;

    /// Runs a script's step in a debugger, which stops in `shard` and reads its commands from the
    /// file `terminal`. The state is undefined afterwards.
    fn debug_step(
        &mut self,
        _request: StepRequest,
        _shard: ShardIndex,
        _terminal: &Path,
    ) -> Result<(), EngineError> {
        Err(only_for_scripts())
    }

    /// Starts recording operators with PyTorch's profiler, until [`Engine::finish_profile`] is
    /// called. It changes no result.
    fn start_profile(&mut self, detail: ProfileDetail) -> Result<(), EngineError>;

    /// Stops recording, and writes the profiler's trace to the file `trace`. Returns why operators
    /// are missing from it, if some are. If all are, there is no file.
    fn finish_profile(&mut self, trace: &Path) -> Result<Option<String>, EngineError>;

    /// Describes a sample of the training split.
    fn describe_sample(
        &mut self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError>;

    /// Fails with [`EngineError::Script`] if the members differ after `step` steps because of the
    /// user's code. Other differences are left to the coordinator, which looks for a faulty node.
    fn compare_members(
        &mut self,
        _comparison: Comparison,
        _step: StepIndex,
        _group: &Group<'_>,
    ) -> Result<(), EngineError> {
        Ok(())
    }

    fn state_counts(&self) -> StateCounts;

    /// The digest of the whole replicated state, including its counts.
    fn state_digest(&mut self) -> Result<StateDigest, EngineError>;

    /// A digest of each part of a script's state, beginning with the weights.
    fn part_digests(&mut self) -> Result<Vec<PartDigest>, EngineError> {
        Err(only_for_scripts())
    }

    /// A size that must be equal on members that exchange their state.
    fn state_len(&self) -> u64;

    /// Prepares for [`Engine::receive_state`], so that the other members wait less.
    fn prepare_to_receive(&mut self) {}

    fn send_state(&mut self, copy: &mut CopyBuffers<'_>) -> Result<(), EngineError>;

    /// Returns the digest of the state that arrived. Adopts the state only if its digest is the
    /// expected one.
    fn receive_state(
        &mut self,
        incoming: IncomingState,
        copy: &mut CopyBuffers<'_>,
    ) -> Result<StateDigest, EngineError>;

    /// How many floats to reserve in advance for [`Engine::copy_slice`].
    fn slice_len(&self, rank: Rank, world: u32) -> usize;

    /// Copies this member's slice of the checkpoint after `step` steps, which is the part that
    /// `rank` of `world` ranks writes.
    fn copy_slice(
        &mut self,
        step: StepIndex,
        rank: Rank,
        world: u32,
        copy: &mut SliceCopy,
    ) -> Result<(), EngineError>;

    /// Takes the state from the tensors of a checkpoint. After [`EngineError::Restore`], nothing
    /// has changed.
    fn restore(&mut self, tensors: Vec<TensorView<'_>>) -> Result<(), EngineError>;

    /// Replaces the sums of the current epoch, for a fork with other batches than its parent.
    fn set_accounting(&mut self, accounting: Accounting);
}

fn only_for_scripts() -> EngineError {
    let headline = "this operation is supported only for jobs with a Python script";
    EngineError::Fatal(Diagnostic::error(Code::WRONG_JOB_KIND, headline))
}

/// What one member is asked to do in a step.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepRequest {
    pub tag: ReduceTag,
    /// How many data shards this member owns. With none it is a *spare*, which adds nothing to the
    /// reductions but applies the update.
    pub shards: usize,
    pub checkpoint: CheckpointStatus,
    /// The next generation (set of workers) that this member is ready to switch to; 0 for none.
    pub next_generation: Generation,
    /// This member's term in a cross-check of results. No member applies the step unless the terms
    /// of all members sum to 0.
    pub comparison: u64,
    /// Whether to keep the outputs for [`Engine::take_shard_outputs`].
    pub records_samples: bool,
}

/// Why [`Engine::compare_members`] is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The coordinator is about to compare digests of the state or of the weights.
    State,
    /// A new group has obtained its starting state. Members may have just received the state, or
    /// have been spares until now. [`Engine::prefetch`] is called next.
    NewGroup,
    /// The second half of the `NewGroup` comparison, which runs while the batches of the group's
    /// first step are being loaded.
    NewOwners,
    /// A step is complete.
    Step,
    /// Two members got different results for this shard.
    DisputedShard(ShardIndex),
}

/// Copies buffers from the members that hold the state to those that receive it. All members must
/// pass buffers of the same lengths.
pub type CopyBuffers<'a> = dyn FnMut(&[Arc<dyn SharedBuffer>]) -> Result<(), CollectiveError> + 'a;

/// What the member that sends its state has announced about that state.
#[derive(Clone, Copy, Debug)]
pub struct IncomingState {
    pub counts: StateCounts,
    pub digest: StateDigest,
}
