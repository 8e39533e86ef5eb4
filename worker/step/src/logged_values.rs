//! Averages the values that a script logs over the data shards (parts of the batch) of a step. The
//! sums travel in the same all-reduce as the step's [counters](crate::counts).
//!
//! The members (workers) of a group share a list of names, which gives the order of the sums. A
//! step that logs a new name takes three extra all-reduces to extend the list.
//!
//! **Invariant:** the sums are integers, so no mean depends on which member has which shard.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::ShardIndex;
use convoy_common::logged_values::MAX_LOGGED_NAMES;

use crate::counts::{CONTROL_ELEMENTS, Counts};
use crate::reduce::ReduceError;

/// A value of 1.0 in fixed point. The resolution is about 1e-18.
const FIXED_ONE: f64 = (1_u64 << 60) as f64;
/// A value times its samples is clamped to this, which keeps the sum of all shards within i128.
const MAX_WEIGHTED_VALUE: f64 = 1e16;
/// Each i128 sum is split into three *limbs* of this many bits, so that adding them over all
/// members can't overflow an i64.
const LIMB_BITS: u32 = 42;
/// The words per name: three limbs, the sample count, and the count of non-finite values.
const SUM_WORDS: usize = 5;
/// Separates names in a broadcast. Names are printable, so they never contain it.
const SEPARATOR: &str = "\n";

/// Names with their values, in the order in which they were first logged.
pub type NamedValues = Vec<(String, f64)>;

/// Adds up vectors of equal length over all members.
pub type AllReduce<'a> = dyn Fn(Vec<i64>) -> Result<Vec<i64>, ReduceError> + 'a;

/// What one data shard has logged in a step.
#[derive(Clone, Debug)]
pub struct ShardValues {
    pub shard: ShardIndex,
    pub samples: u64,
    pub values: NamedValues,
}

/// The names that a group has agreed on. Each member must start with an empty list in each new
/// group.
#[derive(Debug)]
pub struct LoggedNames {
    names: Vec<String>,
    data_shards: u32,
}

impl LoggedNames {
    #[must_use]
    pub fn new(data_shards: u32) -> Self {
        Self {
            names: Vec::new(),
            data_shards,
        }
    }

    /// Returns the group's total of `counts`, and the mean of each value over the samples of the
    /// shards that logged it. All members call this together, each with its own `shards`.
    ///
    /// # Errors
    /// If the group fails.
    pub fn reduce(
        &mut self,
        counts: Counts,
        shards: &[ShardValues],
        all_reduce: &AllReduce<'_>,
    ) -> Result<(Counts, NamedValues), ReduceError> {
        loop {
            let has_new_names = shards.iter().any(|shard| !self.new_names(shard).is_empty());
            let mut words = counts.to_control().to_vec();
            words.push(has_new_names.into());
            for name in &self.names {
                words.extend(Sum::from_shards(name, shards).to_words());
            }
            // The word after the counters says whether any member has new names. If so, extend the
            // list and reduce again.
            let words = all_reduce(words)?;
            if words[CONTROL_ELEMENTS] == 0 {
                let means = self.means(&words[CONTROL_ELEMENTS + 1..]);
                return Ok((Counts::from_control(&words), means));
            }
            self.add_names_of_first_shard(shards, all_reduce)?;
        }
    }

    /// The first name in `shards` that was dropped because the list is full. Call after
    /// [`Self::reduce`].
    #[must_use]
    pub fn first_dropped<'a>(&self, shards: &'a [ShardValues]) -> Option<&'a str> {
        let mut names = shards.iter().flat_map(|shard| self.unknown_names(shard));
        names.next()
    }

    fn unknown_names<'a>(&self, shard: &'a ShardValues) -> impl Iterator<Item = &'a str> {
        let names = shard.values.iter().map(|(name, _)| name);
        let unknown = names.filter(|name| !self.names.contains(name));
        unknown.map(String::as_str)
    }

    /// Joins as many new names as fit in the list into one string.
    fn new_names(&self, shard: &ShardValues) -> String {
        let capacity = MAX_LOGGED_NAMES.saturating_sub(self.names.len());
        Vec::from_iter(self.unknown_names(shard).take(capacity)).join(SEPARATOR)
    }

    /// Extends the list with the new names of the lowest shard that has any. That shard's member
    /// broadcasts them through an all-reduce, one byte per word.
    fn add_names_of_first_shard(
        &mut self,
        shards: &[ShardValues],
        all_reduce: &AllReduce<'_>,
    ) -> Result<(), ReduceError> {
        // First, all members learn the byte length of each shard's new names. Only a shard's own
        // member fills in its entry, so the sum is that length.
        let mut lengths = vec![0; self.data_shards as usize];
        for shard in shards {
            lengths[shard.shard.0 as usize] = self.new_names(shard).len() as i64;
        }
        let lengths = all_reduce(lengths)?;
        let Some(first) = lengths.iter().position(|length| *length > 0) else {
            return Err(ReduceError(
                Diagnostic::bug("a worker logged new metrics but did not send their names")
                    .to_string(),
            ));
        };
        // Then the member that has shard `first` sends the bytes, and all others add zeros.
        let words = match shards.iter().find(|shard| shard.shard.0 as usize == first) {
            Some(own) => self.new_names(own).bytes().map(i64::from).collect(),
            None => vec![0; lengths[first] as usize],
        };
        let bytes = Vec::from_iter(all_reduce(words)?.into_iter().map(|word| word as u8));
        let text = String::from_utf8_lossy(&bytes);
        self.names.extend(text.split(SEPARATOR).map(str::to_owned));
        Ok(())
    }

    fn means(&self, words: &[i64]) -> NamedValues {
        let sums = words.as_chunks().0.iter().map(Sum::from_words);
        let named = self.names.iter().zip(sums);
        let logged = named.filter(|(_, sum)| sum.samples > 0);
        Vec::from_iter(logged.map(|(name, sum)| (name.clone(), sum.mean())))
    }
}

/// The values of one name, each weighted by the samples of its shard.
#[derive(Default)]
struct Sum {
    fixed: i128,
    samples: i64,
    not_finite: i64,
}

impl Sum {
    fn from_shards(name: &str, shards: &[ShardValues]) -> Self {
        let mut sum = Self::default();
        for shard in shards {
            if let Some((_, value)) = shard.values.iter().find(|(other, _)| other == name) {
                sum.add(*value, shard.samples);
            }
        }
        sum
    }

    fn add(&mut self, value: f64, samples: u64) {
        self.samples += samples.cast_signed();
        if value.is_finite() {
            let weighted = (value * samples as f64).clamp(-MAX_WEIGHTED_VALUE, MAX_WEIGHTED_VALUE);
            self.fixed += (weighted * FIXED_ONE).round_ties_even() as i128;
        } else {
            self.not_finite += 1;
        }
    }

    fn mean(&self) -> f64 {
        if self.not_finite > 0 {
            return f64::NAN;
        }
        self.fixed as f64 / FIXED_ONE / self.samples as f64
    }

    /// Splits the sum into words. Only the highest limb is signed.
    fn to_words(&self) -> [i64; SUM_WORDS] {
        let mask = (1 << LIMB_BITS) - 1;
        [
            (self.fixed & mask) as i64,
            ((self.fixed >> LIMB_BITS) & mask) as i64,
            (self.fixed >> (2 * LIMB_BITS)) as i64,
            self.samples,
            self.not_finite,
        ]
    }

    fn from_words(&[low, middle, high, samples, not_finite]: &[i64; SUM_WORDS]) -> Self {
        let upper = (i128::from(high) << LIMB_BITS) + i128::from(middle);
        Self {
            fixed: (upper << LIMB_BITS) + i128::from(low),
            samples,
            not_finite,
        }
    }
}

#[cfg(test)]
mod tests;
