//! The replicated state that lets a new leader continue sending webhooks: each webhook's position
//! in the event log, and which jobs' long waits are already reported. Webhook URLs and secrets are
//! never part of the state.

use convoy_common::ids::JobId;

use super::Cluster;
use crate::command::{CommandResult, Outcome};
use crate::job::{Job, PhaseName};

impl Cluster {
    /// The number of the last event that this webhook is done with; `None` if it is new.
    #[must_use]
    pub fn webhook_cursor(&self, name: &str) -> Option<u64> {
        self.webhook_cursors.get(name).copied()
    }

    /// The jobs that can't train although nobody paused them.
    pub fn waiting_jobs(&self) -> impl Iterator<Item = &Job> {
        self.open_jobs().filter(|job| {
            let lacks_workers = job.state() == PhaseName::Waiting || job.awaits_replacements();
            job.paused.is_none() && (lacks_workers || job.has_lost_state())
        })
    }

    /// The jobs whose current wait has already been reported with an event.
    pub fn long_waits(&self) -> impl Iterator<Item = &JobId> {
        self.long_waits.iter().map(|(job, _)| job)
    }

    /// Moves the webhook's cursor forward to `event`. A new webhook starts at the newest event, so
    /// that it isn't sent old ones.
    pub(super) fn advance_webhook(&mut self, name: String, event: u64) -> Outcome {
        let newest = self.events.newest();
        let cursor = self.webhook_cursor(&name);
        let cursor = cursor.map_or(newest, |cursor| cursor.max(event.min(newest)));
        self.webhook_cursors.insert(name, cursor);
        Outcome::Done
    }

    pub(super) fn record_long_wait(&mut self, job: JobId, waited_ms: u64) -> CommandResult {
        self.open_job(&job)?;
        if self.long_waits.contains_key(&job) {
            return Ok(Outcome::Unchanged);
        }
        self.long_waits.insert(job, waited_ms);
        Ok(Outcome::Done)
    }

    pub(super) fn end_long_wait(&mut self, job: &JobId) -> Outcome {
        self.long_waits.remove(job);
        Outcome::Done
    }
}
