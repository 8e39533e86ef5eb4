//! An engine's view of its *group*, the workers (*members*) that train a job together: a sum over
//! all members.
//!
//! A *handover* is the transfer of the training state to a member that lacks it.

use std::time::Duration;

use convoy_collective::{Collective, CollectiveError};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Rank, ShardIndex};

use crate::EngineError;

/// Limits memory use, since every member holds several copies of the gathered data.
const MAX_GATHERED_BYTES: usize = 4 << 30;

/// A member's access to its group, for communication outside training steps.
pub struct Group<'a> {
    pub rank: Rank,
    pub world: u32,
    /// The data shards of this member.
    pub shards: &'a [ShardIndex],
    /// Adds up vectors of equal length over all members.
    pub sum: &'a dyn Fn(Vec<i64>) -> Result<Vec<i64>, CollectiveError>,
}

impl Group<'_> {
    /// Returns every member's `bytes`, in rank order. This is built on `sum`: each member fills its
    /// own section of a zeroed buffer, and the buffers are added up.
    pub fn all_gather(&self, bytes: &[u8]) -> Result<Vec<Vec<u8>>, EngineError> {
        let rank = self.rank.0 as usize;
        let mut lengths = vec![0; self.world as usize];
        lengths[rank] = bytes.len() as i64;
        let lengths = Vec::from_iter(
            (self.sum)(lengths)?
                .into_iter()
                .map(|length| length as usize),
        );
        let total = lengths.iter().copied().fold(0, usize::saturating_add);
        if total > MAX_GATHERED_BYTES {
            let headline = format!(
                "the metric states total {total} bytes, but workers can exchange at most \
                 {MAX_GATHERED_BYTES}"
            );
            let hint = "use fewer validation samples, or metrics that keep running sums instead \
                        of all predictions";
            let error = Diagnostic::error(Code::SCRIPT_CONTRACT, headline).hint(hint);
            return Err(EngineError::Script(error));
        }
        let mut words = vec![0_i64; total.div_ceil(size_of::<i64>())];
        let start: usize = lengths[..rank].iter().sum();
        bytemuck::cast_slice_mut(&mut words)[start..][..bytes.len()].copy_from_slice(bytes);
        let words = (self.sum)(words)?;
        let mut rest: &[u8] = bytemuck::cast_slice(&words);
        let parts = lengths
            .into_iter()
            .filter_map(|length| rest.split_off(..length));
        Ok(parts.map(<[u8]>::to_vec).collect())
    }
}

/// Times all-reduces of a buffer on a worker's device, for `convoy bench allreduce`.
pub trait AllreduceTimer {
    /// Adds up known values once, and returns how many sums are wrong.
    fn check(&mut self) -> Result<usize, CollectiveError>;

    /// Returns the total time of `iterations` all-reduces.
    fn time(&mut self, iterations: u64) -> Result<Duration, CollectiveError>;
}

/// Makes a timer with a buffer of this many floats.
pub type NewAllreduceTimer = Box<dyn Fn(&dyn Collective, usize) -> Box<dyn AllreduceTimer + '_>>;
