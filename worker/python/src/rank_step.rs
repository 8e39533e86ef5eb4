//! The training step of a script *with ranks*: one that uses `torch.distributed`. Each data shard
//! (part of a batch) acts as a rank with its own model, and the script makes its own
//! updates; see `convoy_worker.ranks.runner`.
//!
//! **Invariant:** the *snapshot*, this worker's copy of the state after the last complete step,
//! changes only after all reductions of the step are complete.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::ids::ShardIndex;
use convoy_engine::{EngineError, StepRequest};
use convoy_step::activity;
use convoy_step::counts::Counts;
use convoy_step::report::{OwnShards, StepReport};
use convoy_step::runs::{GradientStatus, StepOutcome, StepRuns};
use convoy_step::times::Stopwatch;

use crate::batches::Batch;
use crate::checks::Snapshot;
use crate::engine::ScriptEngine;
use crate::exchange::Exchange;
use crate::failure;
use crate::interface::records::TrainedStep;
use crate::interruption::interruptible;
use crate::link::Link;
use crate::spares::COMPARED_SHARD;

/// The shards whose batches a worker needs. A spare owns no shard, so it keeps its weights current
/// by repeating the step of one rank; it is that rank's *shadow*.
pub(crate) fn computed_shards(owned: &[ShardIndex]) -> &[ShardIndex] {
    if owned.is_empty() {
        &[COMPARED_SHARD]
    } else {
        owned
    }
}

impl ScriptEngine {
    pub(crate) fn train_ranks(&mut self, request: StepRequest) -> Result<StepReport, EngineError> {
        let ranks = Vec::from_iter(self.loaded_shards.iter().map(|shard| shard.0));
        // A failure before `conclude` leaves the snapshot unchanged, and needs no undoing.
        self.latest.is_rolled_back = true;
        // Build the ranks before the stopwatch starts, so that this does not count as a slow step.
        let prepare = || self.runner.own_ranks(&ranks);
        activity::during("preparing its ranks", prepare)?;
        let mut stopwatch = Stopwatch::start();
        let link = Link::new(Arc::clone(&self.reducer), request.tag);
        let exchange = Exchange::new(link.clone(), self.slots.clone(), self.control_index() + 1);
        let mut batches = Vec::new();
        let computed = interruptible(|| {
            self.take_batches(&mut batches, &mut stopwatch)?;
            self.compute_ranks(request, &batches, &exchange)
        });
        let result = computed.and_then(|step| {
            stopwatch.lap(|times| &mut times.forward);
            Ok((self.judge(request, &batches, &step, &link)?, step))
        });
        let (outcome, step) = match result {
            Err(error) if error.is_group_failure() => {
                // Ignore any error here, since the original one is more informative.
                let _ = exchange.finish();
                self.batches.put_back(batches);
                return self.runner.roll_back().and(Err(error));
            }
            result => result?,
        };
        stopwatch.lap(|times| &mut times.reduction);
        // A member that has not validated itself has waited for those that did.
        let own_validation = step.validation_seconds.map(Duration::from_secs_f64);
        let validation = own_validation.unwrap_or(exchange.waited()) + stopwatch.times().reduction;
        self.latest.validation_time = (outcome.counts.validations > 0).then_some(validation);
        let fetching = Duration::from_secs_f64(step.data_seconds);
        self.latest.is_rolled_back = false;
        self.conclude(request, &batches, step, &outcome)?;
        stopwatch.lap(|times| &mut times.update);
        // The script waits for its batches and its all-reduces inside the forward lap.
        let mut times = stopwatch.times();
        times.forward = times.forward.saturating_sub(fetching + exchange.waited());
        times.data += fetching;
        times.reduction += exchange.waited();
        self.latest.times = times;
        Ok(self.step_report(&outcome))
    }

    fn take_batches(
        &mut self,
        batches: &mut Vec<Batch>,
        stopwatch: &mut Stopwatch,
    ) -> Result<(), EngineError> {
        for _ in 0..self.loaded_shards.len() {
            batches.push(self.batches.next()?);
        }
        // All batches of a step are needed at its start, so read those of the next step now.
        self.batches.read_ahead(batches.len())?;
        stopwatch.lap(|times| &mut times.data);
        Ok(())
    }

    fn compute_ranks(
        &self,
        request: StepRequest,
        batches: &[Batch],
        exchange: &Exchange,
    ) -> Result<TrainedStep, EngineError> {
        let shards = batches.iter().map(|batch| {
            let samples = batch.indexes.len();
            (batch.request.shard.0, &batch.source, samples)
        });
        let is_shadow = request.shards == 0;
        let step = request.tag.step.0;
        let shards = Vec::from_iter(shards);
        let traces_rank_zero = self.pending.compares_step;
        let descriptions = Vec::from_iter(batches.iter().map(Batch::describe));
        let train = || {
            self.runner
                .train(step, shards, is_shadow, traces_rank_zero, exchange.clone())
        };
        activity::during(descriptions.join(", and "), train).map_err(|error| {
            let shard = self.runner.last_failed_shard().unwrap_or(None);
            let mut batches = batches.iter();
            let batch = batches.find(|batch| Some(batch.request.shard.0) == shard);
            failure::in_step(error, request.tag.step, batch)
        })
    }

    /// Adds up the counts of all members, which decide whether the step is kept.
    fn judge(
        &mut self,
        request: StepRequest,
        batches: &[Batch],
        step: &TrainedStep,
        link: &Link,
    ) -> Result<StepOutcome, EngineError> {
        let mut counts = Counts::for_member(request.checkpoint, request.next_generation);
        counts.comparison = request.comparison;
        counts.validations = u64::from(step.validation_seconds.is_some());
        // A shadow's batch and results don't count.
        let can_stop = request.shards > 0 && self.spec.runs_trainer_loop();
        counts.stop_requests = u64::from(step.wants_to_stop && can_stop);
        let batches = &batches[..request.shards];
        for (batch, loss) in batches.iter().zip(&step.losses) {
            batch.add_to(&mut counts, *loss);
            counts.not_finite += u64::from(!step.are_weights_finite);
        }
        let counts = self.reduce_step(counts, batches.iter(), step.logged.clone(), link)?;
        // The script handles its own gradients, so they always count as valid here. Only the counts
        // decide between keeping and skipping the step.
        let mut runs = StepRuns::new(request.tag.step, self.state.loss_scale);
        let Some(outcome) = runs.finish_run(counts, GradientStatus::Valid)? else {
            unreachable!("only gradients that are not valid make a step run again");
        };
        Ok(outcome)
    }

    /// Commits or skips the step, and records its results.
    fn conclude(
        &mut self,
        request: StepRequest,
        batches: &[Batch],
        step: TrainedStep,
        outcome: &StepOutcome,
    ) -> Result<(), EngineError> {
        if outcome.skipped {
            self.runner.skip()?;
        } else {
            self.runner.commit()?;
            self.state.updates += 1;
            let steps = request.tag.step.next();
            // A job that ends here anyway is not stopped, so that a fork can continue it.
            if outcome.counts.stop_requests > 0 && steps.0 < self.plan.timeline.total_steps() {
                self.state.stopped_after = Some(steps);
            }
        }
        let counts = outcome.counts;
        self.state.accounting.add(counts.samples, counts.hash_sum);
        self.latest.skipped_samples = counts.skipped_samples;
        self.latest.learning_rate = step.learning_rate;
        // A NaN or infinity spreads to all ranks, so no worker can rule out its own shards as the
        // source.
        self.latest.own_shards = OwnShards::Unknown;
        if !step.trace.is_empty() {
            self.pending.step_digests = Snapshot::from([("calls".to_owned(), step.trace.concat())]);
        }
        if request.records_samples {
            let outputs = step.samples.into_iter().zip(batches).take(request.shards);
            self.latest.outputs =
                Vec::from_iter(outputs.map(|(own, batch)| own.into_outputs(batch)));
        }
        Ok(())
    }
}
