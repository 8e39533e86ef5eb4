//! A self-test for a new collective: all-reduces known values and checks the sums before training
//! depends on it.

use std::sync::Arc;

use convoy_common::ids::Rank;

use crate::buffer::HostBuffer;
use crate::collective::{Collective, OpTag, ReadyEvent};
use crate::element::ReduceOp;
use crate::error::{CollectiveError, Failure};

/// Enough to give every rank of any likely ring some elements to reduce. Not a round number, so
/// that an uneven split is tested too.
const ELEMENTS: usize = 4_099;

/// The tag of operations that belong to no step. Callers number their own phases from 0.
pub(crate) const NO_STEP_TAG: OpTag = OpTag {
    generation: 0,
    step: 0,
    phase: u8::MAX,
    bucket: u32::MAX,
};

/// All-reduces values whose sums every rank can compute. `generation` only tags the operation and
/// must be the same on all ranks.
///
/// # Errors
/// [`Failure::WrongChecksum`], or the error that broke the collective.
pub fn verify(collective: &dyn Collective, generation: u64) -> Result<(), CollectiveError> {
    let buffer = Arc::new(HostBuffer::new(contributions(collective.rank())));
    let tag = OpTag {
        generation,
        ..NO_STEP_TAG
    };
    let ticket = collective.submit(buffer.clone(), ReduceOp::Sum, tag, ReadyEvent::Immediate)?;
    collective.wait(ticket)?;
    check(collective.world(), &buffer.values())
}

/// The test values of `rank`.
pub(crate) fn contributions(rank: Rank) -> Vec<i64> {
    let values = (0..ELEMENTS).map(|index| contribution(rank.0, index));
    values.collect()
}

/// Checks that `values` are the sums of the test values of `world` ranks.
pub(crate) fn check(world: u32, values: &[i64]) -> Result<(), CollectiveError> {
    for (index, got) in values.iter().copied().enumerate() {
        let expected = (0..world)
            .map(|rank| contribution(rank, index))
            .fold(0, i64::wrapping_add);
        if got != expected {
            return Err(Failure::WrongChecksum {
                world,
                index,
                got,
                expected,
            }
            .into());
        }
    }
    Ok(())
}

/// A value that differs for each rank and element, so that misplaced data is detected.
fn contribution(rank: u32, index: usize) -> i64 {
    let mixed = convoy_common::order::mix((u64::from(rank) << 32) | index as u64);
    mixed.cast_signed()
}
