//! The toy job that the simulation trains. Its integer state hashes in every sample and step, so
//! any skipped, repeated or reordered work changes all later states. Production code decides the
//! sample order and when to checkpoint and evaluate.

use std::num::{NonZeroU32, NonZeroU64};

use convoy_common::ids::{Attempt, EpochIndex, Rank, ShardIndex, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::order::{SampleOrder, hash_u64, sample_hash};
use convoy_common::partition::{EpochPlan, part};
use convoy_common::sample_plan::SamplePlan;
use convoy_common::timeline::{BestEvaluation, JobTimeline};

use super::plan::{Mutation, Plan};

/// Samples of the test split.
pub(crate) const TEST_SAMPLES: u64 = 20;

/// The training state, replicated on all members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ToyState {
    pub(crate) weights: u64,
    /// Samples consumed so far in this epoch.
    pub(crate) samples: u64,
    /// Sum of the hashes of those samples' indexes.
    pub(crate) hash_sum: u64,
    pub(crate) best: BestEvaluation,
}

/// What the earlier reductions of the current step have made of the weights. It is no part of the
/// state, so an interrupted step begins again from that.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PartialStep {
    reductions: u32,
    weights: Option<u64>,
}

impl PartialStep {
    pub(crate) fn has_begun(self) -> bool {
        self.reductions > 0
    }

    /// `state` with the updates so far.
    pub(crate) fn applied_to(self, state: ToyState) -> ToyState {
        ToyState {
            weights: self.weights.unwrap_or(state.weights),
            ..state
        }
    }
}

/// The values summed by an all-reduce.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sums {
    pub(crate) gradients: u64,
    /// The gradients as floats, whose sum depends on the order. Used by the `FloatSums` mutation.
    pub(crate) float_gradients: f32,
    pub(crate) samples: u64,
    pub(crate) hash_sum: u64,
    /// Number of members that are writing a checkpoint.
    pub(crate) writers: u64,
    /// Number of members that know of a checkpoint within the job's interval of time.
    pub(crate) recent_checkpoints: u64,
    /// Sum of the next generation numbers that the members know.
    pub(crate) next_generations: u64,
    /// Correct predictions in an evaluation.
    pub(crate) correct: u64,
    /// Whether this is the last of several reductions of a step.
    pub(crate) ends_step: bool,
}

impl Sums {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            gradients: self.gradients.wrapping_add(other.gradients),
            float_gradients: self.float_gradients + other.float_gradients,
            samples: self.samples + other.samples,
            hash_sum: self.hash_sum.wrapping_add(other.hash_sum),
            writers: self.writers + other.writers,
            recent_checkpoints: self.recent_checkpoints + other.recent_checkpoints,
            next_generations: self.next_generations + other.next_generations,
            correct: self.correct + other.correct,
            ends_step: self.ends_step || other.ends_step,
        }
    }
}

/// The toy job's computation and its schedule of steps.
#[derive(Clone, Debug)]
pub(crate) struct ToyJob {
    seed: u64,
    epoch_plan: EpochPlan,
    pub(crate) course: JobTimeline,
    step_reductions: u32,
    has_rounding: bool,
    adds_floats: bool,
    script_stop: Option<StepIndex>,
}

impl ToyJob {
    pub(crate) fn new(plan: &Plan) -> Self {
        let epoch_plan = EpochPlan::new(plan.samples, plan.global_batch, plan.data_shards);
        let epoch_plan = epoch_plan.expect("plans are drawn so that shards are large enough");
        let total_steps = epoch_plan.steps() * u64::from(plan.epochs);
        let every_steps = plan.checkpoint_every_steps.map(u64::from);
        Self {
            seed: plan.seed,
            course: JobTimeline {
                steps_per_epoch: epoch_plan.steps(),
                epochs: plan.epochs,
                max_steps: None,
                checkpoint_every_epochs: plan.checkpoint_every_epochs,
                checkpoint_every_steps: every_steps.and_then(NonZeroU64::new),
                patience: plan.patience.and_then(NonZeroU32::new),
            },
            epoch_plan,
            step_reductions: plan.step_reductions,
            has_rounding: plan.has_rounding,
            adds_floats: plan.mutation == Some(Mutation::FloatSums),
            script_stop: plan
                .script_stop
                .filter(|step| *step < total_steps)
                .map(StepIndex),
        }
    }

    pub(crate) fn initial_state(&self) -> ToyState {
        ToyState {
            weights: hash_u64(self.seed),
            ..ToyState::default()
        }
    }

    pub(crate) fn total_steps(&self) -> StepIndex {
        StepIndex(self.course.total_steps())
    }

    pub(crate) fn has_rounding(&self) -> bool {
        self.has_rounding
    }

    /// What one member contributes to a step.
    pub(crate) fn contribution(
        &self,
        state: ToyState,
        step: StepIndex,
        shards: &[ShardIndex],
        contributor: (Attempt, Rank),
    ) -> Sums {
        let (epoch, step_in_epoch) = (
            step.0 / self.epoch_plan.steps(),
            step.0 % self.epoch_plan.steps(),
        );
        let order = SampleOrder::new(
            self.seed,
            EpochIndex(epoch as u32),
            self.epoch_plan.samples(),
        );
        let mut sums = Sums::default();
        for shard in shards {
            let mut gradient =
                state.weights ^ hash_u64(step.0) ^ hash_u64(u64::from(shard.0) << 32);
            for position in self.epoch_plan.shard(step_in_epoch, *shard) {
                let sample = order.sample_at(position);
                gradient = hash_u64(gradient ^ sample);
                sums.samples += 1;
                sums.hash_sum = sums.hash_sum.wrapping_add(sample_hash(sample));
            }
            sums.gradients = sums.gradients.wrapping_add(gradient);
            sums.float_gradients += gradient as f32;
        }
        if self.has_rounding {
            let (Attempt { term, counter }, rank) = contributor;
            let rounding =
                hash_u64(term) ^ hash_u64(counter << 20) ^ hash_u64(u64::from(rank.0) << 40);
            sums.gradients = sums.gradients.wrapping_add(rounding);
        }
        sums
    }

    /// Whether the next reduction of the step is its last.
    pub(crate) fn is_last_reduction(&self, partial: PartialStep) -> bool {
        partial.reductions + 1 == self.step_reductions
    }

    /// Makes the update that follows a reduction other than the last.
    pub(crate) fn continue_step(
        &self,
        state: ToyState,
        partial: PartialStep,
        step: StepIndex,
        sums: Sums,
    ) -> PartialStep {
        let updated = self.apply_step(partial.applied_to(state), step, sums);
        PartialStep {
            reductions: partial.reductions + 1,
            weights: Some(updated.weights),
        }
    }

    /// Returns the state after a step, given the reduced sums.
    pub(crate) fn apply_step(&self, state: ToyState, step: StepIndex, sums: Sums) -> ToyState {
        let gradients = if self.adds_floats {
            u64::from(sums.float_gradients.to_bits())
        } else {
            sums.gradients
        };
        ToyState {
            weights: hash_u64(state.weights ^ hash_u64(gradients).rotate_left(9) ^ step.0),
            samples: state.samples + sums.samples,
            hash_sum: state.hash_sum.wrapping_add(sums.hash_sum),
            best: state.best,
        }
    }

    /// The timeline that follows from the state after `step` steps.
    pub(crate) fn course_after(&self, step: StepIndex) -> JobTimeline {
        match self.script_stop == Some(step) {
            true => self.course.stopped_after(step),
            false => self.course,
        }
    }

    /// The sample totals of the epoch that ends at `step`.
    pub(crate) fn epoch_sums(&self, step: StepIndex) -> EpochSums {
        SamplePlan::from_passes(self.epoch_plan, self.course.epochs).sums_until(step, self.seed)
    }

    /// Whether `state` has consumed each sample of the epoch that ends at `step` exactly once.
    pub(crate) fn is_epoch_complete(&self, state: ToyState, step: StepIndex) -> bool {
        let sums = self.epoch_sums(step);
        (state.samples, state.hash_sum) == (sums.samples, sums.hash_sum)
    }

    /// A member's part of an evaluation.
    pub(crate) fn evaluation(&self, weights: u64, world_size: usize, rank: Rank) -> Sums {
        let range = part(TEST_SAMPLES, world_size as u64, rank.0.into());
        let correct = range.clone().filter(|sample| is_correct(weights, *sample));
        Sums {
            correct: correct.count() as u64,
            samples: range.end - range.start,
            ..Sums::default()
        }
    }

    /// Number of test samples that these weights classify correctly.
    pub(crate) fn count_correct(weights: u64) -> u64 {
        let correct = (0..TEST_SAMPLES).filter(|sample| is_correct(weights, *sample));
        correct.count() as u64
    }

    /// The weights of a fault-free run, indexed by completed steps.
    pub(crate) fn reference_weights(&self) -> Vec<u64> {
        let shards: Vec<ShardIndex> = (0..self.epoch_plan.data_shards()).map(ShardIndex).collect();
        let mut state = self.initial_state();
        let mut weights = vec![state.weights];
        for step in (0..self.total_steps().0).map(StepIndex) {
            let reduce =
                |state| self.contribution(state, step, &shards, (Attempt::default(), Rank(0)));
            let mut partial = PartialStep::default();
            while !self.is_last_reduction(partial) {
                let sums = reduce(partial.applied_to(state));
                partial = self.continue_step(state, partial, step, sums);
            }
            state = partial.applied_to(state);
            state = self.apply_step(state, step, reduce(state));
            weights.push(state.weights);
        }
        weights
    }
}

fn is_correct(weights: u64, sample: u64) -> bool {
    hash_u64(weights ^ sample) & 1 == 1
}

/// Expands a number into a fake digest for protocol messages.
pub(crate) fn digest<const BYTES: usize>(number: u64) -> [u8; BYTES] {
    let words = (0..).map(|word: u64| hash_u64(number ^ (word << 56)));
    let mut bytes = [0; BYTES];
    for (chunk, word) in bytes.chunks_mut(8).zip(words) {
        chunk.copy_from_slice(&word.to_le_bytes());
    }
    bytes
}

impl ToyState {
    /// A digest of the whole state.
    pub(crate) fn digest(self) -> [u8; 16] {
        let best = hash_u64(self.best.score << 32 | self.best.evaluations_since).rotate_left(13);
        digest(
            self.weights ^ hash_u64(self.samples) ^ hash_u64(self.hash_sum).rotate_left(7) ^ best,
        )
    }
}
