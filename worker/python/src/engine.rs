//! Implements [`Engine`], the interface through which the worker's training loop computes, for a
//! user's PyTorch script. Most methods delegate to the other modules of this crate.
//!
//! Each batch is split into *data shards*, which the workers of a *group* share. A *spare* is a
//! worker without a shard. A script *with ranks* uses `torch.distributed`, and has one model
//! per data shard.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use convoy_checkpoint::TensorView;
use convoy_collective::{HostBuffer, ReduceOp};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::digest::StateDigest;
use convoy_common::ids::{Position, Rank, ShardIndex, StepIndex};
use convoy_common::metrics::Metric;
use convoy_common::profile::MAX_SECONDS;
use convoy_common::spec::JobSpec;
use convoy_data::{Fingerprint, Split};
use convoy_engine::numerics::NumericsClass;
use convoy_engine::{
    Comparison, CopyBuffers, Engine, EngineError, Group, IncomingState, JobPlan, ProfileDetail,
    SharedReduction, StepRequest,
};
use convoy_replay::inspection::{InspectionRequest, SampleDescription, ShardInspection};
use convoy_replay::losses::ShardOutputs;
use convoy_replay::protocol::PartDigest;
use convoy_step::logged_values::{LoggedNames, NamedValues};
use convoy_step::reduce::{ReduceTag, Reducer, noop_reducer};
use convoy_step::report::{EvaluationCounts, OwnShards, StepReport};
use convoy_step::slice_copy::SliceCopy;
use convoy_step::state::{Accounting, StateCounts};
use convoy_step::times::StepTimes;

use crate::batches::Batches;
use crate::checks::CheckBatches;
use crate::exchange::Slots;
use crate::failure;
use crate::gradient_buckets::GradientBuckets;
use crate::interface::calls::{self, Checks, Profiler, Runner};
use crate::interruption::interruptible;
use crate::latest_step::LatestStep;
use crate::link::Link;
use crate::rank_step::computed_shards;
use crate::slot::Slot;
use crate::spares::PendingChecks;
use crate::standby::StandbyRequest;
use crate::state::{EngineState, digest_of_text};
use crate::tensor::TensorBuffer;

pub(crate) struct ScriptEngine {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) on_gpu: bool,
    /// As in the spec, except that a `LightningModule` without `fit()` has ranks in any case.
    pub(crate) has_ranks: bool,
    pub(crate) plan: JobPlan,
    pub(crate) dataset: Fingerprint,
    pub(crate) runner: Arc<Runner>,
    pub(crate) checks: Checks,
    pub(crate) batches: Box<dyn Batches>,
    /// Set with `python.decode`.
    pub(crate) check_batches: Option<CheckBatches>,
    /// The total number of elements in the optimizer's parameters.
    pub(crate) trained_values: u64,
    /// The number of `training` and `requires_grad` flags.
    pub(crate) flag_count: usize,
    pub(crate) metric_names: Vec<String>,
    /// Whether the script validates inside its steps, so that an evaluation loads no batches.
    pub(crate) validates_in_steps: bool,
    /// The first reductions of a step. Python fills and submits them.
    pub(crate) buckets: GradientBuckets,
    /// The reductions that Python submits next: the changes of the model's buffers.
    pub(crate) sums: Vec<Arc<TensorBuffer>>,
    /// The reduction after `sums`: each gradient's [`magnitude`](convoy_step::scales::magnitude).
    /// If the group has spares, the model's flags are appended, because `loss` may change them and
    /// spares don't call it.
    pub(crate) measured: Arc<HostBuffer<i32>>,
    /// The last reduction of a step: the [`Counts`](convoy_step::counts::Counts), and the sums of
    /// the logged values.
    pub(crate) control: Arc<Slot>,
    pub(crate) logged_names: LoggedNames,
    /// Whether the user was already warned that the script logs too many different values.
    pub(crate) has_dropped_values: bool,
    /// A script with ranks uses these instead of `sums` and `measured`.
    pub(crate) slots: Slots,
    /// The shards whose batches are being loaded.
    pub(crate) loaded_shards: Vec<ShardIndex>,
    pub(crate) reducer: Arc<dyn Reducer>,
    pub(crate) state: EngineState,
    /// Set by [`Engine::numerics_class`].
    pub(crate) canary: Option<StateDigest>,
    pub(crate) pending: PendingChecks,
    pub(crate) latest: LatestStep,
    pub(crate) standby_request: StandbyRequest,
    /// Set while steps are being profiled.
    pub(crate) profiler: Option<Profiler>,
}

impl ScriptEngine {
    fn set_reducer(&mut self, reducer: Arc<dyn Reducer>) {
        self.reducer = reducer;
        if !self.spec.runs_trainer_loop() && !self.validates_in_steps {
            return;
        }
        // Nothing is submitted through this link, so its tag is unused.
        let link = Link::new(Arc::clone(&self.reducer), ReduceTag::default());
        if let Err(error) = self.runner.report_progress_to(link) {
            tracing::warn!(%error, "validation batches will not count as progress");
        }
    }
}

impl Engine for ScriptEngine {
    fn numerics_class(&mut self) -> Result<NumericsClass, EngineError> {
        let class = self.check_start()?;
        if self.spec.elastic.spares > 0 {
            self.batches.warm_up()?;
        }
        Ok(class)
    }

    fn prepare_reductions(
        &mut self,
        has_spares: bool,
    ) -> Result<Vec<SharedReduction>, EngineError> {
        if !self.has_ranks {
            self.buckets = GradientBuckets::arrange(&self.runner)?;
        }
        let len = self.state.magnitudes.len() + if has_spares { self.flag_count } else { 0 };
        self.measured = Arc::new(HostBuffer::new(vec![0; len]));
        // Reductions are submitted by their index in this list: `buckets`, `sums`, `measured`,
        // `control`, then the slots.
        let buckets = self
            .buckets
            .slots()
            .iter()
            .map(|bucket| (Arc::clone(bucket) as _, ReduceOp::Sum));
        let sums = self
            .sums
            .iter()
            .map(|sum| (Arc::clone(sum) as _, ReduceOp::Sum));
        let measured = (Arc::clone(&self.measured) as _, ReduceOp::Max);
        let control = (Arc::clone(&self.control) as _, ReduceOp::Sum);
        let reductions = buckets.chain(sums).chain([measured, control]);
        Ok(reductions.chain(self.slots.reductions()).collect())
    }

    fn connect(&mut self, reducer: Arc<dyn Reducer>) {
        self.set_reducer(reducer);
        self.slots.connect();
        self.logged_names = LoggedNames::new(self.spec.data_shards());
        self.latest.logged_values.clear();
        self.pending.compares_step = false;
        self.pending.has_new_owners = false;
    }

    fn disconnect(&mut self) {
        self.set_reducer(noop_reducer());
        self.batches.drop_probes();
    }

    fn prepare_last_checkpoint(
        &mut self,
        step: StepIndex,
        has_failed: bool,
    ) -> Result<(), EngineError> {
        let has_checks = self.canary.take().is_some() && self.spec.recompute_every_steps() > 0;
        if has_checks && !has_failed {
            self.check_drift(step)?;
        }
        Ok(())
    }

    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError> {
        self.loaded_shards = if self.has_ranks {
            computed_shards(shards).to_vec()
        } else {
            shards.to_vec()
        };
        self.batches.prefetch(&self.loaded_shards, start)
    }

    fn step(&mut self, request: StepRequest) -> Result<StepReport, EngineError> {
        self.latest.is_rolled_back = false;
        let result = if self.has_ranks {
            self.train_ranks(request)
        } else {
            self.train_step(request)
        };
        self.standby_request.after_step();
        result.map_err(|error| failure::in_step(error, request.tag.step, None))
    }

    fn is_rolled_back(&self) -> bool {
        self.latest.is_rolled_back
    }

    fn times(&self) -> StepTimes {
        self.latest.times
    }

    fn validation_time(&self) -> Option<Duration> {
        self.latest.validation_time
    }

    fn stopped_after(&self) -> Option<StepIndex> {
        self.state.stopped_after
    }

    fn loading_time(&self) -> Duration {
        self.batches.time_per_batch()
    }

    fn learning_rate(&self) -> f64 {
        self.latest.learning_rate
    }

    fn take_logged_values(&mut self) -> NamedValues {
        std::mem::take(&mut self.latest.logged_values)
    }

    fn skipped_samples(&self) -> u64 {
        self.latest.skipped_samples
    }

    fn evaluate(
        &mut self,
        tag: ReduceTag,
        split: Split,
        group: &Group<'_>,
    ) -> Result<EvaluationCounts, EngineError> {
        interruptible(|| self.evaluate_split(tag, split, group))
    }

    fn set_accounting(&mut self, accounting: Accounting) {
        self.state.accounting = accounting;
    }

    fn finish_epoch(
        &mut self,
        step: StepIndex,
        score: u64,
        metrics: &[Metric],
    ) -> Result<(), EngineError> {
        self.state.accounting = Accounting::default();
        if self.validates_in_steps && metrics.is_empty() {
            // An epoch without a validation does not count towards the patience.
            return Ok(());
        }
        if self.spec.training.patience.is_some() {
            self.state.best.record(score);
        }
        let values = metrics.iter().map(|metric| {
            (
                metric.name.as_str(),
                metric.validation.unwrap_or(metric.value),
            )
        });
        self.runner
            .finish_epoch(step.0, BTreeMap::from_iter(values))
    }

    fn shard_digest(
        &mut self,
        tag: ReduceTag,
        shard: ShardIndex,
    ) -> Result<StateDigest, EngineError> {
        let probe = self.probe(tag.step, shard)?;
        Ok(digest_of_text(&String::from_iter(probe.into_values())))
    }

    fn distort_gradients(&mut self, factor: f64) -> Result<(), EngineError> {
        crate::interface::calls::distort_gradients(factor)
    }

    fn own_shards(&self) -> OwnShards {
        self.latest.own_shards
    }

    fn take_shard_outputs(&mut self) -> Result<Vec<ShardOutputs>, EngineError> {
        Ok(std::mem::take(&mut self.latest.outputs))
    }

    fn inspect(&mut self, request: InspectionRequest<'_>) -> Result<ShardInspection, EngineError> {
        self.inspect_shard(request)
    }

    fn debug_step(
        &mut self,
        request: StepRequest,
        shard: ShardIndex,
        terminal: &Path,
    ) -> Result<(), EngineError> {
        self.runner.attach_debugger(shard.0, terminal.as_os_str())?;
        let result = self.step(request).map(drop);
        let has_ended = self.runner.close_debugger()?;
        // If the user ended the debugging session, an error that this caused in the step is
        // ignored.
        if has_ended { Ok(()) } else { result }
    }

    fn start_profile(&mut self, detail: ProfileDetail) -> Result<(), EngineError> {
        let with_shapes = detail == ProfileDetail::Full;
        let max_seconds = (detail == ProfileDetail::Limited).then_some(MAX_SECONDS);
        let profiler =
            calls::start_profiler(self.on_gpu, self.has_ranks, with_shapes, max_seconds)?;
        self.profiler = Some(profiler);
        Ok(())
    }

    fn finish_profile(&mut self, trace: &Path) -> Result<Option<String>, EngineError> {
        let Some(profiler) = self.profiler.take() else {
            return Err(EngineError::fatal(Diagnostic::bug(
                "the profiler was not started",
            )));
        };
        profiler.finish(trace.as_os_str())
    }

    fn describe_sample(
        &mut self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError> {
        self.batches.describe_sample(index, with_picture)
    }

    fn compare_members(
        &mut self,
        comparison: Comparison,
        step: StepIndex,
        group: &Group<'_>,
    ) -> Result<(), EngineError> {
        match comparison {
            Comparison::NewGroup => self.compare_new_members(step, group),
            Comparison::NewOwners => self.compare_new_owners(step, group),
            Comparison::Step => self.compare_new_spares(step, group),
            Comparison::State => self.compare_states(step, group),
            Comparison::DisputedShard(_) if group.world == 1 => Ok(()),
            Comparison::DisputedShard(shard) => self.compare_disputed(step, shard, group),
        }
    }

    fn state_counts(&self) -> StateCounts {
        self.state.counts()
    }

    fn state_digest(&mut self) -> Result<StateDigest, EngineError> {
        self.digest_of_tensors(&self.state_tensors()?)
    }

    fn part_digests(&mut self) -> Result<Vec<PartDigest>, EngineError> {
        let parts = self.checks.part_digests()?;
        let part = |(name, digest)| PartDigest { name, digest };
        Ok(parts.into_iter().map(part).collect())
    }

    fn state_len(&self) -> u64 {
        self.trained_values
    }

    fn send_state(&mut self, copy: &mut CopyBuffers<'_>) -> Result<(), EngineError> {
        self.send_packed(copy)
    }

    fn receive_state(
        &mut self,
        incoming: IncomingState,
        copy: &mut CopyBuffers<'_>,
    ) -> Result<StateDigest, EngineError> {
        self.pending.received_state = true;
        self.receive_packed(incoming.digest, copy)
    }

    /// Returns 0: optimizers create their state in the first step, so the size of a checkpoint
    /// slice is not known in advance.
    fn slice_len(&self, _: Rank, _: u32) -> usize {
        0
    }

    fn copy_slice(
        &mut self,
        step: StepIndex,
        rank: Rank,
        world: u32,
        copy: &mut SliceCopy,
    ) -> Result<(), EngineError> {
        self.copy_checkpoint(step, rank, world, copy)
    }

    fn restore(&mut self, tensors: Vec<TensorView<'_>>) -> Result<(), EngineError> {
        self.restore_checkpoint(&tensors)
    }
}
