//! Keeps a job's productive and lost time, across generations, rollbacks and pauses.
//!
//! The tracker runs from when the job gets slots until it ends, or has left them for a pause or the
//! queue. The workers' accounts ([`convoy_common::goodput`]) explain most of that time. What lies
//! before, between and after them is a *gap*, which is measured by the leader's clock.
//!
//! **Invariant:** once the tracker has stopped, its parts add up to the time for which it ran.

mod slot_meter;

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::StepIndex;
use convoy_common::lost_time::{LostTime, LostTimeCause, TimeBreakdown, scale};
use serde::{Deserialize, Serialize};

use crate::job::{Job, PhaseName};
use crate::records::Progress;

use slot_meter::SlotMeter;

/// The length of [`TimeTracker::recent`].
pub const RECENT_MS: u64 = 600_000;
/// The usual time between two samples. Within it, the causes count as evenly spread.
const SAMPLE_PERIOD_MS: u64 = 60_000;
/// A period has at most two samples, unless a faulty worker's account jumps back and forth.
const MAX_SAMPLES: usize = 24;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeTracker {
    totals: TimeBreakdown,
    /// Earlier totals, oldest first. At most one is older than [`RECENT_MS`].
    samples: Vec<TimeBreakdown>,
    /// The step at which the productive time begins, which is not 0 in a fork.
    first_step: StepIndex,
    /// `None` while the tracker is stopped.
    clock: Option<Clock>,
    slots: SlotMeter,
    /// The part of the lost time that is in the usage history.
    charged: LostTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Clock {
    /// The time that the totals reach.
    until_unix_ms: u64,
    /// When the latest generation was formed, if one was since the tracker started.
    formed_unix_ms: Option<u64>,
    state: TrackedState,
}

/// What is known of the job since the last report of its workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum TrackedState {
    /// No worker has reported since the job got its slots.
    Starting,
    /// No worker has reported since the cluster's upgrade, before which the job already trained.
    Upgraded,
    Training,
    /// The job has stalled, or its workers had to form a new generation.
    Interrupted,
}

impl TimeTracker {
    #[must_use]
    pub fn totals(&self) -> TimeBreakdown {
        self.totals
    }

    /// The last [`RECENT_MS`] of the totals.
    #[must_use]
    pub fn recent(&self) -> TimeBreakdown {
        let start_ms = self.totals.total_ms().saturating_sub(RECENT_MS);
        let is_before = |sample: &&TimeBreakdown| sample.total_ms() <= start_ms;
        let before = self.samples.iter().rfind(is_before);
        let before = before.copied().unwrap_or_default();
        let after = self.samples.iter().find(|sample| !is_before(sample));
        let between = after.unwrap_or(&self.totals).minus(&before);
        let at_start = before.plus(&between.scaled_to(start_ms - before.total_ms()));
        self.totals.minus(&at_start)
    }

    /// A copy that includes the uncommitted report `newest`, and the gap until now if the job is
    /// known not to train.
    #[must_use]
    pub fn up_to_date(&self, job: &Job, newest: Option<&Progress>, now_unix_ms: u64) -> Self {
        let mut tracker = self.clone();
        if let Some(newest) = job.unless_rolled_back(newest) {
            tracker.on_progress(job, newest, now_unix_ms);
        }
        let Some(clock) = tracker.clock.filter(|_| job.is_time_tracked()) else {
            return tracker;
        };
        let cause = clock.gap_cause(job);
        if cause != LostTimeCause::Other {
            // Whole seconds keep a job's view from changing at every look.
            let gap_ms = now_unix_ms.saturating_sub(clock.until_unix_ms) / 1_000 * 1_000;
            tracker.add_gap(cause, clock.until_unix_ms + gap_ms);
        }
        tracker
    }

    /// Starts or stops the tracker, after a command that may have changed the job's workers.
    pub(crate) fn on_slots(&mut self, job: &Job, slots: u32, unix_ms: u64) {
        self.slots.set(slots, unix_ms);
        if !job.is_time_tracked() {
            self.stop(job, unix_ms);
        } else if self.clock.is_none() {
            self.start(job, unix_ms);
        }
    }

    fn start(&mut self, job: &Job, unix_ms: u64) {
        let state = match job.live_members().next() {
            Some(_) => TrackedState::Upgraded,
            None => TrackedState::Starting,
        };
        self.clock = Some(Clock {
            until_unix_ms: unix_ms,
            formed_unix_ms: None,
            state,
        });
        self.slots.start_period(unix_ms);
        self.note_first_step(job);
    }

    pub(crate) fn stop(&mut self, job: &Job, unix_ms: u64) {
        if let Some(clock) = self.clock {
            self.add_gap(clock.gap_cause(job), unix_ms);
            self.slots.end_period(unix_ms);
            self.clock = None;
        }
    }

    pub(crate) fn on_formed(&mut self, job: &Job, unix_ms: u64) {
        self.on_interrupted();
        self.note_first_step(job);
        if let Some(clock) = &mut self.clock {
            clock.formed_unix_ms = Some(unix_ms);
        }
    }

    pub(crate) fn on_interrupted(&mut self) {
        if let Some(clock) = &mut self.clock
            && clock.state == TrackedState::Training
        {
            clock.state = TrackedState::Interrupted;
        }
    }

    fn note_first_step(&mut self, job: &Job) {
        if self.totals.productive_ms == 0 {
            self.first_step = job.reached();
        }
    }

    /// Adds what `progress` reports beyond the job's recorded progress.
    pub(crate) fn on_progress(&mut self, job: &Job, progress: &Progress, unix_ms: u64) {
        let (Some(clock), Some(account)) = (self.clock, progress.time.as_deref()) else {
            return;
        };
        let reported = TimeBreakdown::from_account(account);
        let is_starting = clock.state == TrackedState::Starting;
        let recorded = job.recorded_account();
        let known = match recorded.filter(|known| known.began_unix_ms == account.began_unix_ms) {
            // This report is from before a pause, whose gap already covers it.
            Some(_) if is_starting => return,
            // No waits were recorded before the upgrade, so don't take them all for new ones.
            Some(known) if clock.state == TrackedState::Upgraded => {
                let waits = account.waits;
                TimeBreakdown::from_account(&TimeAccount { waits, ..*known })
            }
            Some(known) => TimeBreakdown::from_account(known),
            None => {
                // The account began when its generation was formed, unless another was since.
                let latest_start = unix_ms.saturating_sub(reported.total_ms());
                let start = latest_start.min(clock.formed_unix_ms.unwrap_or(u64::MAX));
                let cause = match is_starting {
                    true => LostTimeCause::Startup,
                    false => LostTimeCause::Waiting,
                };
                self.add_gap(cause, start);
                TimeBreakdown::default()
            }
        };
        // A report may also move time between causes, so add before subtracting.
        self.advance(self.totals.plus(&reported).minus(&known));
        if reported.total_ms() > known.total_ms() {
            self.slots.end_period(unix_ms);
            if let Some(clock) = &mut self.clock {
                clock.state = TrackedState::Training;
            }
        }
    }

    /// Turns the productive time of the steps from `start` to `reached` into rework. What these
    /// steps lost keeps its cause.
    pub(crate) fn on_rollback(&mut self, reached: StepIndex, start: StepIndex) {
        self.first_step = self.first_step.min(reached);
        let steps = reached.0 - self.first_step.0;
        let repeated_steps = reached.0.saturating_sub(start.0).min(steps);
        let productive_ms = self.totals.productive_ms;
        let kept_ms = productive_ms - scale(productive_ms, repeated_steps, steps);
        for time in self.samples.iter_mut().chain([&mut self.totals]) {
            let repeated_ms = time.productive_ms.saturating_sub(kept_ms);
            time.productive_ms -= repeated_ms;
            let rework_ms = &mut time.lost[LostTimeCause::Rework];
            *rework_ms = rework_ms.saturating_add(repeated_ms);
        }
        self.first_step = self.first_step.min(start);
        self.on_interrupted();
    }

    /// Returns the slot time that was lost since the last call.
    pub(crate) fn take_lost_slot_time(&mut self, job: &Job) -> LostTime {
        let mut lost = self.totals.lost.minus(&self.charged);
        self.charged = self.charged.plus(&lost);
        // Missing workers waste slots only if the job holds slots for them.
        let max_members = job.recorded_account().map_or(0, |known| known.pace.members);
        if self.slots.current() < max_members.saturating_mul(job.spec.slots_per_worker()) {
            lost[LostTimeCause::MissingWorkers] = 0;
        }
        LostTime::from_fn(|cause| self.slots.slot_ms(lost[cause]))
    }

    /// Attributes the time from the end of the totals until `unix_ms` to `cause`.
    fn add_gap(&mut self, cause: LostTimeCause, unix_ms: u64) {
        let Some(clock) = self.clock else { return };
        let mut gap = TimeBreakdown::default();
        gap.lost[cause] = unix_ms.saturating_sub(clock.until_unix_ms);
        self.advance(self.totals.plus(&gap));
    }

    fn advance(&mut self, totals: TimeBreakdown) {
        let (before_ms, total_ms) = (self.totals.total_ms(), totals.total_ms());
        let before = std::mem::replace(&mut self.totals, totals);
        if let Some(clock) = &mut self.clock {
            let until_unix_ms = clock.until_unix_ms.saturating_add(total_ms);
            clock.until_unix_ms = until_unix_ms.saturating_sub(before_ms);
        }
        let sampled_ms = self.samples.last().map_or(0, TimeBreakdown::total_ms);
        // Sampling the earlier totals keeps a long gap apart from what came before it.
        if before_ms > sampled_ms && total_ms.saturating_sub(sampled_ms) > SAMPLE_PERIOD_MS {
            self.samples.push(before);
            let is_old =
                |sample: &TimeBreakdown| total_ms.saturating_sub(sample.total_ms()) >= RECENT_MS;
            let old_samples = self.samples.partition_point(is_old);
            let excess = self.samples.len().saturating_sub(MAX_SAMPLES);
            let dropped = old_samples.saturating_sub(1).max(excess);
            self.samples.drain(..dropped);
        }
    }
}

impl Clock {
    /// The cause of the time since the last report, if no further one follows.
    fn gap_cause(self, job: &Job) -> LostTimeCause {
        let needed = job.min_members() as usize;
        let lacks_members = job.live_members().take(needed).count() < needed;
        match self.state {
            TrackedState::Starting => LostTimeCause::Startup,
            TrackedState::Interrupted => LostTimeCause::Waiting,
            // After its last report, a job only waits for its final checkpoint.
            TrackedState::Training if job.phase.name() == PhaseName::Finished => {
                LostTimeCause::Checkpoints
            }
            TrackedState::Training if lacks_members && !job.is_suspended() => {
                LostTimeCause::Waiting
            }
            TrackedState::Training | TrackedState::Upgraded => LostTimeCause::Other,
        }
    }
}

impl Job {
    /// Whether the job holds slots, or waits for replacements of the workers that did.
    pub(crate) fn is_time_tracked(&self) -> bool {
        let tracker = self.time_tracker.as_ref();
        let is_running = tracker.is_some_and(|tracker| tracker.clock.is_some());
        let awaits_replacements = is_running && self.paused.is_none() && self.size() > 0;
        !self.phase.is_over() && (self.live_entries().next().is_some() || awaits_replacements)
    }
}
