//! The toy job: a state of integers that every sample, step and order goes into, so that whatever is left out, done twice or mixed up
//! shows in all states that follow. Which samples a step takes, and when there are checkpoints and evaluations, is decided by the code of
//! real jobs.

use std::num::{NonZeroU32, NonZeroU64};

use convoy_common::ids::{Attempt, EpochIndex, Rank, ShardIndex, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::order::{SampleOrder, dataset_hash_sum, hash_u64, sample_hash};
use convoy_common::partition::{EpochPlan, part};
use convoy_common::timeline::{BestEvaluation, JobTimeline};

use super::plan::{Mutation, Plan};

/// Samples of the test split.
pub(crate) const TEST_SAMPLES: u64 = 20;

/// What all members hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) weights: u64,
    /// Taken so far in this epoch.
    pub(crate) samples: u64,
    /// Of their indexes.
    pub(crate) hash_sum: u64,
    pub(crate) best: BestEvaluation,
}

/// What is added up over all members.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sums {
    pub(crate) gradients: u64,
    /// The same as floats, whose sum depends on its order. Used where that error is put in.
    pub(crate) float_gradients: f32,
    pub(crate) samples: u64,
    pub(crate) hash_sum: u64,
    /// Members that write a checkpoint.
    pub(crate) writers: u64,
    /// The next generation that each holds.
    pub(crate) held: u64,
    /// Of an evaluation.
    pub(crate) correct: u64,
}

impl Sums {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            gradients: self.gradients.wrapping_add(other.gradients),
            float_gradients: self.float_gradients + other.float_gradients,
            samples: self.samples + other.samples,
            hash_sum: self.hash_sum.wrapping_add(other.hash_sum),
            writers: self.writers + other.writers,
            held: self.held + other.held,
            correct: self.correct + other.correct,
        }
    }
}

/// What is computed, and when.
#[derive(Clone, Debug)]
pub(crate) struct Toy {
    seed: u64,
    cut: EpochPlan,
    pub(crate) course: JobTimeline,
    is_fast: bool,
    adds_floats: bool,
    /// The accounting of every whole epoch.
    whole: (u64, u64),
}

impl Toy {
    pub(crate) fn new(plan: &Plan) -> Self {
        let cut = EpochPlan::new(plan.samples, plan.global_batch, plan.data_shards);
        let cut = cut.expect("plans are drawn so that shards are large enough");
        let every_steps = plan.checkpoint_every_steps.map(u64::from);
        Self {
            seed: plan.seed,
            course: JobTimeline {
                steps_per_epoch: cut.steps(),
                epochs: plan.epochs,
                checkpoint_every_epochs: plan.checkpoint_every_epochs,
                checkpoint_every_steps: every_steps.and_then(NonZeroU64::new),
                patience: plan.patience.and_then(NonZeroU32::new),
            },
            cut,
            is_fast: plan.is_fast,
            adds_floats: plan.mutation == Some(Mutation::FloatSums),
            whole: (plan.samples, dataset_hash_sum(plan.samples)),
        }
    }

    pub(crate) fn beginning(&self) -> State {
        State {
            weights: hash_u64(self.seed),
            ..State::default()
        }
    }

    pub(crate) fn total_steps(&self) -> StepIndex {
        StepIndex(self.course.total_steps())
    }

    pub(crate) fn is_fast(&self) -> bool {
        self.is_fast
    }

    /// What one member contributes to a step.
    pub(crate) fn contribution(
        &self,
        state: State,
        step: StepIndex,
        shards: &[ShardIndex],
        by: (Attempt, Rank),
    ) -> Sums {
        let (epoch, within) = (step.0 / self.cut.steps(), step.0 % self.cut.steps());
        let order = SampleOrder::new(self.seed, EpochIndex(epoch as u32), self.cut.samples());
        let mut sums = Sums::default();
        for shard in shards {
            let mut gradient =
                state.weights ^ hash_u64(step.0) ^ hash_u64(u64::from(shard.0) << 32);
            for position in self.cut.shard(within, *shard) {
                let sample = order.sample_at(position);
                gradient = hash_u64(gradient ^ sample);
                sums.samples += 1;
                sums.hash_sum = sums.hash_sum.wrapping_add(sample_hash(sample));
            }
            sums.gradients = sums.gradients.wrapping_add(gradient);
            sums.float_gradients += gradient as f32;
        }
        if self.is_fast {
            let (Attempt { term, counter }, rank) = by;
            let rounding =
                hash_u64(term) ^ hash_u64(counter << 20) ^ hash_u64(u64::from(rank.0) << 40);
            sums.gradients = sums.gradients.wrapping_add(rounding);
        }
        sums
    }

    /// The state after a step, from what all members contributed.
    pub(crate) fn stepped(&self, state: State, step: StepIndex, sums: Sums) -> State {
        let gradients = if self.adds_floats {
            u64::from(sums.float_gradients.to_bits())
        } else {
            sums.gradients
        };
        State {
            weights: hash_u64(state.weights ^ hash_u64(gradients).rotate_left(9) ^ step.0),
            samples: state.samples + sums.samples,
            hash_sum: state.hash_sum.wrapping_add(sums.hash_sum),
            best: state.best,
        }
    }

    /// What the epoch took that is complete after so many steps.
    pub(crate) fn whole_epoch(&self, step: StepIndex) -> EpochSums {
        let (samples, hash_sum) = self.whole;
        let epoch = self.course.completed_epoch(step);
        EpochSums {
            epoch: epoch.expect("an epoch ends there"),
            samples,
            hash_sum,
        }
    }

    /// Whether a state took each sample of its epoch once.
    pub(crate) fn is_whole(&self, state: State) -> bool {
        (state.samples, state.hash_sum) == self.whole
    }

    /// A member's part of an evaluation.
    pub(crate) fn evaluation(&self, weights: u64, world: usize, rank: Rank) -> Sums {
        let own = part(TEST_SAMPLES, world as u64, rank.0.into());
        let right = own.clone().filter(|sample| is_right(weights, *sample));
        Sums {
            correct: right.count() as u64,
            samples: own.end - own.start,
            ..Sums::default()
        }
    }

    /// Test samples that a state tells right.
    pub(crate) fn correct(weights: u64) -> u64 {
        let all = (0..TEST_SAMPLES).filter(|sample| is_right(weights, *sample));
        all.count() as u64
    }

    /// The weights after each number of steps, if nothing disturbs the job.
    pub(crate) fn undisturbed(&self) -> Vec<u64> {
        let all: Vec<ShardIndex> = (0..self.cut.data_shards()).map(ShardIndex).collect();
        let mut state = self.beginning();
        let mut weights = vec![state.weights];
        for step in (0..self.total_steps().0).map(StepIndex) {
            let sums = self.contribution(state, step, &all, (Attempt::default(), Rank(0)));
            state = self.stepped(state, step, sums);
            weights.push(state.weights);
        }
        weights
    }
}

fn is_right(weights: u64, sample: u64) -> bool {
    hash_u64(weights ^ sample) & 1 == 1
}

/// Bytes that stand for a number where the protocol wants a digest.
pub(crate) fn digest<const BYTES: usize>(number: u64) -> [u8; BYTES] {
    let words = (0..).map(|word: u64| hash_u64(number ^ (word << 56)));
    let mut bytes = [0; BYTES];
    for (chunk, word) in bytes.chunks_mut(8).zip(words) {
        chunk.copy_from_slice(&word.to_le_bytes());
    }
    bytes
}

impl State {
    /// Of all that it holds.
    pub(crate) fn digest(self) -> [u8; 16] {
        let best = hash_u64(self.best.score << 32 | self.best.evaluations_since).rotate_left(13);
        digest(
            self.weights ^ hash_u64(self.samples) ^ hash_u64(self.hash_sum).rotate_left(7) ^ best,
        )
    }
}
