//! The training step.
//!
//! A step's batch is split into *data shards*, which are divided among the group's workers (its
//! *members*). A worker computes its shards in sequence. Each starts from the model buffers as they
//! were when the step began, with randomness derived from seed, step and shard. During the last
//! shard's backward pass, each gradient bucket is all-reduced as soon as it is complete. Then the
//! buffers are averaged over the shards, weighted by samples. Last come a few counters: samples,
//! the hash sum of their indexes, correct predictions, the loss, and non-finite losses and buffers.
//! At the end of an epoch, sample count and hash sum must equal the dataset's.
//!
//! On a GPU, gradients and buffers are reduced on the device. The host synchronizes once, after the
//! last shard ([`crate::readback`]), while NCCL sums the last gradients. NCCL then reduces the
//! counters too.

mod canary;
mod counting;

use convoy_data::Batch;
use convoy_step::counts::Counts;
use convoy_step::loss_scale::LossScale;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::{OwnShards, StepReport};
use convoy_step::runs::{StepOutcome, StepRuns};
use convoy_step::times::Stopwatch;
use convoy_torch::{backward_on_this_thread, clear_autocast_cache};
use tch::TchError;

use crate::batch_source::BatchSource;
use crate::error::TrainingError;
use crate::forward::ForwardOutput;
use crate::model::{Pass, dropout_seed};
use crate::optimizer::UpdateTime;
use crate::shard_clock::ShardMark;
use crate::state::FlatParameters;
use crate::trainer::Trainer;

/// Identifies a step and this member's share of it.
#[derive(Clone, Copy)]
struct StepWork {
    tag: ReduceTag,
    /// Shards of this member.
    shards: usize,
    /// Samples of the whole step.
    batch_samples: u64,
}

/// The batches of this member's shards. They are kept until the step's outcome is known, because it
/// may be rerun.
struct StepBatches<'a> {
    source: &'a mut dyn BatchSource,
    fetched: Vec<Batch>,
}

impl StepBatches<'_> {
    fn get_or_fetch(&mut self, shard: usize) -> Result<&Batch, TrainingError> {
        if shard == self.fetched.len() {
            self.fetched.push(self.source.next_batch()?);
        }
        Ok(&self.fetched[shard])
    }

    /// Recycles all batches and returns the empty vector for reuse.
    fn recycle(mut self) -> Vec<Batch> {
        for batch in self.fetched.drain(..) {
            self.source.recycle(batch);
        }
        self.fetched
    }
}

impl Trainer {
    /// One optimizer update on one global batch of `batch_samples` samples, of which this member
    /// computes `shards` shards. A spare member computes none, but still applies the update.
    ///
    /// # Errors
    /// If a batch can't be read, libtorch fails or the group breaks. The state is then as before
    /// the step.
    ///
    /// # Panics
    /// If `shards` exceeds the job's data shards, which could overflow the integer sums.
    pub fn step(
        &mut self,
        tag: ReduceTag,
        shards: usize,
        batch_samples: u64,
        source: &mut dyn BatchSource,
    ) -> Result<StepReport, TrainingError> {
        assert!(
            shards <= self.data_shards,
            "{shards} shards in a job of {}",
            self.data_shards
        );
        let mut stopwatch = Stopwatch::start();
        self.is_rolled_back = false;
        self.enter_step(tag.step);
        let work = StepWork {
            tag,
            shards,
            batch_samples,
        };
        let fetched = std::mem::take(&mut self.batches);
        let mut batches = StepBatches { source, fetched };
        let outcome = self.compute_outcome(work, &mut batches, &mut stopwatch);
        self.batches = batches.recycle();
        // A cross-check term applies to one step only.
        self.comparison = 0;
        if outcome.is_err() {
            // Discard what this member's shards left in gradients and buffers.
            self.gradients.discard(&mut self.parameters.gradients);
            self.buffers.restore().map_err(step_error)?;
            self.is_rolled_back = true;
        }
        let report = self.apply(tag, &outcome?)?;
        stopwatch.lap(|times| &mut times.update);
        self.times = match &mut self.clock {
            Some(clock) => stopwatch.times().with_gpu_times(clock.read()?),
            None => stopwatch.times(),
        };
        Ok(report)
    }

    /// Whether the latest step failed before its update, and was undone.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Multiplies the gradients of all later shards by `factor`, as faulty hardware might.
    pub fn distort_gradients(&mut self, factor: f64) {
        self.gradient_factor = factor;
    }

    /// Computes and reduces the step, rerunning it after an overflow. Does not change the
    /// replicated state.
    fn compute_outcome(
        &mut self,
        work: StepWork,
        batches: &mut StepBatches<'_>,
        stopwatch: &mut Stopwatch,
    ) -> Result<StepOutcome, TrainingError> {
        let mut runs = StepRuns::new(work.tag.step, self.loss_scale);
        loop {
            let scale = runs.scale();
            self.begin_run(runs.is_retry(), scale).map_err(step_error)?;
            self.gate.begin(work.tag);
            let computed = self.compute_shards(work, scale, batches, stopwatch);
            // Drain the GPU first, so that any wait reported from here on is a wait for other
            // members. On success the readback has already done so.
            // `synchronized` is `None` on success, and otherwise the result of draining the GPU.
            let synchronized = computed
                .is_err()
                .then(|| self.device_type.synchronize(self.stages()));
            let reduced = self.gate.finish();
            stopwatch.lap(|times| &mut times.reduction);
            // Report errors only now, when no reduction is using the buffers any more.
            computed?;
            synchronized.transpose()?;
            reduced?;
            let status = self.gradients.status(&mut self.parameters.gradients);
            if let Some(outcome) = runs.finish_run(self.reduced_counts(), status)? {
                return Ok(outcome);
            }
        }
    }

    fn begin_run(&mut self, is_retry: bool, scale: LossScale) -> Result<(), TchError> {
        let memory = &mut self.parameters.gradients;
        self.gradients
            .begin(memory, is_retry, scale.factor(), self.model.is_frozen);
        if let Some(clock) = &mut self.clock {
            clock.reset();
        }
        self.reset_readback();
        self.sample_outputs.clear();
        if is_retry {
            self.buffers.restart_step()
        } else {
            self.buffers.begin_step()
        }
    }

    /// Runs the forward and backward passes of this member's shards, and submits all reductions.
    /// Gradient buckets are submitted during the last shard.
    fn compute_shards(
        &mut self,
        work: StepWork,
        scale: LossScale,
        batches: &mut StepBatches<'_>,
        stopwatch: &mut Stopwatch,
    ) -> Result<(), TrainingError> {
        let mut counts = Counts::for_member(self.checkpoint_status, self.next_generation);
        counts.comparison = self.comparison;
        for shard in 0..work.shards {
            stopwatch.lap(|times| &mut times.forward);
            let batch = batches.get_or_fetch(shard)?;
            stopwatch.lap(|times| &mut times.data);
            if shard > 0 {
                self.buffers.restore().map_err(step_error)?;
            }
            self.gate.check()?;
            let is_last = shard + 1 == work.shards;
            self.compute_shard(batch, work, scale, is_last, &mut counts, stopwatch)?;
        }
        if work.shards == 0 {
            self.contribute_zeros(&mut counts)?;
        }
        if self.sums_head_only()
            && let Some(magnitudes) = self.magnitudes_reduction()
        {
            // Reduce only the last layer's gradients. They are the entries after the gradient
            // magnitudes in `Trainer::reductions`.
            for head in magnitudes + 1..self.reductions().len() {
                self.gate.submit(head);
            }
        } else {
            self.gate.submit(self.buffers_reduction());
        }
        self.device_type.check_allocations()?;
        self.prefetch(batches.source);
        self.read_back_step(&mut counts)?;
        self.sample_outputs.own_shards = OwnShards::new(&counts, self.gradients.are_own_finite());
        Ok(self.submit_counts(counts, self.magnitudes_reduction())?)
    }

    /// Takes part in the step as a spare (a member without shards). It acts like a last shard that
    /// has no samples and uses no parameter.
    fn contribute_zeros(&mut self, counts: &mut Counts) -> Result<(), TrainingError> {
        if self.sums_head_only() {
            // `true`: this is the last shard.
            self.gradients.accumulate_shard(true);
        } else {
            // Opening and closing the gate without a backward pass submits every bucket with zero
            // gradients.
            self.gate.open();
            self.gradients.complete();
            self.gate.close();
        }
        self.gradients.check()?;
        self.accumulate_buffers(0.0, counts).map_err(step_error)
    }

    /// Computes one shard from the state at the start of the step. Its summed loss is divided by
    /// the sample count of the whole step, so the step's gradient is the plain sum over shards.
    fn compute_shard(
        &mut self,
        batch: &Batch,
        StepWork {
            tag, batch_samples, ..
        }: StepWork,
        scale: LossScale,
        is_last: bool,
        counts: &mut Counts,
        stopwatch: &mut Stopwatch,
    ) -> Result<(), TrainingError> {
        self.mark(ShardMark::Start)?;
        if self.stages() > 1 {
            backward_on_this_thread();
        }
        let seed = dropout_seed(self.seed, tag.step, batch.request.shard);
        let pass = Pass::Training { seed };
        let divisor = batch_samples as f64 / scale.factor() / self.gradient_factor;
        let mut inputs = self.prepare_inputs(batch, pass)?;
        self.perturb_images(batch, &mut inputs, pass, divisor)?;
        let ForwardOutput { outputs, loss } = self.forward(batch, &inputs, pass)?;
        let scaled = loss.f_div_scalar(divisor).map_err(step_error)?;
        self.collect_outputs(batch, inputs.mix_ratio)
            .map_err(step_error)?;
        self.mark(ShardMark::ForwardDone)?;
        stopwatch.lap(|times| &mut times.forward);
        self.gate.check()?;
        // The last shard all-reduces each bucket as it fills. With several stages, earlier shards
        // add each bucket to the sums as it fills, which frees its gradients early.
        let sends_buckets = is_last && !self.sums_head_only();
        let adds_buckets = self.stages() > 1 && !self.sums_head_only();
        if sends_buckets {
            self.gate.open();
        } else if adds_buckets {
            self.gate.open_to_accumulate();
        }
        let generator = self.model.lock_generator();
        let backward = scaled.f_backward();
        drop(generator);
        if sends_buckets {
            self.gradients.complete();
            self.gate.close();
        } else if adds_buckets {
            self.gate.close();
        } else {
            self.gradients.accumulate_shard(is_last);
        }
        // Return an error of the backward pass only now that the gate is closed.
        backward.map_err(step_error)?;
        self.gradients.check()?;
        counts.hash_sum = counts.hash_sum.wrapping_add(batch.sample_hash_sum);
        let weight = batch.len() as f64 / batch_samples as f64;
        let accumulated = self.accumulate_buffers(weight, counts);
        let counted = accumulated.and_then(|()| self.count_batch(batch, &outputs, &loss, counts));
        stopwatch.lap(|times| &mut times.backward);
        counted.map_err(step_error)?;
        self.mark(ShardMark::BackwardDone)
    }

    fn mark(&mut self, mark: ShardMark) -> Result<(), TrainingError> {
        let clock = self.clock.as_mut();
        Ok(clock.map_or(Ok(()), |clock| clock.mark(mark))?)
    }

    /// Whether the step sums only the last layer's gradients, and no buffers. Only the collector
    /// of a GPU can set that layer apart.
    fn sums_head_only(&self) -> bool {
        self.model.is_frozen && self.device_type.is_gpu()
    }

    /// Updates the replicated state. Must only be called once all reductions of the step are
    /// complete.
    fn apply(
        &mut self,
        tag: ReduceTag,
        outcome: &StepOutcome,
    ) -> Result<StepReport, TrainingError> {
        let torch_error = |source| TrainingError::torch("apply a training step", source);
        let StepOutcome {
            counts,
            skipped,
            scale,
            ..
        } = *outcome;
        if skipped {
            // Keep the loss scale: smaller ones were tried, so it was not the cause.
            self.buffers.restore().map_err(torch_error)?;
        } else {
            self.loss_scale = scale.after_step();
            self.gradients.finalize(scale.factor())?;
            // Only the backbone has buffers, so they don't change while it is frozen.
            if self.model.is_frozen {
                self.buffers.restore().map_err(torch_error)?;
            } else {
                self.buffers.apply_sum().map_err(torch_error)?;
            }
            let time = UpdateTime {
                step: tag.step.0,
                updates: self.updates,
            };
            let FlatParameters {
                values, gradients, ..
            } = &mut self.parameters;
            self.optimizer
                .update(time, scale.factor(), values, gradients)?;
            if let Some(average) = &mut self.average {
                average
                    .update(self.updates, values, &self.buffers.live)
                    .map_err(torch_error)?;
            }
            self.updates += 1;
        }
        clear_autocast_cache()?;
        self.accounting.add(counts.samples, counts.hash_sum);
        Ok(outcome.report(self.task().is_classifier))
    }
}

fn step_error(source: TchError) -> TrainingError {
    TrainingError::torch("compute a training step", source)
}
