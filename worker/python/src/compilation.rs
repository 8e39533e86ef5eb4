//! Runs batches of two different sizes through a `torch.compile`d model while the worker loads.
//!
//! `torch.compile` first builds a graph for one fixed batch size. On seeing a second size, it
//! builds another with dynamic shapes, which serves all sizes. Doing that at load time avoids two
//! problems. A compilation during training would stall all workers. And a replacement worker would
//! still use the fixed-size graph while the others use the dynamic one.

use convoy_common::ids::{EpochIndex, Generation, Phase, Position, ShardIndex, StepIndex};
use convoy_data::{BatchRequest, Split};
use convoy_engine::EngineError;

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::interface::calls;

impl ScriptEngine {
    /// Triggers the dynamic compilation. Call after the first training and evaluation batches.
    pub(crate) fn compile_for_all_sizes(&self) -> Result<(), EngineError> {
        if !calls::has_compiled()? {
            return Ok(());
        }
        let first_size = self.plan.request(StepIndex(0), ShardIndex(0)).samples();
        // If all data shards have the same size, skip the search: it would scan a whole epoch.
        let has_sizes = !self.spec.has_equal_shards();
        if has_sizes && let Some(request) = self.other_size(Phase::Train, first_size) {
            let source = self.batches.load(request)?.source;
            // The probe (as step 0, shard 0) runs only to trigger the compilation.
            self.checks.probe(source, 0, 0)?;
        }
        if self.spec.has_decode() {
            self.compile_for_dropped_samples()?;
        }
        if self.spec.has_short_last_batch() {
            let last_step = StepIndex(self.plan.samples.pass.steps() - 1);
            let is_reached = last_step.0 < self.plan.timeline.total_steps();
            if is_reached
                && self.plan.batch_samples(last_step) < self.plan.batch_samples(StepIndex(0))
            {
                self.probe(last_step, ShardIndex(0))?;
            }
        }
        let evaluation = self.plan.evaluation;
        let first_size = evaluation.samples.min(evaluation.micro_batch);
        if let Some(request) = self.other_size(Phase::Evaluate, first_size) {
            self.runner.begin_evaluation(0)?;
            self.evaluate_batch(&self.batches.load(request)?)?;
        }
        // Don't report attributes that these extra calls changed as changes made by training.
        self.checks.reset_baseline()
    }

    /// Batches shrink if `decode` drops samples, even where the plan has only one size.
    fn compile_for_dropped_samples(&self) -> Result<(), EngineError> {
        // Any size other than the first batch's will do, except 1.
        let resized = |batch: &Batch| {
            let size = if batch.indexes.len() == 2 { 3 } else { 2 };
            Ok::<_, EngineError>((self.runner.resize(&batch.source, size)?, size as u64))
        };
        if !self.spec.has_equal_shards() {
            let first = self.plan.request(StepIndex(0), ShardIndex(0));
            let (source, _) = resized(&self.batches.load(first)?)?;
            self.checks.probe(source, 0, 0)?;
        }
        let has_raw_test = self.spec.raw_data().is_some_and(|raw| !raw.test.is_empty());
        if has_raw_test && let Some(batch) = self.first_validation_batch(EpochIndex(0))? {
            let (source, size) = resized(&batch)?;
            self.runner.begin_evaluation(0)?;
            self.runner.evaluate(&source, 0, 0, size)?;
        }
        Ok(())
    }

    /// Finds a batch in the first epoch's `phase` whose size is not `known`. Batches of one sample
    /// are ignored, because `torch.compile` always builds a separate graph for them.
    fn other_size(&self, phase: Phase, known: u64) -> Option<BatchRequest> {
        let is_training = phase == Phase::Train;
        let timeline = self.plan.timeline;
        let epoch_end = StepIndex(timeline.steps_per_epoch.min(timeline.total_steps()));
        let start = Position {
            generation: Generation(0),
            step: if is_training { StepIndex(0) } else { epoch_end },
            phase,
        };
        let shards = Vec::from_iter((0..self.spec.data_shards()).map(ShardIndex));
        let requests = self.plan.requests(&shards, start);
        let mut in_phase = requests.take_while(|request| {
            let is_in_first_epoch =
                request.step < epoch_end || !is_training && request.step == epoch_end;
            is_in_first_epoch && (request.split == Split::Train) == is_training
        });
        in_phase.find(|request| request.samples() != known && request.samples() > 1)
    }
}
