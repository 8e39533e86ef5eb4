//! The training step.
//!
//! A worker computes its data shards one after the other, each from the buffers of the step's start, with random draws that follow from seed, step
//! and shard. During the last shard's backward a bucket of gradients is reduced as soon as it is complete, while backward goes on. Buffers follow,
//! averaged over the shards by their samples, and then a few integers: samples, hash sum of their indexes, correct answers, the loss, and how many
//! losses and buffers are not finite. At an epoch's end these sums must equal the dataset's own.
//!
//! A GPU's gradients and buffers are reduced on the device. The host waits for it once, after the
//! last shard ([`crate::readback`]), while NCCL sums the last gradients. The integers follow, by
//! NCCL too.

mod alone;
mod counting;

use convoy_data::Batch;
use convoy_torch::{backward_on_this_thread, clear_autocast_cache};
use tch::TchError;

use crate::batch_source::BatchSource;
use crate::counts::Counts;
use crate::error::TrainingError;
use crate::forward::Computed;
use crate::gradients::Verdict;
use crate::loss_scale::LossScale;
use crate::model::{Pass, dropout_seed};
use crate::optimizer::UpdateTime;
use crate::reduce::ReduceTag;
use crate::state::FlatParameters;
use crate::times::{ShardMark, Stopwatch};
use crate::trainer::{StepReport, Trainer};

/// A step whose gradients outgrew their scales is computed once more, with scales that were measured from the same gradients. The
/// first step of a job begins so; more would mean that the same batches give other gradients each time.
const MAX_RUNS: u32 = 3;

/// Which step, and the own part of it.
#[derive(Clone, Copy)]
struct Part {
    tag: ReduceTag,
    /// Shards of this member.
    shards: usize,
    /// Samples of the whole step.
    batch_samples: u64,
}

/// The batches of a step's own shards: kept until its outcome is known, because it may be computed again.
struct StepBatches<'a> {
    source: &'a mut dyn BatchSource,
    taken: Vec<Batch>,
}

impl StepBatches<'_> {
    fn of_shard(&mut self, shard: usize) -> Result<&Batch, TrainingError> {
        if shard == self.taken.len() {
            self.taken.push(self.source.next_batch()?);
        }
        Ok(&self.taken[shard])
    }

    /// Recycles all; what is left is memory for the next step's.
    fn recycle(mut self) -> Vec<Batch> {
        for batch in self.taken.drain(..) {
            self.source.recycle(batch);
        }
        self.taken
    }
}

/// What all members know of a step once everything was reduced.
struct Outcome {
    counts: Counts,
    skipped: bool,
    runs: u32,
    /// With which the gradients are as they are.
    scale: LossScale,
}

impl Trainer {
    /// One optimizer update on one global batch of `batch_samples` samples, of which this member computes `shards` shards.
    ///
    /// # Errors
    /// If a batch can't be had, libtorch fails or the group breaks. The state then is that from before the step.
    ///
    /// # Panics
    /// If these are more shards than the job has, for which sums of integers have no room: an error of the caller.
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
        let mut watch = Stopwatch::start();
        self.enter(tag.step);
        let part = Part {
            tag,
            shards,
            batch_samples,
        };
        let taken = std::mem::take(&mut self.batches);
        let mut batches = StepBatches { source, taken };
        let outcome = self.decide(part, &mut batches, &mut watch);
        self.batches = batches.recycle();
        self.comparison = 0;
        if outcome.is_err() {
            // What the last own shard made of them is no state of the job.
            self.gradients.discard(&mut self.parameters.gradients);
            self.buffers.restore().map_err(step_failure)?;
        }
        let report = self.apply(tag, &outcome?)?;
        watch.lap(|times| &mut times.update);
        self.times = match &mut self.clock {
            Some(clock) => watch.times().on_gpu(clock.read()?),
            None => watch.times(),
        };
        Ok(report)
    }

    /// Computes and reduces the step until it is known what becomes of it. Nothing that members hold alike is changed.
    fn decide(
        &mut self,
        part: Part,
        batches: &mut StepBatches<'_>,
        watch: &mut Stopwatch,
    ) -> Result<Outcome, TrainingError> {
        let (mut scale, mut most_runs) = (self.loss_scale, MAX_RUNS);
        for runs in 1.. {
            self.begin(runs > 1, scale).map_err(step_failure)?;
            self.gate.begin(part.tag);
            let computed = self.compute(part, scale, batches, watch);
            // Who waits from here on waits for others, and says so. Without an error, the GPU was
            // waited for already.
            let own = computed
                .is_err()
                .then(|| self.processor.synchronize(self.stages()));
            let reduced = self.gate.finish();
            watch.lap(|times| &mut times.reduction);
            computed?;
            own.transpose()?;
            reduced?;
            let counts = self.reduced_counts();
            // From reduced data only: all members decide alike.
            if counts.comparison != 0 {
                let step = part.tag.step;
                return Err(TrainingError::Disputed { step });
            }
            let gradients = &mut self.parameters.gradients;
            let verdict = self.gradients.verdict(gradients);
            let is_scales = verdict == Verdict::NotFinite && counts.not_finite == 0;
            if let Some(lower) = scale.lowered().filter(|_| is_scales) {
                // Their magnitudes say nothing, so that they are measured and then computed.
                (scale, most_runs) = (lower, runs + 2);
                continue;
            }
            let skipped = match verdict {
                Verdict::NotFinite => true,
                Verdict::Good | Verdict::Outgrown if counts.not_finite > 0 => true,
                Verdict::Outgrown if runs < most_runs => {
                    tracing::debug!(
                        step = part.tag.step.0,
                        "gradients outgrew their scales: the step is computed again"
                    );
                    continue;
                }
                Verdict::Outgrown => break,
                Verdict::Good => false,
            };
            return Ok(Outcome {
                counts,
                skipped,
                runs,
                scale,
            });
        }
        Err(TrainingError::Unsettled {
            step: part.tag.step,
            runs: most_runs,
        })
    }

    fn begin(&mut self, again: bool, scale: LossScale) -> Result<(), TchError> {
        let memory = &mut self.parameters.gradients;
        self.gradients
            .begin(memory, again, scale.factor(), self.model.is_frozen);
        if let Some(clock) = &mut self.clock {
            clock.begin();
        }
        self.begin_counts();
        if again {
            self.buffers.begin_again()
        } else {
            self.buffers.begin_step()
        }
    }

    /// Forward and backward of all own shards; the buckets go on their way during the last one.
    fn compute(
        &mut self,
        part: Part,
        scale: LossScale,
        batches: &mut StepBatches<'_>,
        watch: &mut Stopwatch,
    ) -> Result<(), TrainingError> {
        let mut counts = Counts::of_member(self.is_writing, self.held);
        counts.comparison = self.comparison;
        for shard in 0..part.shards {
            watch.lap(|times| &mut times.forward);
            let batch = batches.of_shard(shard)?;
            watch.lap(|times| &mut times.data);
            if shard > 0 {
                self.buffers.restore().map_err(step_failure)?;
            }
            self.gate.check()?;
            let last = shard + 1 == part.shards;
            self.shard(batch, (part, scale), last, &mut counts, watch)?;
        }
        match self
            .magnitudes_reduction()
            .filter(|_| self.sums_head_only())
        {
            // They end the list.
            Some(before) => {
                (before + 1..self.reductions().len()).for_each(|head| self.gate.submit(head))
            }
            None => self.gate.submit(self.buffers_reduction()),
        }
        self.prefetch(batches.source);
        self.read_step(&mut counts)?;
        Ok(self.submit_counts(counts, self.magnitudes_reduction())?)
    }

    /// One shard, from the state in which the step began. The loss is the sum over the shard's samples divided by the samples of the
    /// whole step, so that the gradient of the step is the plain sum over the shards.
    fn shard(
        &mut self,
        batch: &Batch,
        (
            Part {
                tag, batch_samples, ..
            },
            scale,
        ): (Part, LossScale),
        last: bool,
        counts: &mut Counts,
        watch: &mut Stopwatch,
    ) -> Result<(), TrainingError> {
        self.mark(ShardMark::Begins)?;
        if self.stages() > 1 {
            backward_on_this_thread();
        }
        let seed = dropout_seed(self.seed, tag.step, batch.request.shard);
        let pass = Pass::Training { seed };
        let divisor = batch_samples as f64 / scale.factor();
        let mut given = self.given(batch, pass)?;
        self.attack(batch, &mut given, pass, divisor)?;
        let Computed { outputs, loss } = self.forward(batch, &given, pass)?;
        let scaled = loss.f_div_scalar(divisor).map_err(step_failure)?;
        self.mark(ShardMark::HasLoss)?;
        watch.lap(|times| &mut times.forward);
        self.gate.check()?;
        let sends_buckets = last && !self.sums_head_only();
        let adds_buckets = self.stages() > 1 && !self.sums_head_only();
        if sends_buckets {
            self.gate.open();
        } else if adds_buckets {
            self.gate.open_to_add();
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
            self.gradients.take_shard(last);
        }
        backward.map_err(step_failure)?;
        self.gradients.check()?;
        counts.hash_sum = counts.hash_sum.wrapping_add(batch.sample_hash_sum);
        let share = batch.len() as f64 / batch_samples as f64;
        let kept = self.keep_buffers(share, counts);
        let counted = kept.and_then(|()| self.count(batch, &outputs, &loss, counts));
        watch.lap(|times| &mut times.backward);
        counted.map_err(step_failure)?;
        self.mark(ShardMark::IsDone)
    }

    fn mark(&mut self, mark: ShardMark) -> Result<(), TrainingError> {
        let clock = self.clock.as_mut();
        Ok(clock.map_or(Ok(()), |clock| clock.mark(mark))?)
    }

    /// Whether the step leaves the buffers and all gradients but the last layer's out of its sums.
    /// CPUs reduce them all the same, since workers of older builds do.
    fn sums_head_only(&self) -> bool {
        self.model.is_frozen && self.processor.is_gpu()
    }

    /// Everything of the step has arrived, and all members know its outcome: now, and only now, write.
    fn apply(&mut self, tag: ReduceTag, outcome: &Outcome) -> Result<StepReport, TrainingError> {
        let torch = |source| TrainingError::Torch {
            operation: "apply a training step",
            source,
        };
        let Outcome {
            counts,
            skipped,
            runs,
            scale,
        } = *outcome;
        if skipped {
            // Not for the scale of its loss: smaller ones were tried.
            self.buffers.restore().map_err(torch)?;
        } else {
            self.loss_scale = scale.after_step();
            self.gradients.settle(scale.factor())?;
            // There are some in the backbone only.
            if self.model.is_frozen {
                self.buffers.restore().map_err(torch)?;
            } else {
                self.buffers.adopt_sum().map_err(torch)?;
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
                    .add(self.updates, values, &self.buffers.live)
                    .map_err(torch)?;
            }
            self.updates += 1;
        }
        clear_autocast_cache()?;
        self.accounting.add(counts.samples, counts.hash_sum);
        Ok(StepReport {
            samples: counts.samples,
            correct: self.task().is_classifier.then_some(counts.correct),
            loss: counts.mean_loss(),
            skipped,
            runs,
            writers: counts.writers,
            held: counts.held,
        })
    }
}

fn step_failure(source: TchError) -> TrainingError {
    TrainingError::Torch {
        operation: "compute a training step",
        source,
    }
}
