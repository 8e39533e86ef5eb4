//! Jobs: what a leader knows about each beyond the state, and what it decides about it.
//!
//! All of it may be lost with the leader: the next one finds the same from the state, and from what workers say again. Each part of a
//! [`LiveJob`] stands in a file with what changes it. Each decision becomes a command, which `apply` checks again; about one job, one
//! decision is in flight at a time.

mod activity;
mod attempts;
mod beginning;
mod breaks;
mod collective;
mod comparisons;
mod context;
mod deaths;
mod ending;
mod hardware;
mod poison;
mod progress;
mod recovery;
mod reports;
mod restores;
mod results;
mod stragglers;
mod switch;
mod workers;

use convoy_state_machine::backups::{COPIES, healthy_holders};
use convoy_state_machine::cause::{Cause, Evidence, GracePeriods};
use convoy_state_machine::curve::Curve;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::records::Progress;
use convoy_state_machine::retention::expired_checkpoints;
use convoy_state_machine::scheduler::Plan;
use convoy_state_machine::view::{LiveInputs, LiveState};
use convoy_state_machine::{Command, Outcome, Rejection};

use super::inputs::Inputs;
use super::sessions::Sessions;
use crate::config::ms;
use activity::Activities;
use attempts::Attempts;
use breaks::{BreakWatch, GroupState};
use comparisons::Comparisons;
use deaths::DeathWatch;
use ending::Ending;
use hardware::HardwareWait;
use progress::LiveProgress;
use recovery::Recovery;
use restores::FailedRestore;
use results::Results;
use stragglers::Stragglers;
use switch::Switch;

pub(crate) use activity::Activity;
pub(crate) use comparisons::{ShardComputed, StateHeld};
pub(super) use context::Context;
pub(super) use hardware::may_move;
pub(crate) use switch::SwitchReport;
pub(super) use workers::check_life;

/// What a leader knows about one job beyond the state.
#[derive(Debug, Default)]
pub(super) struct LiveJob {
    /// At the next generation.
    attempts: Attempts,
    /// What its recovery needs, once it outlives its workers.
    recovery: Recovery,
    /// What goes over from one generation to the next need.
    switch: Switch,
    /// Where its members stand at this moment.
    activities: Activities,
    /// What its members said of what should be the same for all.
    comparisons: Comparisons,
    breaks: BreakWatch,
    stragglers: Stragglers,
    failed_restore: Option<FailedRestore>,
    deaths: DeathWatch,
    hardware: HardwareWait,
    progress: LiveProgress,
    /// Evaluations and checkpoints that are not in the state yet.
    results: Results,
    ending: Ending,
    /// What is known about its trouble.
    evidence: Evidence,
    /// Why the leader's last decision was refused, if it was.
    refused: Option<Rejection>,
}

impl LiveJob {
    /// Decides what the job needs now.
    pub(super) fn decide(&mut self, cx: &mut Context<'_>) {
        cx.copies.back_up(cx.job, cx.cluster, cx.sessions, cx.now);
        let goes_on = cx.outlives_workers();
        if goes_on {
            self.note_hopeless(cx);
        } else {
            self.note_losses(cx);
        }
        self.note_delays(cx);
        let decision = self
            .verdict(cx)
            .or_else(|| release(cx))
            .or_else(|| self.finish(cx));
        if let Some(command) = decision {
            cx.decide(command);
        } else if goes_on {
            self.keep_going(cx);
        } else {
            self.begin_first_attempt(cx);
        }
    }

    /// What takes longer than it may is a cause of its own: no job waits for ever.
    fn note_delays(&mut self, cx: &mut Context<'_>) {
        let overdue = match cx.job.phase {
            JobPhase::Forming => {
                let late = self.late_workers(cx);
                late.or_else(|| {
                    self.attempts
                        .late_answers(cx)
                        .map(Cause::CoordinatorDecision)
                })
            }
            JobPhase::Training => self
                .late_last_checkpoint(cx)
                .map(Cause::CoordinatorDecision),
            JobPhase::Waiting
            | JobPhase::Finished { .. }
            | JobPhase::Failed { .. }
            | JobPhase::Cancelled { .. } => None,
        };
        if let Some(cause) = overdue {
            self.note_once(cx, cause);
        }
    }

    fn verdict(&mut self, cx: &Context<'_>) -> Option<Command> {
        // Only a current plan shows whether other nodes can be tried.
        if cx.job.phase == JobPhase::Forming && cx.plan.is_none() {
            return None;
        }
        let patience = GracePeriods {
            settle_ms: ms(cx.timings.settle),
            symptom_ms: ms(cx.timings.symptom),
        };
        let reason = self.evidence.verdict(cx.job, patience, cx.now)?;
        let elsewhere = self.elsewhere(cx, &reason);
        Some(elsewhere.unwrap_or_else(|| Command::FailJob {
            job: cx.job.id.clone(),
            reason,
        }))
    }

    /// Adds evidence about the trouble of a job that is not over.
    pub(super) fn note(&mut self, cx: &mut Context<'_>, cause: Cause) {
        if cx.job.phase.is_over() {
            return;
        }
        tracing::warn!(job = %cx.job.id, ?cause, "trouble");
        self.evidence.record(cause, cx.now);
        cx.changed();
    }

    /// The same, of what is found again each time that the leader looks.
    fn note_once(&mut self, cx: &mut Context<'_>, cause: Cause) {
        if self.evidence.record(cause, cx.now) {
            cx.mark();
        }
    }

    pub(super) fn is_in_trouble(&self) -> bool {
        !self.evidence.is_empty()
    }

    /// Whether more workers would be of use: it is not in trouble, forming or ending.
    pub(super) fn is_steady(&self) -> bool {
        !self.is_in_trouble()
            && self.attempts.current().is_none()
            && self.ending.trained().is_empty()
    }

    /// A decision of this leader is in the state.
    pub(super) fn decided(&mut self, cx: &Context<'_>, outcome: &Outcome) {
        let (job, id) = (cx.job, &cx.job.id);
        self.refused = None;
        self.recovery.note_tried(job);
        match outcome {
            Outcome::Placed(workers) => {
                self.attempts.placed(cx.now);
                if !cx.outlives_workers() {
                    // Those that did not get going have other places, and the first generation is formed with them.
                    self.evidence.clear_worker_causes();
                    self.attempts.begin_anew();
                }
                tracing::info!(job = %id, workers = workers.len(), "job placed");
            }
            Outcome::Formed(generation) => {
                let newest = job.newest_generation();
                if newest.is_some_and(|newest| newest.restored.is_some()) {
                    self.comparisons.went_back();
                }
                self.attempts.end();
                self.recovery.formed();
                self.failed_restore = None;
                if cx.outlives_workers() {
                    // Someone may have died while this was on its way.
                    self.evidence.clear_worker_causes();
                }
                self.ending.formed();
                tracing::info!(job = %id, %generation, "generation formed");
            }
            Outcome::Planned(generation) => {
                self.switch.planned();
                tracing::info!(job = %id, %generation, "next generation committed");
            }
            Outcome::Done | Outcome::Unchanged | Outcome::Submitted(_) => {}
        }
    }

    /// The state changed between decision and commit; what holds now is decided anew. The same refusal a second time is
    /// a fault of ours, and deciding on would never end.
    pub(super) fn decision_refused(&mut self, cx: &mut Context<'_>, refusal: &Rejection) {
        tracing::warn!(job = %cx.job.id, %refusal, "decision refused");
        self.form_anew();
        let before = self.refused.replace(refusal.clone());
        if before.as_ref() == Some(refusal) {
            let text = format!("the coordinator's own decision was refused twice: {refusal}");
            self.note(cx, Cause::CoordinatorDecision(text));
        }
    }

    /// The state changed: that a decision was refused before says nothing about the next.
    pub(super) fn forget_refusal(&mut self) {
        self.refused = None;
    }

    /// What was decided about the members came to nothing. The next tick decides, in an attempt of its own.
    pub(super) fn form_anew(&mut self) {
        self.attempts.drop_current();
        self.switch.drop_plan();
    }

    /// How the job's training went since this leader sees it, finer than the state has it.
    pub(super) fn curve(&self) -> &Curve {
        self.progress.curve()
    }

    /// The furthest progress that a member reported.
    pub(super) fn progress(&self) -> Option<&Progress> {
        self.progress.newest()
    }

    fn group_state(&self, job: &Job, sessions: &Sessions) -> GroupState {
        GroupState::new(job, sessions, self.progress.newest())
    }

    /// Shows what is known beyond the state.
    pub(super) fn look_at<T>(
        &self,
        job: &Job,
        sessions: &Sessions,
        inputs: &Inputs,
        plan: &Plan,
        look: impl FnOnce(LiveState<'_>) -> T,
    ) -> T {
        let repeated_breaks = self.breaks.describe(|| self.group_state(job, sessions));
        look(LiveState {
            repeated_breaks: repeated_breaks.as_deref(),
            attached: &sessions.attached(&job.id),
            loaded: &sessions.loaded(&job.id),
            broken: self.recovery.broken(),
            trained: self.ending.trained(),
            forming: self.attempts.current(),
            planning: self.switch.planning(),
            paces: &self.activities.paces(),
            write_errors: &self.ending.unwritten(job),
            progress: self.progress.newest(),
            evidence: &self.evidence,
            warnings: &[],
            plan,
            inputs: LiveInputs {
                holders: Some(inputs.holders()),
                staging: inputs.status(job).as_ref(),
            },
        })
    }
}

/// A checkpoint that the job's spec does not keep.
fn release(cx: &Context<'_>) -> Option<Command> {
    if !cx.outlives_workers() {
        return None;
    }
    let job = cx.job;
    let newest = job.newest_generation()?;
    // Members of a generation that did not begin yet may still read the checkpoint that the job went back to.
    let restored = job.last_rollback().map(|point| point.start);
    let is_beginning = newest.restored.is_some() || !newest.started;
    let in_use = restored.filter(|_| is_beginning);
    let rule = job.spec.retention()?;
    // As long as the job may have to go back to it.
    let right = job.restorable_checkpoint(job.verified);
    let right = right.filter(|_| job.final_checkpoint().is_none());
    let in_use = in_use.into_iter().chain(right.map(|known| known.key.step));
    let in_use = in_use.chain(cx.copies.copied_steps(&job.id));
    // Otherwise the loss of one node could take all checkpoints, while a newer one is being copied.
    let replicated = job.checkpoints.iter().rfind(|kept| {
        kept.manifest_written
            && (kept.holders.is_empty() || healthy_holders(cx.cluster, job, kept).count() >= COPIES)
    });
    let replicated =
        replicated.filter(|_| job.final_checkpoint().is_none() || cx.copies.is_busy(&job.id));
    let in_use = in_use.chain(replicated.map(|kept| kept.key.step));
    let superfluous = expired_checkpoints(&job.checkpoints, &job.evaluations, rule, in_use);
    superfluous.first().map(|key| Command::ReleaseCheckpoint {
        job: job.id.clone(),
        step: key.step,
    })
}
