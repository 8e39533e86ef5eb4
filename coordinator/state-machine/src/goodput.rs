//! Where a job's time went, over all members that it had, and all its returns to a checkpoint.

use convoy_common::goodput::{Goodput, TimeAccount};
use convoy_common::ids::{Generation, StepIndex};

use crate::job::Job;
use crate::records::Progress;

impl Job {
    /// What its time was worth; `newest` is progress that is not recorded yet. None before the first report.
    #[must_use]
    pub fn goodput(&self, newest: Option<&Progress>) -> Option<Goodput> {
        let progress = newest.or(self.progress.as_ref())?;
        let samples = match (self.since_restored(Some(progress)), self.newest_restored()) {
            (None, Some(point)) => {
                // What is left of them: steps differ by one sample at most.
                let steps = progress.position.step.0.max(1);
                progress.samples / steps * point.start.0.min(steps)
            }
            (Some(_) | None, _) => progress.samples,
        };
        Some(self.time(newest)?.goodput(samples))
    }

    /// Where its time went, since its first generation and without its pauses.
    #[must_use]
    pub fn time(&self, newest: Option<&Progress>) -> Option<TimeAccount> {
        let newest = self.since_restored(newest.or(self.progress.as_ref()));
        let newest = newest.and_then(|progress| progress.time.as_deref());
        followed(self.time_until(newest), newest)
    }

    /// Where it went before this account began. Members that read a checkpoint begin another one, also where no step was lost because all
    /// had left.
    fn time_until(&self, next: Option<&TimeAccount>) -> Option<TimeAccount> {
        if !self.is_new_account(next) {
            return self.time_before;
        }
        let mut before = followed(self.time_before, self.recorded_account())?;
        // As if all had happened later by the length of the pause, which closes that part of the gap.
        before.began_unix_ms = before.began_unix_ms.saturating_add(self.pending_idle_ms);
        Some(before)
    }

    /// Replaces the recorded progress, and keeps the time of an account that ends with that.
    pub(crate) fn set_progress(&mut self, progress: Progress) {
        let next = progress.time.as_deref();
        self.time_before = self.time_until(next);
        if self.is_new_account(next) {
            self.pending_idle_ms = 0;
        }
        self.progress = Some(progress);
    }

    fn recorded_account(&self) -> Option<&TimeAccount> {
        self.since_restored(self.progress.as_ref())?.time.as_deref()
    }

    fn is_new_account(&self, next: Option<&TimeAccount>) -> bool {
        let began = |account: &TimeAccount| account.began_unix_ms;
        next.is_some() && next.map(began) != self.recorded_account().map(began)
    }

    /// The job is about to go back to `start`: its next members begin another account.
    pub(crate) fn close_account(&mut self, start: StepIndex) {
        let restored = self.newest_restored().map(|point| point.start);
        let newest = self.since_restored(self.progress.as_ref());
        let reached = newest.map(|progress| progress.position.step).or(restored);
        let time = self.time(None);
        self.time_before = time.map(|time| time.rolled_back(reached.unwrap_or_default(), start));
    }

    /// Progress, unless the job went back after it.
    fn since_restored<'a>(&self, progress: Option<&'a Progress>) -> Option<&'a Progress> {
        let restored = self.newest_restored();
        let since = restored.map_or(Generation(0), |point| point.number);
        progress.filter(|progress| progress.position.generation >= since)
    }
}

fn followed(before: Option<TimeAccount>, since: Option<&TimeAccount>) -> Option<TimeAccount> {
    match (before, since) {
        (Some(before), Some(since)) => Some(before.followed_by(since)),
        (before, since) => before.or(since.copied()),
    }
}
