//! Picks evenly spaced examples, so that a large dataset need not be read in full.

/// The maximum number of images sampled from one candidate split of a dataset.
pub(crate) const MAX_EXAMPLES: usize = 2_000;

/// At most `count` of the indexes below `length`, spread evenly.
pub(crate) fn spread_indexes(length: usize, count: usize) -> impl Iterator<Item = usize> {
    let count = count.min(length);
    (0..count).map(move |index| index * length / count)
}

/// Returns at most `count` evenly spaced items.
pub(crate) fn sample_evenly<T>(items: &[T], count: usize) -> impl Iterator<Item = &T> {
    items.iter().step_by(items.len().div_ceil(count).max(1))
}

/// Samples a stream of unknown length evenly. It keeps runs of consecutive items rather than every
/// n-th one, because the rows for one image are adjacent, and splits or classes may alternate.
pub(crate) struct StreamSampler<T> {
    pub(crate) items: Vec<T>,
    pub(crate) offered: usize,
    /// One run in `stride` is kept.
    stride: usize,
}

impl<T> Default for StreamSampler<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            offered: 0,
            stride: 1,
        }
    }
}

impl<T> StreamSampler<T> {
    const RUN_LENGTH: usize = 25;

    pub(crate) fn offer(&mut self, item: impl FnOnce() -> T) {
        // When the sample is full, drop every other run and keep half as many runs from now on.
        if self.items.len() == 2 * MAX_EXAMPLES {
            let mut index = 0..;
            self.items.retain(|_| {
                index
                    .next()
                    .is_some_and(|index: usize| (index / Self::RUN_LENGTH).is_multiple_of(2))
            });
            self.stride *= 2;
        }
        if (self.offered / Self::RUN_LENGTH).is_multiple_of(self.stride) {
            self.items.push(item());
        }
        self.offered += 1;
    }
}
