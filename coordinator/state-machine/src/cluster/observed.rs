//! What there is to see of a command besides its outcome: events, moments, curves. It came with cluster version 3.

use convoy_common::accounts::Actor;
use convoy_common::ids::JobId;

use super::Cluster;
use crate::command::{Answer, Command, Outcome};
use crate::curve::CurvePoint;
use crate::event::{Event, EventLog, facts};
use crate::job::Job;
use crate::version::ClusterVersion;

impl Cluster {
    /// What happened, the newest events.
    #[must_use]
    pub fn events(&self) -> &EventLog {
        &self.events
    }

    /// Runs a command, proposed at `unix_ms`, and writes down what there is to see of it.
    pub(super) fn observed(
        &mut self,
        unix_ms: Option<u64>,
        command: Command,
        actor: Option<&Actor>,
    ) -> Answer {
        if self.version < ClusterVersion::OBSERVED {
            return self.run(command);
        }
        let unix_ms = self.events.moment(unix_ms);
        let job = command.job().cloned();
        let seen = facts::is_event(&command).then(|| command.clone());
        let is_progress = matches!(command, Command::RecordProgress { .. });
        let known = job.as_ref().and_then(|job| self.jobs.get(job));
        let before = Stage::of(known);
        let idle_since = known.and_then(|job| job.times.paused.or(job.times.ended));
        let size = job.as_ref().and_then(|job| self.scheduled_size(job));
        let answer = self.run(command);
        let Ok(outcome) = &answer else {
            return answer;
        };
        if *outcome == Outcome::Unchanged {
            return answer;
        }
        let submitted = match outcome {
            Outcome::Submitted(job) => Some(job.clone()),
            Outcome::Done
            | Outcome::Unchanged
            | Outcome::Placed(_)
            | Outcome::Formed(_)
            | Outcome::Planned(_) => None,
        };
        if let Some(job) = job.or(submitted) {
            self.note_moments(&job, unix_ms, before, is_progress);
            self.note_size(&job, size, unix_ms);
            self.note_pause(&job, unix_ms, idle_since, is_progress);
        }
        if let Some((fact, about)) =
            seen.and_then(|command| facts::fact_of(self, &command, outcome))
        {
            let mut event = Event::new(self.version, unix_ms, fact, about);
            event.actor = actor.map(|actor| actor.name.clone());
            self.events.add(event);
        }
        answer
    }

    /// Only what this very command changed: when the rest was, nobody knows of a job from before this version.
    fn note_moments(&mut self, id: &JobId, unix_ms: u64, before: Stage, is_progress: bool) {
        let now = Stage::of(self.jobs.get(id));
        if now == before && !is_progress {
            return;
        }
        // Not by `changed_job`, whose refusal is for commands.
        let Some(job) = self.jobs.get_mut(id) else {
            return;
        };
        if before < Stage::Submitted {
            job.times.submitted = Some(unix_ms);
        }
        if before < Stage::Started && !job.generations.is_empty() {
            job.times.started = Some(unix_ms);
        }
        if before < Stage::Over && now == Stage::Over {
            job.times.ended = Some(unix_ms);
            job.curve.close();
            if self.version >= ClusterVersion::RESUMABLE {
                self.endings.count(&job.phase);
            }
        }
        if let Some(progress) = job.progress.as_ref().filter(|_| is_progress) {
            let point = CurvePoint::of(progress, unix_ms);
            job.curve.add(point);
        }
    }

    /// A pause lasts from its order, or the last progress after that, until the job is resumed.
    fn note_pause(&mut self, id: &JobId, unix_ms: u64, idle_since: Option<u64>, is_progress: bool) {
        let job = self.jobs.get(id);
        let Some(job) = job.filter(|job| Stage::of(Some(job)) == Stage::Started) else {
            return;
        };
        let (paused, idle_ms) = match (job.is_resting(), idle_since) {
            _ if self.version < ClusterVersion::PORTABLE => return,
            (true, _) if job.times.paused.is_none() && idle_since.is_some() => (idle_since, 0),
            (true, _) if idle_since.is_none() || is_progress => (Some(unix_ms), 0),
            (false, Some(since)) => (None, unix_ms.saturating_sub(since)),
            (true, _) | (false, None) => return,
        };
        if let Some(job) = self.jobs.get_mut(id) {
            job.times.paused = paused;
            job.times.idle_ms = job.times.idle_ms.saturating_add(idle_ms);
            job.pending_idle_ms = job.pending_idle_ms.saturating_add(idle_ms);
        }
    }
}

/// How far a job is, for its moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Unknown,
    Submitted,
    /// It had a generation.
    Started,
    Over,
}

impl Stage {
    fn of(job: Option<&Job>) -> Self {
        match job {
            None => Self::Unknown,
            Some(job) if job.phase.is_over() => Self::Over,
            Some(job) if !job.generations.is_empty() => Self::Started,
            Some(_) => Self::Submitted,
        }
    }
}
