//! Skips the all-reduce of *idle* gradient buckets: groups of parameters of which none has a
//! gradient, such as those of a frozen backbone.
//!
//! A script may unfreeze a layer at any time, so a step can't know in advance which buckets are
//! idle. It assumes the same ones as in the previous *run* (one attempt at a step). If a skipped
//! bucket turns out to have a gradient, it is reduced late.
//!
//! **Invariant:** all workers agree on the idle buckets, because they derive them only from
//! all-reduced values.

pub(crate) struct IdleBuckets {
    /// The parameter indexes in each bucket.
    members: Vec<Vec<usize>>,
    idle: Vec<usize>,
}

impl IdleBuckets {
    /// Only the buckets in `members` can become idle.
    pub(crate) fn new(members: Vec<Vec<usize>>) -> Self {
        let idle = Vec::new();
        Self { members, idle }
    }

    pub(crate) fn current(&self) -> &[usize] {
        &self.idle
    }

    /// Marks all buckets as active. Call for each new group, since new workers have no previous
    /// run.
    pub(crate) fn reset(&mut self) {
        self.idle.clear();
    }

    /// The buckets that were skipped although some worker has a gradient for them.
    pub(crate) fn resumed(&self, magnitudes: &[i32]) -> Vec<usize> {
        let mut resumed = self.idle.clone();
        resumed.retain(|bucket| self.has_gradient(*bucket, magnitudes));
        resumed
    }

    /// Recomputes the idle buckets. Call after a run, with its all-reduced gradient magnitudes.
    pub(crate) fn update(&mut self, magnitudes: &[i32]) {
        let buckets = 0..self.members.len();
        self.idle =
            Vec::from_iter(buckets.filter(|bucket| !self.has_gradient(*bucket, magnitudes)));
    }

    /// Whether any parameter of `bucket` has a gradient. A missing gradient has a negative
    /// magnitude.
    fn has_gradient(&self, bucket: usize, magnitudes: &[i32]) -> bool {
        let mut parameters = self.members[bucket].iter();
        parameters.any(|parameter| magnitudes[*parameter] >= 0)
    }
}
