//! The training step of a script that defines `loss` and leaves the update to Convoy (a script
//! without ranks). It follows the same rules, from `convoy_step`, as the libtorch engine.
//!
//! A *run* is one attempt at the step: each worker computes its data shards (parts of the batch),
//! and the gradients are all-reduced. A step is run again if its gradients did not fit their scale.
//!
//! **Invariant:** the state changes only after all reductions of the step are complete.

use std::sync::Arc;

use convoy_common::spec::Reproducibility;
use convoy_engine::{EngineError, StepRequest};
use convoy_step::activity;
use convoy_step::counts::Counts;
use convoy_step::logged_values::NamedValues;
use convoy_step::report::{OwnShards, StepReport};
use convoy_step::runs::{GradientStatus, StepOutcome, StepRuns};
use convoy_step::scales::{Scales, magnitude, power_of_two, update_magnitudes};
use convoy_step::times::Stopwatch;

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::failure;
use crate::interface::records::RunResults;
use crate::interruption::interruptible;
use crate::link::Link;
use crate::spares::COMPARED_SHARD;

/// A step in progress.
struct Step {
    request: StepRequest,
    /// Kept until the outcome is known, because the step may be run again.
    batches: Vec<Batch>,
    runs: StepRuns,
    stopwatch: Stopwatch,
}

impl ScriptEngine {
    pub(crate) fn train_step(&mut self, request: StepRequest) -> Result<StepReport, EngineError> {
        let mut step = Step {
            request,
            batches: Vec::new(),
            runs: StepRuns::new(request.tag.step, self.state.loss_scale),
            stopwatch: Stopwatch::start(),
        };
        let outcome = loop {
            match self.run(&mut step) {
                Ok(Some(outcome)) => break outcome,
                Ok(None) => {}
                Err(error) if error.is_group_failure() => {
                    self.batches.put_back(step.batches);
                    return self.runner.roll_back().and(Err(error));
                }
                Err(error) => return Err(error),
            }
        };
        self.apply(request, &outcome)?;
        if request.records_samples {
            let results = self.runner.read_sample_results()?;
            let outputs = results.into_iter().zip(with_weight(&step.batches));
            self.latest.outputs = outputs
                .map(|(own, batch)| own.into_outputs(batch))
                .collect();
        }
        step.stopwatch.lap(|times| &mut times.update);
        self.latest.times = step.stopwatch.times();
        Ok(self.step_report(&outcome))
    }

    /// Computes and reduces the step once. Returns `None` if it must be run again.
    fn run(&mut self, step: &mut Step) -> Result<Option<StepOutcome>, EngineError> {
        let scales = Scales::new(self.spec.data_shards());
        // Choose each gradient's fixed-point scale: on a retry from the magnitudes just measured,
        // otherwise from those of recent steps.
        let mut exponents = vec![0; self.state.magnitudes.len()];
        let has_scales = if step.runs.is_retry() {
            scales.set_exponents(
                &mut exponents,
                self.measured.values().iter().copied().map(magnitude),
            )
        } else {
            // The stored magnitudes exclude the loss scale, while the gradients of this run include
            // it.
            let loss_scale = step.runs.scale().factor() as f32;
            let recent = self.state.magnitudes.iter();
            scales.set_exponents(
                &mut exponents,
                recent.map(|magnitude| magnitude * loss_scale),
            )
        };
        let factors = Vec::from_iter(exponents.iter().copied().map(power_of_two));
        self.runner
            .begin_run(factors, scales.limit(), self.buckets.idle())?;
        self.buckets.prepare_run(&self.runner)?;

        let link = Link::new(Arc::clone(&self.reducer), step.request.tag);
        let counts = match interruptible(|| self.compute_shards(step, &link)) {
            Ok((counts, logged)) => {
                self.reduce_step(counts, with_weight(&step.batches), logged, &link)?
            }
            // After a group failure the worker continues, so it must wait to get its buffers back.
            // After any other error it stops training, and need not wait.
            Err(error) if error.is_group_failure() => {
                return link.finish().map_err(Into::into).and(Err(error));
            }
            Err(error) => {
                self.latest.is_rolled_back = self.runner.roll_back().is_ok();
                return Err(error);
            }
        };
        step.stopwatch.lap(|times| &mut times.reduction);

        let measured = &self.measured.values()[..exponents.len()];
        self.buckets.update_idle(measured);
        let status = match self.spec.training.reproducibility {
            Reproducibility::Bitwise => scales.status(measured, &exponents, has_scales),
            Reproducibility::Fast if scales.float_sums_are_finite(measured) => {
                GradientStatus::Valid
            }
            Reproducibility::Fast => GradientStatus::NotFinite,
        };
        Ok(step.runs.finish_run(counts, status)?)
    }

    /// Computes this worker's shards, and submits all reductions but the last. Returns the inputs
    /// of that last one: the counts, and what each shard logged.
    fn compute_shards(
        &mut self,
        step: &mut Step,
        link: &Link,
    ) -> Result<(Counts, Vec<NamedValues>), EngineError> {
        let request = step.request;
        for index in 0..request.shards {
            step.stopwatch.lap(|times| &mut times.forward);
            // The first run takes the batches from the queue. A repeated run already has them.
            if index == step.batches.len() {
                step.batches.push(self.batches.next()?);
            }
            let description = step.batches[index].describe();
            let computed = activity::during(description, || self.compute_shard(step, index, link));
            let batch = Some(&step.batches[index]);
            computed.map_err(|error| failure::in_step(error, request.tag.step, batch))?;
        }
        if request.shards == 0 {
            self.contribute_zeros(step, link)?;
        }
        let RunResults {
            magnitudes,
            losses,
            are_buffers_finite,
            logged,
        } = self.runner.read_results()?;
        step.stopwatch.lap(|times| &mut times.backward);
        self.set_measured(&magnitudes, request)?;
        link.submit(self.measured_index())?;
        self.submit_resumed_buckets(link)?;

        let mut counts = Counts::for_member(request.checkpoint, request.next_generation);
        counts.comparison = request.comparison;
        counts.not_finite = u64::from(!are_buffers_finite);
        for (batch, loss) in step.batches.iter().zip(losses) {
            batch.add_to(&mut counts, loss);
        }
        let are_finite = magnitudes.iter().all(|magnitude| magnitude.is_finite());
        self.latest.own_shards = OwnShards::new(&counts, Some(are_finite));
        Ok((counts, logged))
    }

    /// The reducer's index for [`ScriptEngine::measured`], which follows `buckets` and `sums`.
    pub(crate) fn measured_index(&self) -> usize {
        self.buckets.slots().len() + self.sums.len()
    }

    /// Submits the buckets that were skipped as idle but turn out to have gradients. Call after the
    /// magnitudes were submitted; this waits for them if any bucket was skipped.
    fn submit_resumed_buckets(&self, link: &Link) -> Result<(), EngineError> {
        if self.buckets.idle().is_empty() {
            return Ok(());
        }
        link.finish()?;
        let resumed = self.buckets.resumed(&self.measured.values());
        for bucket in resumed {
            self.buckets.allocate(&self.runner, bucket)?;
            link.submit(bucket)?;
        }
        Ok(())
    }

    /// Takes part in the step as a spare (a worker without shards), by adding zeros to every sum.
    fn contribute_zeros(&mut self, step: &mut Step, link: &Link) -> Result<(), EngineError> {
        let number = step.request.tag.step;
        self.pending.was_spare = true;
        // A new spare also computes one shard, only to compare the result with the owner's.
        if self.pending.received_state && self.pending.compares_step {
            let request = self.plan.request(number, COMPARED_SHARD);
            step.batches = vec![self.batches.load(request)?];
            self.compute_shard(step, 0, link)?;
            step.batches.clear();
        }
        self.runner.contribute_zeros(link.clone())
    }

    /// Fills the `measured` buffer with the gradient magnitudes and the model's flags. A spare
    /// sends zeros as flags, so that the maximum is that of the other workers.
    fn set_measured(&self, magnitudes: &[f32], request: StepRequest) -> Result<(), EngineError> {
        let mut values = self.measured.values();
        let (measured, flags) = values.split_at_mut(magnitudes.len());
        measured.copy_from_slice(bytemuck::cast_slice(magnitudes));
        if request.shards == 0 {
            flags.fill(0);
        } else if !flags.is_empty() {
            let own = self.runner.current_flags()?.into_iter().map(i32::from);
            flags.copy_from_slice(&Vec::from_iter(own));
        }
        Ok(())
    }

    fn compute_shard(
        &mut self,
        step: &mut Step,
        index: usize,
        link: &Link,
    ) -> Result<(), EngineError> {
        let (batch, number) = (&step.batches[index], step.request.tag.step);
        let inputs = self.runner.fetch(&batch.source)?;
        step.stopwatch.lap(|times| &mut times.data);
        self.reducer.check()?;
        let loss =
            self.runner
                .forward(inputs, number.0, batch.request.shard.0, batch.indexes.len())?;
        step.stopwatch.lap(|times| &mut times.forward);
        self.reducer.check()?;
        // Other shards' drops are not known yet, so `apply` rescales the sums to the kept samples.
        let share = batch.kept_samples() as f64 / self.plan.batch_samples(number) as f64;
        let (loss_scale, is_last) = (step.runs.scale().factor(), index + 1 == step.request.shards);
        let link = link.clone();
        if self.pending.compares_step && batch.request.shard == COMPARED_SHARD {
            self.pending.step_digests = self
                .checks
                .backward_with_digests(loss, share, loss_scale, link, is_last)?;
        } else {
            self.runner
                .backward(loss, share, loss_scale, link, is_last)?;
        }
        step.stopwatch.lap(|times| &mut times.backward);
        Ok(())
    }

    /// Applies the optimizer update unless the step was skipped, and updates the counters.
    fn apply(&mut self, request: StepRequest, outcome: &StepOutcome) -> Result<(), EngineError> {
        let kept_share = self.kept_share(&outcome.counts);
        let (values, state) = (self.measured.values(), &mut self.state);
        let (measured, flags) = values.split_at(state.magnitudes.len());
        if request.shards == 0 {
            self.runner.set_flags(flags)?;
        }
        let loss_scale = outcome.scale.factor();
        // A negative magnitude means that no worker had a gradient for the parameter.
        let has_gradient =
            (!outcome.skipped).then(|| Vec::from_iter(measured.iter().map(|bits| *bits >= 0)));
        self.latest.learning_rate =
            self.runner
                .apply(request.tag.step.0, has_gradient, loss_scale, kept_share)?;
        if !outcome.skipped {
            update_magnitudes(&mut state.magnitudes, measured, loss_scale as f32);
            state.loss_scale = outcome.scale.after_step();
            state.updates += 1;
        }
        state
            .accounting
            .add(outcome.counts.samples, outcome.counts.hash_sum);
        self.latest.skipped_samples = outcome.counts.skipped_samples;
        Ok(())
    }
}

/// Leaves out the shards that have only a substitute, for which Python reports no values.
fn with_weight(batches: &[Batch]) -> impl Iterator<Item = &Batch> {
    batches.iter().filter(|batch| batch.kept_samples() > 0)
}
