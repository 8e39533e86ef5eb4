//! Estimates a step's peak activation memory, and minimizes it by cutting the graph into segments
//! that the backward pass recomputes (activation checkpointing). Pure.
//!
//! A graph is a list of operator *calls*. A *cut* is a position between two calls, and a *segment*
//! is the calls between two cuts. The forward pass keeps only the tensors that cross a cut, and the
//! backward pass recomputes the others one segment at a time. So when the backward pass reaches a
//! call, memory holds:
//!
//! 1. the tensors that cross the cuts before that call (*retained* bytes);
//! 2. the tensors that its segment has saved for the backward pass so far (*saved* bytes);
//! 3. a gradient for each tensor that was in use at that call (*live* bytes).

use std::ops::Range;

use super::subsample;
use crate::model::Trace;

/// Limits the candidate cuts. More bring no gain, and planning time is quadratic in their number.
const MAX_CUTS: usize = 256;
/// A plan may exceed the minimum memory by `1 / SLACK_DIVISOR` in order to recompute less.
const SLACK_DIVISOR: u64 = 16;

/// One allocation. All fields but `bytes` are call indexes.
#[derive(Clone, Copy, Debug)]
struct Block {
    bytes: u64,
    created_by: usize,
    last_read: usize,
    first_saved_by: Option<usize>,
}

/// The activations of one graph at one batch size.
pub(super) struct Activations {
    blocks: Vec<Block>,
    /// Per call, the bytes that are live while it runs.
    live_bytes: Vec<u64>,
    /// Per call, whether two values read by this or later calls share memory.
    has_aliases: Vec<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecomputePlan {
    /// Calls after the last segment are not recomputed, since the backward pass starts with them.
    pub(super) segments: Vec<Range<usize>>,
    pub(super) peak: u64,
}

/// The memory cost of every possible segment. Both tables are indexed by the positions in `cuts` of
/// the segment's start and end.
struct SegmentCosts {
    /// The candidate cuts as call indexes, ascending, including the start and end of the stage.
    cuts: Vec<usize>,
    /// The maximum of saved plus live bytes within the segment.
    peaks: Vec<Vec<u64>>,
    /// The bytes that the segment creates and that cross its end.
    retained: Vec<Vec<u64>>,
}

/// The cheapest way to divide the calls before some cut into segments.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix {
    /// The total retained by those segments.
    retained: u64,
    /// The position in `cuts` at which the last of them starts.
    previous_cut: usize,
}

impl Activations {
    /// `scale` multiplies the sizes that depend on the batch.
    pub(super) fn new(trace: &Trace, scale: f64) -> Self {
        let calls = trace.last_reads.len();
        let (mut blocks, mut has_aliases) = (Vec::<Block>::new(), vec![false; calls + 1]);
        for event in &trace.events {
            let call = event.call;
            // Storages are numbered in order of allocation, so this one is new.
            if event.storage == blocks.len() {
                let scale = if trace.reads_batch[call] { scale } else { 1.0 };
                blocks.push(Block {
                    bytes: (event.bytes as f64 * scale) as u64,
                    created_by: call,
                    last_read: call,
                    first_saved_by: None,
                });
            }
            let block = &mut blocks[event.storage];
            if event.is_saved {
                block.first_saved_by.get_or_insert(call);
            } else {
                // The call's result is this block. If an earlier result in the same block is still
                // to be read, the two alias each other until one of them is dead.
                let overlap_end = block.last_read.min(trace.last_reads[call]).max(call);
                has_aliases[call + 1..overlap_end + 1].fill(true);
                block.last_read = block.last_read.max(trace.last_reads[call]);
            }
        }
        let mut live_bytes = vec![0; calls];
        for block in &blocks {
            let lifetime = live_bytes
                .iter_mut()
                .take(block.last_read + 1)
                .skip(block.created_by);
            lifetime.for_each(|bytes| *bytes += block.bytes);
        }
        Self {
            blocks,
            live_bytes,
            has_aliases,
        }
    }

    pub(super) fn call_count(&self) -> usize {
        self.live_bytes.len()
    }

    /// Accounts for memory that is needed after the last call and freed before the backward pass
    /// moves on.
    pub(super) fn add_to_end(&mut self, bytes: u64) {
        if let Some(last) = self.live_bytes.last_mut() {
            *last += bytes;
        }
    }

    pub(super) fn has_aliases_before(&self, call: usize) -> bool {
        self.has_aliases[call]
    }

    /// The bytes that are live across a cut before `call`.
    pub(super) fn bytes_before(&self, call: usize) -> u64 {
        self.live_before(call).map(|block| block.bytes).sum()
    }

    /// Per call, the bytes that it is the first to save. Counts only blocks created at call `from`
    /// or later.
    pub(super) fn saved_bytes(&self, from: usize) -> Vec<u64> {
        let mut saved = vec![0; self.call_count()];
        for block in self.blocks.iter().filter(|block| block.created_by >= from) {
            if let Some(call) = block.first_saved_by {
                saved[call] += block.bytes;
            }
        }
        saved
    }

    pub(super) fn peak_without_recompute(&self) -> u64 {
        self.plan(0..self.call_count(), false).peak
    }

    /// Plans the `calls` of one stage, which has a device to itself.
    pub(super) fn plan(&self, calls: Range<usize>, recompute: bool) -> RecomputePlan {
        // Without recomputation there are no inner cuts, so the stage is a single segment.
        let inner = if recompute {
            Vec::from_iter(calls.start + 1..calls.end)
        } else {
            Vec::new()
        };
        let inner = subsample(&inner, MAX_CUTS, |call| self.bytes_before(call));
        let costs = self.segment_costs([vec![calls.start], inner, vec![calls.end]].concat());
        let uncut = RecomputePlan {
            segments: Vec::new(),
            peak: costs.peaks[0][costs.cuts.len() - 1],
        };
        // Binary search for the smallest feasible peak.
        let (mut low, mut high) = (0, uncut.peak);
        while low < high {
            let limit = low.midpoint(high);
            match costs.plan_within(limit) {
                Some(_) => high = limit,
                None => low = limit + 1,
            }
        }
        let mut plan = costs
            .plan_within(high + high / SLACK_DIVISOR)
            .unwrap_or(uncut);
        // The stage's inputs stay in memory throughout.
        plan.peak += self.bytes_before(calls.start);
        plan
    }

    fn live_before(&self, call: usize) -> impl Iterator<Item = &Block> {
        let blocks = self.blocks.iter();
        blocks.filter(move |block| block.created_by < call && call <= block.last_read)
    }

    fn segment_costs(&self, cuts: Vec<usize>) -> SegmentCosts {
        let crossing: Vec<Vec<&Block>> = cuts
            .iter()
            .map(|cut| self.live_before(*cut).collect())
            .collect();
        let (mut peaks, mut retained) = (Vec::new(), Vec::new());
        for &start in &cuts {
            peaks.push(self.segment_peaks(start, &cuts));
            let created_since_start = |blocks: &Vec<&Block>| -> u64 {
                let blocks = blocks.iter().filter(|block| block.created_by >= start);
                blocks.map(|block| block.bytes).sum()
            };
            retained.push(crossing.iter().map(created_since_start).collect());
        }
        SegmentCosts {
            cuts,
            peaks,
            retained,
        }
    }

    /// The peak of the segment from `start` to each of the ascending `ends`.
    fn segment_peaks(&self, start: usize, ends: &[usize]) -> Vec<u64> {
        let saved_by_call = self.saved_bytes(start);
        let (mut saved, mut peak, mut call) = (0, 0, start);
        let mut peaks = Vec::new();
        for &end in ends {
            while call < end {
                saved += saved_by_call[call];
                peak = peak.max(saved + self.live_bytes[call]);
                call += 1;
            }
            peaks.push(peak);
        }
        peaks
    }
}

impl SegmentCosts {
    /// Of the plans that peak within `limit`, returns the one whose last segment starts earliest,
    /// which recomputes the least.
    fn plan_within(&self, limit: u64) -> Option<RecomputePlan> {
        let last = self.cuts.len() - 1;
        // In this function, `start`, `end` and `last` are positions in `cuts`, not call indexes.
        // The bytes retained before `start`, if a segment from there to `end` stays within `limit`.
        let retained_if_fits = |best: &[Option<Prefix>], start: usize, end: usize| {
            let retained = best[start]?.retained;
            (retained + self.peaks[start][end] <= limit).then_some(retained)
        };

        // Dynamic programming: `best[cut]` is `None` if no segments up to that cut fit.
        let mut best = vec![Some(Prefix::default())];
        #[expect(
            clippy::needless_range_loop,
            reason = "`end` indexes a different row for each start"
        )]
        for end in 1..last {
            let extend = |start| {
                Some(Prefix {
                    retained: retained_if_fits(&best, start, end)? + self.retained[start][end],
                    previous_cut: start,
                })
            };
            // `Prefix` is ordered by its first field, so this picks the fewest retained bytes.
            let cheapest = (0..end).filter_map(extend).min();
            best.push(cheapest);
        }

        // The last segment starts at the earliest cut from which the rest fits. It is not
        // recomputed, so it is not listed. Follow the chosen cuts back from there to the first
        // segment.
        let mut start = (0..last).find(|start| retained_if_fits(&best, *start, last).is_some())?;
        let (mut segments, mut peak, mut end) = (Vec::new(), 0, last);
        loop {
            let prefix = best[start]?;
            peak = peak.max(prefix.retained + self.peaks[start][end]);
            if start == 0 {
                segments.reverse();
                return Some(RecomputePlan { segments, peak });
            }
            segments.push(self.cuts[prefix.previous_cut]..self.cuts[start]);
            (start, end) = (prefix.previous_cut, start);
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_torch::TraceEvent;

    use super::*;

    /// Each call computes 10 bytes from the previous result, and saves its own result.
    fn chain(calls: usize) -> Trace {
        let events = (0..calls).flat_map(|call| {
            [true, false].map(|is_saved| TraceEvent {
                call,
                is_saved,
                storage: call,
                bytes: 10,
            })
        });
        Trace {
            events: events.collect(),
            last_reads: (1..=calls).collect(),
            reads_batch: vec![true; calls],
        }
    }

    #[test]
    fn recomputed_chain_needs_about_the_square_root_of_its_length() {
        let activations = Activations::new(&chain(100), 1.0);
        assert_eq!(activations.peak_without_recompute(), 10 * (100 + 2));
        let RecomputePlan { segments, peak } = activations.plan(0..100, true);
        assert!((150..=180).contains(&peak), "{peak}");
        assert_eq!(segments[0].start, 0);
        assert!(segments.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert!(segments.last().unwrap().end < 100);
    }

    #[test]
    fn stage_counts_its_own_calls_and_its_input_and_grows_with_the_batch() {
        let plan = Activations::new(&chain(100), 3.0).plan(90..100, false);
        assert_eq!(plan.peak, 30 * (10 + 2 + 1));
        assert!(plan.segments.is_empty());
    }

    #[test]
    fn view_live_together_with_its_base_is_detected() {
        let mut trace = chain(4);
        trace.last_reads = vec![3, 2, 3, 4];
        trace.events.retain(|event| event.call < 2);
        trace.events.iter_mut().for_each(|event| event.storage = 0);
        let activations = Activations::new(&trace, 1.0);
        assert_eq!(
            [1, 2, 3].map(|call| activations.has_aliases_before(call)),
            [false, true, false]
        );
    }
}
