//! How many of a job's workers compute, and how many are spares.
//!
//! Each batch is split into a fixed number of *data shards*, which the workers share. A *spare* is
//! a worker that owns no data shard. It takes part in every all-reduce and applies every update, so
//! it can take over shards without receiving the state first.

use convoy_common::ids::WorkerId;

use super::Job;
use crate::records::Member;
use crate::text::saturating_u32;

impl Member {
    #[must_use]
    pub fn is_spare(&self) -> bool {
        self.shards.is_empty()
    }
}

impl Job {
    /// The members that own data shards.
    pub fn active_members(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| !member.is_spare())
    }

    /// The smallest number of workers whose steps are as fast as with `size` workers. The result is
    /// below the requested minimum only if `size` is too.
    #[must_use]
    pub fn useful_size(&self, size: u32) -> u32 {
        let size = size.min(self.max_workers);
        let smallest = self.smallest_size_as_fast_as(size);
        let requested = self.worker_range().min_workers();
        match size >= requested {
            true => smallest.max(requested),
            false => smallest,
        }
    }

    /// Like [`Self::useful_size`], but regardless of the requested range.
    pub(crate) fn smallest_size_as_fast_as(&self, size: u32) -> u32 {
        let shards = self.spec.bounds().data_shards;
        // E.g. with 8 shards and 5 workers, some worker has 2 shards, so 4 workers are as fast.
        let smallest = shards.div_ceil(shards.div_ceil(size.max(1)));
        smallest.max(self.min_members()).min(size)
    }

    /// How many workers own data shards once all are present. The rest of [`Self::size`] are
    /// spares.
    #[must_use]
    pub fn active_size(&self) -> u32 {
        self.useful_size(self.size())
    }

    /// The workers that wait to be replaced because they are slow.
    pub fn slow_workers(&self) -> impl Iterator<Item = WorkerId> {
        let slow = self.current_workers().filter(|(_, worker)| worker.is_slow);
        slow.map(|(id, _)| *id)
    }

    /// The spares that the spec asks for, plus one to take over from each slow worker.
    pub(crate) fn wanted_spares(&self) -> u32 {
        self.spec.spares() + saturating_u32(self.slow_workers().count())
    }

    /// The limit of [`Self::size`].
    #[must_use]
    pub fn max_size(&self) -> u32 {
        self.max_workers + self.wanted_spares()
    }
}
