//! The peak of the activations in a step, and the cuts that make it least. Pure.
//!
//! While backward is at a call, memory holds the inputs of all segments up to its own, what that
//! segment has saved up to the call, and a gradient for each value that forward had alive there.

use std::ops::Range;

use super::thinned;
use crate::model::Trace;

/// More are no better, and planning takes their square.
const MAX_CUTS: usize = 256;
/// A plan may take this fraction more than the least memory, to compute less twice.
const SLACK_DIVISOR: u64 = 16;

/// Memory that one call made.
#[derive(Clone, Copy, Debug)]
struct Block {
    bytes: u64,
    made: usize,
    last_read: usize,
    first_saver: Option<usize>,
}

/// Those of one graph, for one size of batch.
pub(super) struct Activations {
    blocks: Vec<Block>,
    /// By call: the bytes that are alive while it runs.
    alive: Vec<u64>,
    /// By call: whether two values that it or later ones read share memory.
    has_views: Vec<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The calls after the last are not computed twice: backward begins with them.
    pub(super) segments: Vec<Range<usize>>,
    pub(super) peak: u64,
}

/// For each pair of cuts, the peak of the segment between them and what it leaves for later ones.
struct Costs {
    cuts: Vec<usize>,
    peaks: Vec<Vec<u64>>,
    kept: Vec<Vec<u64>>,
}

impl Activations {
    /// `scale` multiplies what depends on the batch.
    pub(super) fn new(trace: &Trace, scale: f64) -> Self {
        let calls = trace.last_reads.len();
        let (mut blocks, mut has_views) = (Vec::<Block>::new(), vec![false; calls + 1]);
        for event in &trace.events {
            let call = event.call;
            if event.storage == blocks.len() {
                let scale = if trace.reads_batch[call] { scale } else { 1.0 };
                blocks.push(Block {
                    bytes: (event.bytes as f64 * scale) as u64,
                    made: call,
                    last_read: call,
                    first_saver: None,
                });
            }
            let block = &mut blocks[event.storage];
            if event.is_saved {
                block.first_saver.get_or_insert(call);
            } else {
                let both_until = block.last_read.min(trace.last_reads[call]).max(call);
                has_views[call + 1..both_until + 1].fill(true);
                block.last_read = block.last_read.max(trace.last_reads[call]);
            }
        }
        let mut alive = vec![0; calls];
        for block in &blocks {
            let during = alive.iter_mut().take(block.last_read + 1).skip(block.made);
            during.for_each(|bytes| *bytes += block.bytes);
        }
        Self {
            blocks,
            alive,
            has_views,
        }
    }

    pub(super) fn calls(&self) -> usize {
        self.alive.len()
    }

    /// For what follows the last call, and is gone before backward goes on.
    pub(super) fn add_to_end(&mut self, bytes: u64) {
        if let Some(last) = self.alive.last_mut() {
            *last += bytes;
        }
    }

    pub(super) fn has_views_before(&self, call: usize) -> bool {
        self.has_views[call]
    }

    /// What is carried across a cut before this call.
    pub(super) fn bytes_before(&self, call: usize) -> u64 {
        self.alive_before(call).map(|block| block.bytes).sum()
    }

    /// By call, the bytes that it is the first to save, of those made from call `from` on.
    pub(super) fn saved(&self, from: usize) -> Vec<u64> {
        let mut saved = vec![0; self.calls()];
        for block in self.blocks.iter().filter(|block| block.made >= from) {
            if let Some(call) = block.first_saver {
                saved[call] += block.bytes;
            }
        }
        saved
    }

    pub(super) fn whole_peak(&self) -> u64 {
        self.plan(0..self.calls(), false).peak
    }

    /// For calls that have a device of their own.
    pub(super) fn plan(&self, calls: Range<usize>, recompute: bool) -> Plan {
        let inner = Vec::from_iter(calls.clone().skip(1).filter(|_| recompute));
        let inner = thinned(&inner, MAX_CUTS, |call| self.bytes_before(call));
        let costs = self.costs([vec![calls.start], inner, vec![calls.end]].concat());
        let whole = Plan {
            segments: Vec::new(),
            peak: costs.peaks[0][costs.cuts.len() - 1],
        };
        let (mut low, mut high) = (0, whole.peak);
        while low < high {
            let limit = low.midpoint(high);
            match costs.within(limit) {
                Some(_) => high = limit,
                None => low = limit + 1,
            }
        }
        let mut plan = costs.within(high + high / SLACK_DIVISOR).unwrap_or(whole);
        plan.peak += self.bytes_before(calls.start);
        plan
    }

    fn alive_before(&self, call: usize) -> impl Iterator<Item = &Block> {
        let blocks = self.blocks.iter();
        blocks.filter(move |block| block.made < call && call <= block.last_read)
    }

    fn costs(&self, cuts: Vec<usize>) -> Costs {
        let carried = Vec::from_iter(
            cuts.iter()
                .map(|cut| Vec::from_iter(self.alive_before(*cut))),
        );
        let (mut peaks, mut kept) = (Vec::new(), Vec::new());
        for &first in &cuts {
            let (saved, mut held, mut peak, mut call) = (self.saved(first), 0, 0, first);
            peaks.push(Vec::from_iter(cuts.iter().map(|end| {
                while call < *end {
                    held += saved[call];
                    peak = peak.max(held + self.alive[call]);
                    call += 1;
                }
                peak
            })));
            kept.push(Vec::from_iter(carried.iter().map(|blocks| {
                let own = blocks.iter().filter(|block| block.made >= first);
                own.map(|block| block.bytes).sum::<u64>()
            })));
        }
        Costs { cuts, peaks, kept }
    }
}

impl Costs {
    /// Of the plans within this limit, the one whose last segment begins first.
    fn within(&self, limit: u64) -> Option<Plan> {
        let last = self.cuts.len() - 1;
        // For each cut, the least that can be kept up to it, and the cut before it then.
        let mut best: Vec<Option<(u64, usize)>> = vec![Some((0, 0))];
        let fitting = |best: &[Option<(u64, usize)>], first: usize, end: usize| {
            let (kept, _) = best[first]?;
            (kept + self.peaks[first][end] <= limit).then_some(kept)
        };
        for end in 1..last {
            let way = |first| Some((fitting(&best, first, end)? + self.kept[first][end], first));
            let least = (0..end).filter_map(way).min();
            best.push(least);
        }
        let mut first = (0..last).find(|first| fitting(&best, *first, last).is_some())?;
        let (mut segments, mut peak, mut end) = (Vec::new(), 0, last);
        loop {
            let (kept, before) = best[first]?;
            peak = peak.max(kept + self.peaks[first][end]);
            if first == 0 {
                segments.reverse();
                return Some(Plan { segments, peak });
            }
            segments.push(self.cuts[before]..self.cuts[first]);
            (first, end) = (before, first);
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_torch::TraceEvent;

    use super::*;

    /// Each call makes 10 bytes from those of the one before, and saves its own.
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
    fn chain_needs_about_the_root_of_its_length() {
        let activations = Activations::new(&chain(100), 1.0);
        assert_eq!(activations.whole_peak(), 10 * (100 + 2));
        let Plan { segments, peak } = activations.plan(0..100, true);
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
    fn view_that_lives_beside_its_base_is_noted() {
        let mut trace = chain(4);
        trace.last_reads = vec![3, 2, 3, 4];
        trace.events.retain(|event| event.call < 2);
        trace.events.iter_mut().for_each(|event| event.storage = 0);
        let activations = Activations::new(&trace, 1.0);
        assert_eq!(
            [1, 2, 3].map(|call| activations.has_views_before(call)),
            [false, true, false]
        );
    }
}
