//! Timed all-reduces as nccl-tests has them: in place, sums of f32, one after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_collective::{Collective, CollectiveError, OpTag, ReadyEvent, ReduceOp, SharedBuffer};
use convoy_torch::{DeviceType, FlatBuffer};
use tch::Kind;

use crate::replica::Lent;

/// Whole numbers up to this are exact in f32, so their sums don't depend on the order.
const MAX_EXACT: u64 = 1 << 24;
/// Of the values of the check, unless so many members would make their sums inexact.
const CHECK_RANGE: u64 = 1 << 16;
/// Timed values start this small: sums of sums stay finite for long, and an infinity costs no more.
const SMALL: f32 = 1e-30;

/// A buffer where the member computes, and the group that adds it up.
pub(crate) struct Sums<'g> {
    group: &'g dyn Collective,
    buffer: FlatBuffer,
    done: u64,
}

impl<'g> Sums<'g> {
    pub(crate) fn new(group: &'g dyn Collective, processor: DeviceType, elements: usize) -> Self {
        Self {
            group,
            buffer: FlatBuffer::zeros_on(processor, elements, Kind::Float),
            done: 0,
        }
    }

    /// Adds up known values once, and returns how many sums are wrong.
    pub(crate) fn check(&mut self) -> Result<usize, CollectiveError> {
        let (rank, world, all) = (
            self.group.rank().0,
            self.group.world(),
            0..self.buffer.len(),
        );
        self.buffer.write(all.clone(), |values: &mut [f32]| {
            for (index, own) in values.iter_mut().enumerate() {
                *own = value(rank, world, index);
            }
        });
        self.time(1)?;
        let wrong = self
            .buffer
            .read(all.clone(), |sums| count_wrong(sums, world));
        self.buffer
            .write(all, |values: &mut [f32]| values.fill(SMALL));
        Ok(wrong)
    }

    /// How long this many all-reduces take in all.
    pub(crate) fn time(&mut self, iterations: u64) -> Result<Duration, CollectiveError> {
        let region = self.buffer.region(0..self.buffer.len());
        let lent: Arc<dyn SharedBuffer> = Arc::new(Lent(Arc::clone(&region)));
        region.lend();
        let start = Instant::now();
        let summed = (0..iterations).try_for_each(|_| {
            let tag = OpTag {
                step: self.done,
                ..OpTag::default()
            };
            self.done += 1;
            let (group, lent) = (self.group, Arc::clone(&lent));
            group.wait(group.submit(lent, ReduceOp::Sum, tag, ReadyEvent::Queued)?)
        });
        region.take_back();
        summed.map(|()| start.elapsed())
    }
}

/// What `rank` puts at `index`; the Python contender puts the same.
fn value(rank: u32, world: u32, index: usize) -> f32 {
    let range = CHECK_RANGE.min(MAX_EXACT / u64::from(world));
    ((index as u64 * 31 + u64::from(rank) * 977) % range) as f32
}

fn count_wrong(sums: &[f32], world: u32) -> usize {
    // The values repeat, so the time does not grow with the product of size and members.
    let period = CHECK_RANGE.min(MAX_EXACT / u64::from(world)) as usize;
    let exact = |index| {
        (0..world)
            .map(|rank| value(rank, world, index))
            .sum::<f32>()
    };
    let exact = Vec::from_iter((0..period.min(sums.len())).map(exact));
    let pairs = sums.iter().zip(exact.iter().cycle());
    pairs.filter(|(sum, exact)| sum != exact).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_and_a_wrong_one_is_counted() {
        for (world, elements) in [(4, 70_000), (1_000, 100)] {
            let sum = |index| (0..world).rev().map(|rank| value(rank, world, index)).sum();
            let mut sums: Vec<f32> = (0..elements).map(sum).collect();
            assert!(sums.iter().all(|sum| *sum < MAX_EXACT as f32));
            assert_eq!(count_wrong(&sums, world), 0);
            sums[elements - 1] += 1.0;
            assert_eq!(count_wrong(&sums, world), 1);
        }
    }
}
