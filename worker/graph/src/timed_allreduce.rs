//! Times all-reduces in the style of nccl-tests: back-to-back, in-place sums of f32.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_collective::{Collective, CollectiveError, OpTag, ReadyEvent, ReduceOp};
use convoy_engine::AllreduceTimer;
use convoy_torch::{DeviceType, FlatBuffer};
use tch::Kind;

use crate::regions::shared;

/// Integers up to this are exact in f32, so their sums don't depend on the order.
const MAX_EXACT: u64 = 1 << 24;
/// The range of the values in the correctness check. Large groups use less, to keep the sums exact.
const CHECK_RANGE: u64 = 1 << 16;
/// The value that fills the buffer during timing. It is tiny, so that repeated sums stay finite for
/// a long time, although infinities would be no slower.
const INITIAL_VALUE: f32 = 1e-30;

/// A buffer on this member's device, and the group that reduces it.
pub struct AllreduceBench<'g> {
    group: &'g dyn Collective,
    buffer: FlatBuffer,
    buckets: usize,
    completed: u64,
}

impl<'g> AllreduceBench<'g> {
    pub fn new(group: &'g dyn Collective, device_type: DeviceType, elements: usize) -> Self {
        Self {
            group,
            buffer: FlatBuffer::zeros_on(device_type, elements, Kind::Float),
            buckets: 1,
            completed: 0,
        }
    }

    /// Cuts the buffer into this many all-reduces, which are queued together as in a step.
    #[must_use]
    pub fn with_buckets(self, buckets: NonZeroUsize) -> Self {
        let buckets = buckets.get();
        Self { buckets, ..self }
    }
}

impl AllreduceTimer for AllreduceBench<'_> {
    fn check(&mut self) -> Result<usize, CollectiveError> {
        let (rank, world_size, range) = (
            self.group.rank().0,
            self.group.world(),
            0..self.buffer.len(),
        );
        self.buffer.write(range.clone(), |values: &mut [f32]| {
            for (index, element) in values.iter_mut().enumerate() {
                *element = test_value(rank, world_size, index);
            }
        });
        // Run one all-reduce for its sums; the time is not needed.
        self.time(1)?;
        let mismatches = self
            .buffer
            .read(range.clone(), |sums| count_mismatches(sums, world_size));
        self.buffer
            .write(range, |values: &mut [f32]| values.fill(INITIAL_VALUE));
        Ok(mismatches)
    }

    fn time(&mut self, iterations: u64) -> Result<Duration, CollectiveError> {
        let start_of = |bucket| bucket * self.buffer.len() / self.buckets;
        let region = |bucket| self.buffer.region(start_of(bucket)..start_of(bucket + 1));
        let regions = Vec::from_iter((0..self.buckets).map(region));
        let buffers = Vec::from_iter(regions.iter().map(shared));
        let (group, mut tickets) = (self.group, Vec::with_capacity(self.buckets));
        regions.iter().for_each(|region| region.lend());
        let start = Instant::now();
        let result = (0..iterations).try_for_each(|_| {
            for (bucket, buffer) in (0..).zip(&buffers) {
                let tag = OpTag {
                    step: self.completed,
                    bucket,
                    ..OpTag::default()
                };
                tickets.push(group.submit(
                    Arc::clone(buffer),
                    ReduceOp::Sum,
                    tag,
                    ReadyEvent::Queued,
                ));
            }
            self.completed += 1;
            // Wait for all operations even after an error, since they use the buffer until they
            // finish.
            let results = tickets.drain(..).map(|ticket| group.wait(ticket?));
            results.reduce(Result::and).unwrap_or(Ok(()))
        });
        regions.iter().for_each(|region| region.take_back());
        result.map(|()| start.elapsed())
    }
}

/// The test value of `rank` at `index`. The Python baseline uses the same formula.
fn test_value(rank: u32, world_size: u32, index: usize) -> f32 {
    let range = CHECK_RANGE.min(MAX_EXACT / u64::from(world_size));
    // The factors are arbitrary primes that make ranks and neighbouring elements differ.
    ((index as u64 * 31 + u64::from(rank) * 977) % range) as f32
}

fn count_mismatches(sums: &[f32], world_size: u32) -> usize {
    // The values are periodic, so only one period of expected sums is computed.
    let period = CHECK_RANGE.min(MAX_EXACT / u64::from(world_size)) as usize;
    let expected_sum = |index| {
        (0..world_size)
            .map(|rank| test_value(rank, world_size, index))
            .sum::<f32>()
    };
    let expected = Vec::from_iter((0..period.min(sums.len())).map(expected_sum));
    let pairs = sums.iter().zip(expected.iter().cycle());
    pairs.filter(|(sum, expected)| sum != expected).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_and_a_wrong_one_is_counted() {
        for (world_size, elements) in [(4, 70_000), (1_000, 100)] {
            let sum = |index| {
                (0..world_size)
                    .rev()
                    .map(|rank| test_value(rank, world_size, index))
                    .sum()
            };
            let mut sums: Vec<f32> = (0..elements).map(sum).collect();
            assert!(sums.iter().all(|sum| *sum < MAX_EXACT as f32));
            assert_eq!(count_mismatches(&sums, world_size), 0);
            sums[elements - 1] += 1.0;
            assert_eq!(count_mismatches(&sums, world_size), 1);
        }
    }
}
