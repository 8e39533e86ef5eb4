//! Estimates a step's peak activation memory, and minimizes it by cutting the graph into segments
//! that the backward pass recomputes (activation checkpointing). Pure.
//!
//! When the backward pass reaches a call, memory holds the inputs of all segments up to the call's,
//! the tensors that this segment saved up to the call, and a gradient for each value that was live
//! there in the forward pass.

use std::ops::Range;

use super::thin_out;
use crate::model::Trace;

/// More cuts bring no gain, and planning time is quadratic in them.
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

/// Indexed by `[start cut][end cut]`: the segment's peak, and the bytes that it retains for later
/// segments.
struct Costs {
    cuts: Vec<usize>,
    peaks: Vec<Vec<u64>>,
    retained: Vec<Vec<u64>>,
}

impl Activations {
    /// `scale` multiplies the sizes that depend on the batch.
    pub(super) fn new(trace: &Trace, scale: f64) -> Self {
        let calls = trace.last_reads.len();
        let (mut blocks, mut has_aliases) = (Vec::<Block>::new(), vec![false; calls + 1]);
        for event in &trace.events {
            let call = event.call;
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
        let inner = Vec::from_iter(calls.clone().skip(1).filter(|_| recompute));
        let inner = thin_out(&inner, MAX_CUTS, |call| self.bytes_before(call));
        let costs = self.costs([vec![calls.start], inner, vec![calls.end]].concat());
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
        plan.peak += self.bytes_before(calls.start);
        plan
    }

    fn live_before(&self, call: usize) -> impl Iterator<Item = &Block> {
        let blocks = self.blocks.iter();
        blocks.filter(move |block| block.created_by < call && call <= block.last_read)
    }

    fn costs(&self, cuts: Vec<usize>) -> Costs {
        let carried = Vec::from_iter(
            cuts.iter()
                .map(|cut| Vec::from_iter(self.live_before(*cut))),
        );
        let (mut peaks, mut retained) = (Vec::new(), Vec::new());
        for &first in &cuts {
            let (saved, mut held, mut peak, mut call) = (self.saved_bytes(first), 0, 0, first);
            peaks.push(Vec::from_iter(cuts.iter().map(|end| {
                while call < *end {
                    held += saved[call];
                    peak = peak.max(held + self.live_bytes[call]);
                    call += 1;
                }
                peak
            })));
            retained.push(Vec::from_iter(carried.iter().map(|blocks| {
                let created_here = blocks.iter().filter(|block| block.created_by >= first);
                created_here.map(|block| block.bytes).sum::<u64>()
            })));
        }
        Costs {
            cuts,
            peaks,
            retained,
        }
    }
}

impl Costs {
    /// Of the plans that peak within `limit`, returns the one whose last segment starts earliest.
    fn plan_within(&self, limit: u64) -> Option<RecomputePlan> {
        let last = self.cuts.len() - 1;
        // Per cut: the minimum bytes retained up to it, and the previous cut that achieves this.
        let mut best: Vec<Option<(u64, usize)>> = vec![Some((0, 0))];
        let retained_if_fits = |best: &[Option<(u64, usize)>], first: usize, end: usize| {
            let (retained, _) = best[first]?;
            (retained + self.peaks[first][end] <= limit).then_some(retained)
        };
        for end in 1..last {
            let candidate = |first| {
                Some((
                    retained_if_fits(&best, first, end)? + self.retained[first][end],
                    first,
                ))
            };
            let cheapest = (0..end).filter_map(candidate).min();
            best.push(cheapest);
        }
        let mut first = (0..last).find(|first| retained_if_fits(&best, *first, last).is_some())?;
        let (mut segments, mut peak, mut end) = (Vec::new(), 0, last);
        loop {
            let (retained, previous) = best[first]?;
            peak = peak.max(retained + self.peaks[first][end]);
            if first == 0 {
                segments.reverse();
                return Some(RecomputePlan { segments, peak });
            }
            segments.push(self.cuts[previous]..self.cuts[first]);
            (first, end) = (previous, first);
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
