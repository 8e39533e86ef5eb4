//! Assigns each parameter an offset in the flat buffer, and groups parameters into buckets whose
//! gradients are all-reduced together.
//!
//! The layout depends only on the model and its stages (one stage per device). Parameters are laid
//! out by stage and in reverse, roughly the order in which the backward pass produces their
//! gradients. As in PyTorch's DDP, a bucket ends with the parameter that fills it, and the first
//! bucket is small so that communication starts early.
//!
//! The size of the later buckets depends on the device:
//!
//! - On CPUs, 4 MiB. The TCP ring already reaches full speed at 1 MiB, and small buckets shorten
//!   the last all-reduce, which can't overlap with the backward pass.
//! - On a single GPU, 25 MiB, as in DDP.
//! - With several stages, 4 MiB, because memory is tight.

use std::ops::Range;

/// Parameter alignment in elements: 64 bytes, a cache line and the widest SIMD vector.
const ALIGNMENT: usize = 16;
/// 1 MiB of f32.
const FIRST_BUCKET_ELEMENTS: usize = 1 << 18;
/// 4 MiB of f32.
pub const RING_BUCKET_ELEMENTS: usize = 4 << 18;
/// 25 MiB of f32.
pub const GPU_BUCKET_ELEMENTS: usize = 25 << 18;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketLayout {
    /// Where each parameter starts, in elements, by its index in the model.
    pub offsets: Vec<usize>,
    /// The bucket of each parameter, by its index in the model.
    pub bucket_of: Vec<usize>,
    /// The element range of each bucket; together they tile the flat buffer.
    pub buckets: Vec<Range<usize>>,
    /// Length of the flat buffer in elements, including padding.
    pub elements: usize,
    /// Parameter indexes sorted by stage. The buffer stores them in reverse.
    pub order: Vec<usize>,
    /// Each stage's range within `order`.
    pub stages: Vec<Range<usize>>,
}

impl BucketLayout {
    /// Computes the layout from each parameter's size and stage. The offsets do not depend on
    /// `bucket_elements`.
    pub fn new(parameter_elements: &[usize], stage_of: &[usize], bucket_elements: usize) -> Self {
        let mut order = Vec::from_iter(0..parameter_elements.len());
        order.sort_by_key(|index| stage_of[*index]);
        // The position in `order` of a stage's first parameter.
        let start = |stage: usize| order.partition_point(|index| stage_of[*index] < stage);
        let last_stage = stage_of.iter().max().copied().unwrap_or(0);
        let mut layout = Self {
            offsets: vec![0; order.len()],
            bucket_of: vec![0; order.len()],
            buckets: Vec::new(),
            elements: 0,
            stages: (0..=last_stage)
                .map(|stage| start(stage)..start(stage + 1))
                .collect(),
            order: order.clone(),
        };
        let mut bucket_start = 0;
        for (position, &index) in order.iter().enumerate().rev() {
            layout.offsets[index] = layout.elements;
            layout.bucket_of[index] = layout.buckets.len();
            // With several stages, an offset also selects the device. So even an empty parameter
            // takes space, or its offset could fall into the next stage.
            let min_elements = if last_stage > 0 { 1 } else { 0 };
            let elements = parameter_elements[index].max(min_elements);
            layout.elements += elements.next_multiple_of(ALIGNMENT);
            let limit = if layout.buckets.is_empty() {
                FIRST_BUCKET_ELEMENTS
            } else {
                bucket_elements
            };
            let length = layout.elements - bucket_start;
            // A bucket never spans two stages. The loop runs backwards, so a stage ends at its
            // first position.
            let ends_stage = position == layout.stages[stage_of[index]].start;
            if length >= limit || (ends_stage && length > 0) {
                layout.buckets.push(bucket_start..layout.elements);
                bucket_start = layout.elements;
            }
        }
        layout
    }

    /// The element range that holds these positions of [`BucketLayout::order`].
    pub fn span(&self, positions: &Range<usize>) -> Range<usize> {
        // The buffer is in reverse order, so a parameter ends where its predecessor starts.
        let end_of = |position: usize| match position.checked_sub(1) {
            Some(before) => self.offsets[self.order[before]],
            None => self.elements,
        };
        end_of(positions.end)..end_of(positions.start)
    }

    /// `(stage, length)` of each device's piece, in buffer order.
    pub fn pieces(&self) -> Vec<(usize, usize)> {
        let stages = self.stages.iter().enumerate().rev();
        stages
            .map(|(stage, positions)| (stage, self.span(positions).len()))
            .collect()
    }

    /// Each bucket's range within [`BucketLayout::order`].
    pub fn parameter_ranges(&self) -> Vec<Range<usize>> {
        // The buckets follow `order` in reverse, so the first bucket has the last positions.
        let mut end = self.bucket_of.len();
        let mut ranges = Vec::new();
        for count in self.parameters_per_bucket() {
            let start = end - count as usize;
            ranges.push(start..end);
            end = start;
        }
        ranges
    }

    /// How many parameters each bucket waits for.
    pub fn parameters_per_bucket(&self) -> Vec<u32> {
        let mut counts = vec![0; self.buckets.len()];
        for bucket in &self.bucket_of {
            counts[*bucket] += 1;
        }
        counts
    }
}

/// Intersects each range with `bounds`, and drops empty results.
pub fn clip_ranges(
    ranges: impl IntoIterator<Item = Range<usize>>,
    bounds: Range<usize>,
) -> impl Iterator<Item = Range<usize>> {
    let parts = ranges.into_iter();
    let parts = parts.map(move |range| range.start.max(bounds.start)..range.end.min(bounds.end));
    parts.filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_last_parameters_share_the_first_small_bucket() {
        let layout = BucketLayout::new(&[300_000, 200_000, 100_000], &[0; 3], RING_BUCKET_ELEMENTS);
        assert_eq!(layout.bucket_of, [1, 0, 0]);
        assert_eq!(layout.offsets, [300_000, 100_000, 0]);
        assert_eq!(layout.parameters_per_bucket(), [2, 1]);
    }

    #[test]
    fn large_parameter_closes_its_bucket() {
        let layout = BucketLayout::new(&[1_000, 800_000, 3_000], &[0; 3], RING_BUCKET_ELEMENTS);
        assert_eq!(layout.bucket_of, [1, 0, 0]);
        let layout = BucketLayout::new(&[10, 30_000_000, 10], &[0; 3], RING_BUCKET_ELEMENTS);
        assert_eq!(layout.bucket_of, [1, 0, 0]);
    }

    #[test]
    fn each_stage_has_a_piece_of_memory_and_no_bucket_spans_two() {
        let layout = BucketLayout::new(&[16, 32, 0, 48], &[1, 0, 1, 0], RING_BUCKET_ELEMENTS);
        assert_eq!(layout.order, [1, 3, 0, 2]);
        assert_eq!(layout.offsets, [16, 80, 0, 32]);
        assert_eq!(layout.pieces(), [(1, 32), (0, 80)]);
        assert_eq!(layout.buckets, [0..32, 32..112]);
    }

    proptest! {
        #[test]
        fn buckets_tile_the_memory_and_parameters_never_overlap(sizes in prop::collection::vec(1usize..900_000, 0..40)) {
            let layout = BucketLayout::new(&sizes, &[0; 40], RING_BUCKET_ELEMENTS);
            prop_assert_eq!(&layout.offsets, &BucketLayout::new(&sizes, &[0; 40], GPU_BUCKET_ELEMENTS).offsets);
            let mut end = 0;
            for bucket in &layout.buckets {
                prop_assert_eq!(bucket.start, end);
                end = bucket.end;
            }
            prop_assert_eq!(end, layout.elements);
            let mut spans: Vec<_> = layout.offsets.iter().zip(&sizes).map(|(o, s)| (*o, *o + *s)).collect();
            spans.sort_unstable();
            prop_assert!(spans.windows(2).all(|pair| pair[0].1 <= pair[1].0));
            for (index, offset) in layout.offsets.iter().enumerate() {
                let bucket = &layout.buckets[layout.bucket_of[index]];
                prop_assert!(offset % ALIGNMENT == 0 && bucket.start <= *offset && offset + sizes[index] <= bucket.end);
            }
        }
    }
}
