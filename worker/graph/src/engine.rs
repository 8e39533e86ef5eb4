//! Implements [`Engine`] for built-in and exported networks, mostly by forwarding to a [`Trainer`],
//! which runs their graphs on libtorch.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use convoy_checkpoint::TensorView;
use convoy_common::diagnostic::Code;
use convoy_common::digest::StateDigest;
use convoy_common::ids::{Position, Rank, ShardIndex, StepIndex};
use convoy_common::metrics::Metric;
use convoy_common::schedule::Schedule;
use convoy_common::spec::JobSpec;
use convoy_data::{Batch, Pipeline, Split};
use convoy_engine::numerics::NumericsClass;
use convoy_engine::{
    ClassResult, CopyBuffers, Engine, EngineError, Group, IncomingState, JobPlan, ProfileDetail,
    Readers, SharedReduction, StepRequest,
};
use convoy_graph_training::{BatchSource, StateBackup, Trainer, TrainingError};
use convoy_replay::inspection::{InspectionRequest, SampleDescription, ShardInspection};
use convoy_replay::losses::ShardOutputs;
use convoy_step::reduce::{ReduceTag, Reducer};
use convoy_step::report::{EvaluationCounts, OwnShards, StepReport};
use convoy_step::slice_copy::SliceCopy;
use convoy_step::state::{Accounting, StateCounts};
use convoy_step::times::StepTimes;

use crate::regions::{copy_state, shared_reductions};

/// One worker's model, optimizer and data pipeline.
pub struct GraphEngine {
    pub spec: Arc<JobSpec>,
    pub readers: Readers,
    pub plan: JobPlan,
    pub trainer: Trainer,
    pub(crate) schedule: Schedule,
    /// The prefetching pipeline. It exists from [`Engine::prefetch`] until this worker leaves its
    /// group.
    pub(crate) batches: Option<Pipeline>,
    /// A copy of the state, made before another worker's state is received. That transfer
    /// overwrites the state in place, so the copy is restored if it fails.
    pub(crate) backup: Option<StateBackup>,
    pub(crate) latest_step: StepIndex,
}

impl GraphEngine {
    pub(crate) fn trainer_and_batches(&mut self) -> (&mut Trainer, &mut Pipeline) {
        let Some(batches) = &mut self.batches else {
            unreachable!("a worker prefetches before it trains");
        };
        (&mut self.trainer, batches)
    }

    /// Loads the batch of any data shard, bypassing the pipeline that feeds this worker's steps.
    fn load_batch(&self, step: StepIndex, shard: ShardIndex) -> Result<Batch, EngineError> {
        let request = self.plan.request(step, shard);
        let mut pipeline = self.readers.start_one(&self.plan, request)?;
        pipeline.next_batch().map_err(engine_error)
    }
}

impl Engine for GraphEngine {
    fn numerics_class(&mut self) -> Result<NumericsClass, EngineError> {
        crate::canary::numerics_class(self).map_err(engine_error)
    }

    fn prepare_reductions(
        &mut self,
        _has_spares: bool,
    ) -> Result<Vec<SharedReduction>, EngineError> {
        Ok(shared_reductions(&self.trainer))
    }

    fn connect(&mut self, reducer: Arc<dyn Reducer>) {
        self.trainer.connect(reducer);
    }

    fn disconnect(&mut self) {
        self.trainer.disconnect();
        (self.batches, self.backup) = (None, None);
    }

    fn prefetch(&mut self, shards: &[ShardIndex], start: Position) -> Result<(), EngineError> {
        self.batches = Some(self.readers.start(&self.plan, shards, start)?);
        Ok(())
    }

    fn step(&mut self, request: StepRequest) -> Result<StepReport, EngineError> {
        self.latest_step = request.tag.step;
        let samples = self.plan.batch_samples(request.tag.step);
        let (trainer, batches) = self.trainer_and_batches();
        trainer.set_comparison(request.comparison);
        trainer.set_next_generation(request.next_generation);
        trainer.set_checkpoint_status(request.checkpoint);
        trainer.record_samples(request.records_samples);
        trainer
            .step(request.tag, request.shards, samples, batches)
            .map_err(engine_error)
    }

    fn is_rolled_back(&self) -> bool {
        self.trainer.is_rolled_back()
    }

    fn times(&self) -> StepTimes {
        self.trainer.times()
    }

    fn loading_time(&self) -> Duration {
        self.batches
            .as_ref()
            .map_or(Duration::ZERO, Pipeline::time_per_batch)
    }

    fn cached_samples(&self) -> usize {
        self.trainer.cached_samples()
    }

    fn learning_rate(&self) -> f64 {
        self.schedule.at(self.latest_step.0)
    }

    fn skipped_samples(&self) -> u64 {
        self.trainer.skipped_samples()
    }

    fn evaluate(
        &mut self,
        tag: ReduceTag,
        split: Split,
        group: &Group<'_>,
    ) -> Result<EvaluationCounts, EngineError> {
        self.evaluate_split(tag, split, group)
    }

    fn class_results(&mut self, group: &Group<'_>) -> Result<Vec<ClassResult>, EngineError> {
        self.sum_classes(group)
    }

    fn finish_epoch(&mut self, _: StepIndex, score: u64, _: &[Metric]) -> Result<(), EngineError> {
        self.trainer.begin_epoch();
        self.trainer.record_evaluation(score);
        Ok(())
    }

    fn shard_digest(
        &mut self,
        tag: ReduceTag,
        shard: ShardIndex,
    ) -> Result<StateDigest, EngineError> {
        let batch = self.load_batch(tag.step, shard)?;
        let samples = self.plan.batch_samples(tag.step);
        self.trainer
            .shard_digest(tag, &batch, samples)
            .map_err(engine_error)
    }

    fn distort_gradients(&mut self, factor: f64) -> Result<(), EngineError> {
        self.trainer.distort_gradients(factor);
        Ok(())
    }

    fn own_shards(&self) -> OwnShards {
        self.trainer.own_shards()
    }

    fn take_shard_outputs(&mut self) -> Result<Vec<ShardOutputs>, EngineError> {
        Ok(self.trainer.take_shard_outputs())
    }

    fn inspect(&mut self, request: InspectionRequest<'_>) -> Result<ShardInspection, EngineError> {
        let batch = self.load_batch(request.step, request.shard)?;
        let samples = self.plan.batch_samples(request.step);
        let inspection = self.trainer.inspect(request, &batch, samples);
        let mut inspection = inspection.map_err(engine_error)?;
        self.readers.annotate(&batch, &mut inspection.samples);
        // Only the file name is still missing, so no picture is requested (`false`).
        for sample in &mut inspection.samples {
            let description = &mut sample.description;
            description.file = self.readers.describe_sample(description.index, false).file;
        }
        Ok(inspection)
    }

    fn start_profile(&mut self, _: ProfileDetail) -> Result<(), EngineError> {
        convoy_torch::start_profiler(self.trainer.device_type()).map_err(EngineError::fatal)
    }

    fn finish_profile(&mut self, trace: &Path) -> Result<Option<String>, EngineError> {
        convoy_torch::finish_profiler(trace).map_err(EngineError::fatal)?;
        Ok(None)
    }

    fn describe_sample(
        &mut self,
        index: u64,
        with_picture: bool,
    ) -> Result<SampleDescription, EngineError> {
        Ok(self.readers.describe_sample(index, with_picture))
    }

    fn state_counts(&self) -> StateCounts {
        self.trainer.state_counts()
    }

    fn state_digest(&mut self) -> Result<StateDigest, EngineError> {
        Ok(self.trainer.state_digest())
    }

    fn state_len(&self) -> u64 {
        let regions = self.trainer.state_regions();
        regions.iter().map(|region| region.len() as u64).sum()
    }

    fn prepare_to_receive(&mut self) {
        self.backup = Some(self.trainer.back_up_state());
    }

    fn send_state(&mut self, copy: &mut CopyBuffers<'_>) -> Result<(), EngineError> {
        Ok(copy_state(&self.trainer, copy)?)
    }

    fn receive_state(
        &mut self,
        incoming: IncomingState,
        copy: &mut CopyBuffers<'_>,
    ) -> Result<StateDigest, EngineError> {
        let trainer = &mut self.trainer;
        let backup = self
            .backup
            .take()
            .unwrap_or_else(|| trainer.back_up_state());
        if let Err(error) = copy_state(trainer, copy) {
            trainer.restore_backup(&backup).map_err(engine_error)?;
            return Err(error.into());
        }
        trainer.adopt_state(incoming.counts).map_err(engine_error)?;
        let actual = trainer.state_digest();
        if actual != incoming.digest {
            trainer.restore_backup(&backup).map_err(engine_error)?;
        }
        Ok(actual)
    }

    fn slice_len(&self, rank: Rank, world: u32) -> usize {
        self.trainer.slice_len(rank, world)
    }

    fn copy_slice(
        &mut self,
        _: StepIndex,
        rank: Rank,
        world: u32,
        copy: &mut SliceCopy,
    ) -> Result<(), EngineError> {
        self.trainer.copy_slice(rank, world, copy);
        Ok(())
    }

    fn restore(&mut self, tensors: Vec<TensorView<'_>>) -> Result<(), EngineError> {
        self.trainer
            .restore_from(tensors.into_iter())
            .map_err(engine_error)
    }

    fn set_accounting(&mut self, accounting: Accounting) {
        self.trainer.set_accounting(accounting);
    }
}

pub(crate) fn engine_error(error: TrainingError) -> EngineError {
    match error {
        TrainingError::Reduce(error) => error.into(),
        TrainingError::Step(error) => error.into(),
        TrainingError::Restore(error) => {
            EngineError::Restore(convoy_engine::diagnose(&error, Code::STATE_MISMATCH))
        }
        TrainingError::Data(_)
        | TrainingError::NoMoreBatches
        | TrainingError::Model(_)
        | TrainingError::Memory(_)
        | TrainingError::Torch { .. }
        | TrainingError::Library(_) => EngineError::fatal(error),
    }
}
