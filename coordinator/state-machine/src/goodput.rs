//! Adds up how a job's time was spent across generations and rollbacks. Workers report a running
//! time breakdown (an *account*), and start a new one whenever they restore a checkpoint.

use convoy_common::goodput::{Goodput, TimeAccount};
use convoy_common::ids::StepIndex;

use crate::job::Job;
use crate::records::Progress;

impl Job {
    /// Summarizes how much of the job's time went into useful training. `newest` is reported
    /// progress that is not committed yet. Returns `None` before the first report.
    #[must_use]
    pub fn goodput(&self, newest: Option<&Progress>) -> Option<Goodput> {
        let progress = newest.or(self.progress.as_ref())?;
        let samples = match (
            self.unless_rolled_back(Some(progress)),
            self.last_rollback(),
        ) {
            // `unless_rolled_back` returned `None`, so a rollback has made the report obsolete.
            (None, Some(rollback)) => {
                // The report predates the last rollback, so scale its sample count to the step that
                // the job went back to. All steps have almost the same number of samples.
                let steps = progress.position.step.0.max(1);
                progress.samples / steps * rollback.start.0.min(steps)
            }
            (Some(_) | None, _) => progress.samples,
        };
        Some(self.time(newest)?.goodput(samples))
    }

    /// The job's time breakdown since its first generation, excluding pauses.
    #[must_use]
    pub fn time(&self, newest: Option<&Progress>) -> Option<TimeAccount> {
        let newest = self.unless_rolled_back(newest.or(self.progress.as_ref()));
        let newest = newest.and_then(|progress| progress.time.as_deref());
        concat_accounts(self.time_until(newest), newest)
    }

    /// The total of all accounts before the account `next`. If `next` is a new account, that
    /// includes the one in the recorded progress. A restore starts a new account even if no step
    /// was lost, for example when the job continues after all of its workers left.
    fn time_until(&self, next: Option<&TimeAccount>) -> Option<TimeAccount> {
        if !self.is_new_account(next) {
            return self.time_before;
        }
        let mut before = concat_accounts(self.time_before, self.recorded_account())?;
        // The time between two accounts counts as waiting. Shift the start by the length of any
        // pause, so that the pause is left out.
        before.began_unix_ms = before.began_unix_ms.saturating_add(self.pending_idle_ms);
        Some(before)
    }

    /// Replaces the recorded progress. If it starts a new account, the old one is added to
    /// `time_before`.
    pub(crate) fn set_progress(&mut self, progress: Progress) {
        let next = progress.time.as_deref();
        self.time_before = self.time_until(next);
        if self.is_new_account(next) {
            self.pending_idle_ms = 0;
        }
        self.progress = Some(progress);
    }

    pub(crate) fn recorded_account(&self) -> Option<&TimeAccount> {
        self.unless_rolled_back(self.progress.as_ref())?
            .time
            .as_deref()
    }

    /// Whether `next` is another account than the recorded one. An account is identified by its
    /// start time.
    fn is_new_account(&self, next: Option<&TimeAccount>) -> bool {
        let start_time = |account: &TimeAccount| account.began_unix_ms;
        next.is_some() && next.map(start_time) != self.recorded_account().map(start_time)
    }

    /// Ends the current account before a rollback to step `start`.
    pub(crate) fn close_account(&mut self, start: StepIndex) {
        // The job has reached the step of its last report or, if there was no report since the
        // previous rollback, the step of that rollback.
        let restored = self.last_rollback().map(|rollback| rollback.start);
        let newest = self.unless_rolled_back(self.progress.as_ref());
        let reached = newest.map(|progress| progress.position.step).or(restored);
        let time = self.time(None);
        self.time_before = time.map(|time| time.rolled_back(reached.unwrap_or_default(), start));
        if let Some(tracker) = &mut self.time_tracker {
            tracker.on_rollback(reached.unwrap_or_default(), start);
        }
    }

    /// Returns `progress` unless it predates the last rollback.
    pub(crate) fn unless_rolled_back<'a>(
        &self,
        progress: Option<&'a Progress>,
    ) -> Option<&'a Progress> {
        progress.filter(|progress| progress.position.generation >= self.oldest_valid_generation())
    }
}

fn concat_accounts(
    before: Option<TimeAccount>,
    since: Option<&TimeAccount>,
) -> Option<TimeAccount> {
    match (before, since) {
        (Some(before), Some(since)) => Some(before.followed_by(since)),
        (before, since) => before.or(since.copied()),
    }
}
