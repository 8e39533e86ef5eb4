//! Detects stragglers: measures each worker's time per data shard (its part of a batch) over
//! consecutive time windows, and tracks which workers stay slow. This module does no I/O.
//!
//! Workers report running *totals* of compute time and computed shards. The time excludes waits for
//! other workers, so a slow network link doesn't make a worker a straggler. It includes waits for
//! data, which one node's disk or CPUs may cause, but see [`ActivityTracker::min_shard_us`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::balance::{STRAGGLER_RATIO, ShardAssignment};
use convoy_common::ids::{Generation, ShardIndex, StepIndex, WorkerRef};
use convoy_state_machine::command::{SlowWorker, Slowness};
use convoy_state_machine::job::Job;
use convoy_state_machine::records::Member;
use convoy_state_machine::time::MonotonicTime;

use crate::leader::jobs::activity::{Activity, ActivityTracker};

/// A window must be long enough to average out bursts. It also spans several steps, so that a
/// single long step affects only one window.
const MIN_WINDOW_MS: u64 = 5_000;
const MIN_WINDOW_STEPS: u64 = 3;

/// A window in which a worker is slow adds one to its score, and any other window subtracts one.
/// The warning starts at this score, and ends at 0.
const WARNING_SCORE: u32 = 2;
/// The highest score, at which a worker may be replaced.
const REPLACEMENT_SCORE: u32 = 3;

/// If the slowness outlasts this many replacements, the workers are not its cause. The limit is two
/// because the first replacement may land on a node that is slow too.
const MAX_REPLACEMENTS: u32 = 2;
/// A replacement has helped once its data shards were not slow for this many windows.
const RECOVERY_WINDOWS: u32 = 12;

#[derive(Debug, Default)]
pub(in crate::leader::jobs) struct StragglerDetector {
    window_start: Option<(MonotonicTime, StepIndex)>,
    /// Each worker's activity at `window_start`.
    baselines: BTreeMap<WorkerRef, Activity>,
    suspects: BTreeMap<WorkerRef, Suspect>,
    /// The data shards whose owners were replaced, until the replacement proves to have helped.
    replaced_shards: BTreeMap<ShardIndex, ReplacedShard>,
    /// How often workers were replaced that mostly waited for data. Never reset: a slow store
    /// delays one worker after another, so each replacement would seem to help.
    data_replacements: u32,
}

#[derive(Debug)]
struct Suspect {
    score: u32,
    /// Measured in the worker's latest slow window.
    slowness: Slowness,
    is_reported: bool,
    /// Why the worker is not being replaced.
    keep_reason: Option<&'static str>,
}

#[derive(Debug, Default)]
struct ReplacedShard {
    replacements: u32,
    windows_since_slow: u32,
}

/// The measurements of one window.
pub(super) struct Window<'a> {
    /// One for each measured owner of data shards, slowest first.
    timings: Vec<Timing<'a>>,
    /// The owners whose totals stood still, e.g. while they filled a cache. They are not judged.
    unmeasured: Vec<&'a Member>,
    median_us: u64,
    /// The job's generation at the end of the window.
    generation: Generation,
    /// The wall time of a step.
    step_us: u64,
}

struct Timing<'a> {
    member: &'a Member,
    shard_us: u64,
    /// The part of `shard_us` spent waiting for data, over recent steps.
    data_us: u64,
    /// The generation in which the measurement began.
    since: Generation,
}

/// The time per data shard between two reports; `None` if the totals stood still.
fn shard_us_between(start: &Activity, end: &Activity) -> Option<u64> {
    let shards = end.computed_shards.checked_sub(start.computed_shards)?;
    let compute_us = end.compute_us.checked_sub(start.compute_us)?;
    Some(compute_us.checked_div(shards)?.max(1))
}

impl Window<'_> {
    /// The workers that are much slower than the median. They are a prefix of `timings`, so their
    /// indexes are the same in both.
    fn slow(&self) -> impl Iterator<Item = &Timing<'_>> {
        let limit_us = self.median_us as f64 * STRAGGLER_RATIO;
        self.timings
            .iter()
            .take_while(move |timing| timing.shard_us as f64 >= limit_us)
    }

    /// Whether waiting for data explains most of a slow worker's delay.
    fn waits_for_data(&self, timing: &Timing<'_>) -> bool {
        timing.data_us > (timing.shard_us - self.median_us) / 2
    }

    fn slowness(&self, timing: &Timing<'_>, is_replaced: bool) -> Slowness {
        Slowness {
            shard_us: timing.shard_us,
            median_us: self.median_us,
            is_replaced,
            waits_for_data: self.waits_for_data(timing),
        }
    }

    fn finding(&self, timing: &Timing<'_>, is_replaced: bool) -> SlowWorker {
        SlowWorker {
            worker: timing.member.worker.clone(),
            slowness: Some(self.slowness(timing, is_replaced)),
        }
    }

    /// The expected wall time of a step if workers of median speed took over from those at the
    /// indexes `replaced`, and the data shards were rebalanced.
    pub(super) fn step_us_without(&self, replaced: &[usize]) -> u64 {
        let measured = self
            .timings
            .iter()
            .map(|timing| (timing.member.shards.len() as u32, timing.shard_us));
        let (shards, mut times): (Vec<u32>, Vec<u64>) = measured.unzip();
        let data_shards = shards.iter().sum();
        // The part of a step that is not computation, such as communication, is assumed to stay the
        // same.
        let overhead_us = self
            .step_us
            .saturating_sub(ShardAssignment::new(shards, &times).step_us);
        for index in replaced {
            times[*index] = self.median_us;
        }
        let assignment = ShardAssignment::balanced_if_worthwhile(data_shards, &times);
        assignment.step_us.saturating_add(overhead_us)
    }
}

impl StragglerDetector {
    /// Starts the next window if one is due. Returns the one that ended, if all owners of data
    /// shards had reported before it.
    pub(super) fn measure<'a>(
        &mut self,
        job: &'a Job,
        activities: &ActivityTracker,
        step: StepIndex,
        now: MonotonicTime,
    ) -> Option<Window<'a>> {
        let (since, first_step) = *self.window_start.get_or_insert((now, step));
        // A rollback lowers the step.
        let (elapsed_ms, steps) = (now.ms_since(since), step.0.abs_diff(first_step.0));
        if elapsed_ms < MIN_WINDOW_MS || steps < MIN_WINDOW_STEPS {
            return None;
        }
        self.window_start = Some((now, step));
        let latest = job.members().filter_map(|member| {
            Some((member.worker.clone(), *activities.latest(&member.worker)?))
        });
        // The latest activities end this window and are the baselines of the next. From here on,
        // `starts` has the start of this window and `self.baselines` its end.
        let starts = std::mem::replace(&mut self.baselines, latest.collect());
        let min_us = activities.min_shard_us();
        let (mut timings, mut unmeasured) = (Vec::new(), Vec::new());
        for member in job.active_members() {
            let worker = &member.worker;
            let (start, end) = (starts.get(worker)?, self.baselines.get(worker)?);
            let shard_us = shard_us_between(start, end);
            let data_us = end.step_times.unwrap_or_default().data_us / member.shards.len() as u64;
            match shard_us {
                Some(shard_us) => timings.push(Timing {
                    member,
                    shard_us: shard_us.max(min_us),
                    data_us,
                    since: start.position.generation,
                }),
                None => unmeasured.push(member),
            }
        }
        timings.sort_by_key(|timing| Reverse(timing.shard_us));
        Some(Window {
            generation: job.current_generation(),
            median_us: timings.get(timings.len() / 2)?.shard_us,
            timings,
            unmeasured,
            step_us: elapsed_ms.saturating_mul(1_000) / steps,
        })
    }

    /// Updates the scores. Returns the workers whose warning starts now.
    pub(super) fn update(&mut self, window: &Window<'_>) -> Vec<SlowWorker> {
        // The scores are rebuilt in three parts: slow workers gain a point, unmeasured workers keep
        // their score, and all that then remain in `previous` lose a point.
        let mut previous = std::mem::take(&mut self.suspects);
        let mut findings = Vec::new();
        for timing in window.slow() {
            let finding = window.finding(timing, false);
            let (score, was_reported) = previous
                .remove(&finding.worker)
                .map_or((0, false), |suspect| (suspect.score, suspect.is_reported));
            let score = (score + 1).min(REPLACEMENT_SCORE);
            let is_reported = was_reported || score >= WARNING_SCORE;
            let suspect = Suspect {
                score,
                slowness: window.slowness(timing, false),
                keep_reason: None,
                is_reported,
            };
            self.suspects.insert(finding.worker.clone(), suspect);
            findings.extend((is_reported && !was_reported).then_some(finding));
        }
        let unmeasured = window.unmeasured.iter().copied();
        for member in window.slow().map(|timing| timing.member).chain(unmeasured) {
            // An unmeasured worker keeps its score; the slow ones have already left `previous`.
            // Neither kind shows that a replacement helped, so the count of its shards restarts.
            self.suspects.extend(previous.remove_entry(&member.worker));
            for shard in &member.shards {
                let replaced = self.replaced_shards.entry(*shard);
                replaced.and_modify(|replaced| replaced.windows_since_slow = 0);
            }
        }
        previous.retain(|_, suspect| {
            suspect.score -= 1;
            suspect.score > 0
        });
        self.suspects.append(&mut previous);
        // Forget a shard's replacements once it has not been slow for long enough.
        self.replaced_shards.retain(|_, replaced| {
            replaced.windows_since_slow += 1;
            replaced.windows_since_slow <= RECOVERY_WINDOWS
        });
        findings
    }

    /// Reports the workers that are marked for replacement but are no longer slow.
    pub(super) fn recovered(&self, job: &Job, window: &Window<'_>) -> Vec<SlowWorker> {
        let marked = BTreeSet::from_iter(job.slow_workers());
        let measured = window.timings.iter().map(|timing| &timing.member.worker);
        measured
            .filter(|worker| marked.contains(&worker.worker) && !self.suspects.contains_key(worker))
            .map(|worker| SlowWorker {
                worker: worker.clone(),
                slowness: None,
            })
            .collect()
    }

    /// The indexes in `window` of the stragglers whose replacement may help, slowest first.
    pub(super) fn replaceable(&mut self, window: &Window<'_>) -> Vec<usize> {
        let mut indexes = Vec::new();
        for (index, timing) in window.slow().enumerate() {
            let shards = timing.member.shards.iter();
            let mut replaced = shards.filter_map(|shard| self.replaced_shards.get(shard));
            let is_futile = replaced.any(|shard| shard.replacements >= MAX_REPLACEMENTS)
                || (window.waits_for_data(timing) && self.data_replacements >= MAX_REPLACEMENTS);
            // In an earlier generation, the worker may have been slow with other data shards.
            let is_due = timing.since == window.generation
                && self.suspects[&timing.member.worker].score == REPLACEMENT_SCORE;
            if is_futile {
                self.keep(window, &[index], "earlier replacements did not help");
            } else if is_due {
                indexes.push(index);
            }
        }
        indexes
    }

    /// Records why the workers at these indexes are not replaced.
    pub(super) fn keep(&mut self, window: &Window<'_>, indexes: &[usize], reason: &'static str) {
        for index in indexes {
            if let Some(suspect) = self.suspects.get_mut(&window.timings[*index].member.worker) {
                suspect.keep_reason = Some(reason);
            }
        }
    }

    pub(super) fn keep_reason(&self, worker: &WorkerRef) -> Option<&'static str> {
        self.suspects.get(worker)?.keep_reason
    }

    /// Counts the replacement of the workers at these indexes, and returns their reports.
    pub(super) fn replace(&mut self, window: &Window<'_>, indexes: &[usize]) -> Vec<SlowWorker> {
        let timings = || indexes.iter().map(|index| &window.timings[*index]);
        for shard in timings().flat_map(|timing| &timing.member.shards) {
            self.replaced_shards.entry(*shard).or_default().replacements += 1;
        }
        self.data_replacements += u32::from(timings().any(|timing| window.waits_for_data(timing)));
        timings()
            .map(|timing| window.finding(timing, true))
            .collect()
    }

    /// The worker's latest slow times, while there is a warning about it.
    pub(super) fn reported(&self, worker: &WorkerRef) -> Option<Slowness> {
        let suspect = self.suspects.get(worker)?;
        suspect.is_reported.then_some(suspect.slowness)
    }

    /// All workers that were recently slow.
    pub(super) fn slowest_first(&self) -> impl Iterator<Item = &WorkerRef> {
        let mut suspects = Vec::from_iter(&self.suspects);
        suspects.sort_by_key(|(_, suspect)| Reverse(suspect.slowness.shard_us));
        suspects.into_iter().map(|(worker, _)| worker)
    }
}
