//! The leader's volatile state and decisions for each job.
//!
//! All of it may be lost with the leader: the next one rebuilds it from the replicated state and
//! from resent worker reports. Each field of [`LiveJob`] has a submodule with the code that updates
//! it. Decisions become commands, which `apply` validates again. A job has one decision in flight
//! at a time.
//!
//! A *generation* is a fixed set of workers, its *members*, that train together. Every loss, join
//! or departure of a worker begins a new one. An *attempt* is one try to form a generation.

mod activity;
mod attempts;
mod breaks;
mod changed_code;
mod collective;
mod comparisons;
mod context;
mod curves;
mod data_waits;
mod encryption;
mod ending;
mod evictions;
mod exit_errors;
mod first_batches;
mod gpu_usage;
mod hangs;
mod hardware;
mod last_save;
mod losses;
mod poison;
mod progress;
mod recovery;
mod reports;
mod restores;
mod results;
mod retention;
mod runs;
mod spares;
mod stacks;
mod stalls;
mod startup;
mod stragglers;
mod switch;
mod watch;
mod workers;

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::WorkerRef;
use convoy_common::job_kind::JobKind;
use convoy_state_machine::cause::{Cause, Evidence, GracePeriods};
use convoy_state_machine::curve::JobCurves;
use convoy_state_machine::job::{HangCount, Job, JobPhase};
use convoy_state_machine::records::Progress;
use convoy_state_machine::runs::enforce_time_limit;
use convoy_state_machine::scheduler::Plan;
use convoy_state_machine::view::{LiveInputs, LiveState};
use convoy_state_machine::{Outcome, Rejection};

use super::WorkerGpus;
use super::inputs::Inputs;
use super::sessions::Sessions;
use crate::config::ms;
use activity::ActivityTracker;
use attempts::Attempts;
use breaks::{BreakTracker, GroupState};
use comparisons::Comparisons;
use data_waits::DataWaits;
use encryption::RingPolicy;
use ending::Ending;
use exit_errors::ExitErrors;
use first_batches::FirstBatches;
use gpu_usage::GpuUsage;
use hardware::HardwareWait;
use last_save::LastSave;
use losses::LossTracker;
use progress::LiveProgress;
use recovery::Recovery;
use restores::FailedRestore;
use results::PendingResults;
use retention::release_checkpoint;
use stacks::StackRequest;
use stalls::StallWatch;
use stragglers::StragglerDetector;
use switch::Switch;
use watch::CommandWatch;

pub(crate) use activity::Activity;
pub(crate) use collective::BreakReport;
pub(crate) use comparisons::{ShardDigestReport, StateDigestReport};
pub(super) use context::JobContext;
pub(crate) use curves::Extremes;
pub(crate) use encryption::RingSecurity;
pub(super) use hardware::may_move;
pub(crate) use switch::SwitchReport;
pub(super) use workers::check_incarnation;

/// The leader's volatile state about one job.
#[derive(Debug, Default)]
pub(super) struct LiveJob {
    /// Attempts to form the next generation.
    attempts: Attempts,
    /// Recovery from lost workers, once the job is training.
    recovery: Recovery,
    /// Planned switches from one generation to the next.
    switch: Switch,
    /// The latest position and speed of each member.
    activities: ActivityTracker,
    data_waits: DataWaits,
    gpus: GpuUsage,
    stalls: StallWatch,
    first_batches: FirstBatches,
    /// The optimizer steps of a watched command.
    watch: CommandWatch,
    /// The count since this leader saw a hang. It is ahead of the state's until committed.
    hangs: Option<HangCount>,
    /// The newest request for the workers' stacks, with its answers.
    stack_request: Option<StackRequest>,
    ring: RingPolicy,
    /// The digests that members reported, which should agree.
    comparisons: Comparisons,
    breaks: BreakTracker,
    stragglers: StragglerDetector,
    failed_restore: Option<FailedRestore>,
    losses: LossTracker,
    exit_errors: ExitErrors,
    hardware: HardwareWait,
    progress: LiveProgress,
    /// Evaluations and checkpoints that are not in the state yet.
    results: PendingResults,
    ending: Ending,
    last_save: LastSave,
    /// `None` unless the job runs an arbitrary command instead of training steps.
    run_stage: Option<runs::RunStage>,
    /// The faults that may fail the job.
    evidence: Evidence,
    /// Why the leader's last decision was rejected, if it was.
    last_rejection: Option<Rejection>,
}

impl LiveJob {
    /// Decides what the job needs now.
    pub(super) fn decide(&mut self, cx: &mut JobContext<'_>) {
        match cx.job.kind() {
            JobKind::Training => self.decide_training(cx),
            JobKind::Command(_) => self.decide_run(cx),
        }
    }

    fn decide_training(&mut self, cx: &mut JobContext<'_>) {
        if self.continue_last_save(cx) {
            return;
        }
        if let Some(command) = enforce_time_limit(cx.job, cx.proposals.unix_ms()) {
            return cx.propose_decision(command);
        }

        cx.copies.back_up(cx.job, cx.cluster, cx.sessions, cx.now);
        self.drop_old_stack_request(cx.now);
        self.report_stall(cx);
        // An elastic job replaces lost workers, so only losses that it can't recover from are
        // faults. For any other job, including one that has not formed its first generation, each
        // lost worker is a fault.
        let is_elastic = cx.survives_worker_loss();
        if is_elastic {
            self.exit_errors.update_failed_starts(cx.job);
            self.record_unrecoverable(cx);
        } else {
            self.record_losses(cx);
        }
        self.record_timeouts(cx);
        if self.resolve_faults(cx) || self.release_failed_workers(cx) {
            return;
        }
        if let Some(command) = release_checkpoint(cx).or_else(|| self.finish(cx)) {
            cx.propose_decision(command);
        } else if is_elastic {
            self.decide_recovery(cx);
        } else {
            self.start_first_attempt(cx);
        }
    }

    /// Records overdue stages as faults, so that no job waits forever.
    fn record_timeouts(&mut self, cx: &mut JobContext<'_>) {
        let overdue = match cx.job.phase {
            JobPhase::Forming => {
                let late = self.late_workers(cx).or_else(|| self.hung_first_batch(cx));
                late.or_else(|| self.overdue_failure(cx).map(Cause::CoordinatorDecision))
            }
            JobPhase::Training => self
                .final_checkpoint_timeout(cx)
                .map(Cause::CoordinatorDecision),
            JobPhase::Waiting
            | JobPhase::Finished { .. }
            | JobPhase::Failed { .. }
            | JobPhase::Cancelled { .. } => None,
        };
        if let Some(cause) = overdue {
            self.record_fault_once(cx, cause);
        }
    }

    /// Once the recorded faults are conclusive, retries on other nodes or fails the job. Returns
    /// whether they were.
    fn resolve_faults(&mut self, cx: &mut JobContext<'_>) -> bool {
        // Only a current plan shows whether other nodes can be tried.
        if cx.job.phase == JobPhase::Forming && cx.plan.is_none() {
            return false;
        }
        let grace_periods = GracePeriods {
            settle_ms: ms(cx.timings.settle_time),
            symptom_ms: ms(cx.timings.symptom_timeout),
        };
        let Some(failure) = self.evidence.verdict(cx.job, grace_periods, cx.now) else {
            return false;
        };
        match self.retry_elsewhere(cx, &failure) {
            Some(retry) => cx.propose_decision(retry),
            None => self.fail_after_saving(cx, failure),
        }
        true
    }

    /// Records a fault, unless the job has ended.
    pub(super) fn record_fault(&mut self, cx: &mut JobContext<'_>, cause: Cause) {
        if cx.job.phase.is_over() {
            return;
        }
        let fault = cause.diagnostic(cx.job).to_string();
        tracing::warn!(job = %cx.job.id, fault = fault.as_str(), "recorded a fault; the job will fail unless it recovers or is retried on other nodes");
        self.evidence.record(cause, cx.now);
        cx.request_round();
    }

    /// Like [`Self::record_fault`], for faults that are detected again in every round.
    fn record_fault_once(&mut self, cx: &mut JobContext<'_>, cause: Cause) {
        if self.evidence.record(cause, cx.now) {
            cx.invalidate_view();
        }
    }

    pub(super) fn has_faults(&self) -> bool {
        !self.evidence.is_empty()
    }

    /// Whether the job could use more workers: it has no faults and isn't forming or ending.
    pub(super) fn is_steady(&self) -> bool {
        !self.has_faults() && self.attempts.current().is_none() && self.ending.trained().is_empty()
    }

    pub(super) fn on_decision_applied(&mut self, cx: &JobContext<'_>, outcome: &Outcome) {
        let (job, id) = (cx.job, &cx.job.id);
        self.last_rejection = None;
        // One decision may evict many workers. Update only after its last command is applied.
        if !cx.proposals.is_deciding(id) {
            self.recovery.update_tried_nodes(job);
        }
        match outcome {
            Outcome::Placed(workers) => {
                self.attempts.on_placed(cx.now);
                if !cx.survives_worker_loss() {
                    // The workers that failed to start have been placed elsewhere, so forming
                    // starts over.
                    self.evidence.clear_worker_causes();
                    self.attempts.reset();
                }
                tracing::info!(job = %id, workers = workers.len(), "job placed");
            }
            Outcome::Formed(generation) => {
                let newest = job.newest_generation();
                if newest.is_some_and(|newest| newest.restored.is_some()) {
                    self.comparisons.on_rolled_back();
                }
                self.attempts.end();
                self.recovery.on_formed();
                self.failed_restore = None;
                if cx.survives_worker_loss() {
                    // A worker may have crashed while the command was in flight.
                    self.evidence.clear_worker_causes();
                }
                self.ending.on_formed();
                tracing::info!(job = %id, %generation, "generation formed");
            }
            Outcome::Planned(generation) => {
                self.switch.on_committed();
                tracing::info!(job = %id, %generation, "next generation committed");
            }
            Outcome::Done | Outcome::Unchanged | Outcome::Submitted(_) => {}
        }
    }

    /// Handles a decision that the state machine rejected. Normally the state changed between
    /// decision and commit, and the leader decides again. The same rejection of two decisions is a
    /// bug, and is recorded as a fault to avoid an endless loop.
    pub(super) fn on_decision_rejected(&mut self, cx: &mut JobContext<'_>, rejection: &Rejection) {
        tracing::warn!(job = %cx.job.id, refusal = %rejection, "an update to a job was rejected because it conflicts with the cluster's current state");
        self.restart_forming();
        // The commands of one decision may all be rejected for the same reason. They count once.
        if cx.proposals.is_deciding(&cx.job.id) {
            return;
        }
        let previous = self.last_rejection.replace(rejection.clone());
        if previous.as_ref() == Some(rejection) {
            let bug = Diagnostic::bug(format!(
                "the coordinator's update to the job was refused twice: {rejection}"
            ));
            self.record_fault(cx, Cause::CoordinatorDecision(bug));
        }
    }

    /// Call when the state changes, after which the last rejection is irrelevant.
    pub(super) fn clear_rejection(&mut self) {
        self.last_rejection = None;
    }

    /// Abandons the current attempt and any planned switch. The next tick starts a new one.
    pub(super) fn restart_forming(&mut self) {
        self.attempts.drop_current();
        self.switch.drop_plan();
    }

    /// `None` until this leader has received progress.
    pub(super) fn curves(&self) -> Option<&JobCurves> {
        self.progress.curves()
    }

    /// The furthest progress that a member reported.
    pub(super) fn progress(&self) -> Option<&Progress> {
        self.progress.newest()
    }

    /// The warning about workers that keep failing to start.
    pub(super) fn failed_starts_warning(&self, job: &Job) -> Option<String> {
        self.exit_errors.warning(job)
    }

    pub(super) fn record_gpus(&mut self, worker: &WorkerRef, gpus: WorkerGpus) {
        self.gpus.record(worker, gpus);
    }

    fn group_state(&self, job: &Job, sessions: &Sessions) -> GroupState {
        GroupState::new(job, sessions, self.progress.newest())
    }

    /// Calls `read` with the volatile state that job views need.
    pub(super) fn with_live_state<T>(
        &self,
        job: &Job,
        sessions: &Sessions,
        inputs: &Inputs,
        plan: &Plan,
        read: impl FnOnce(LiveState<'_>) -> T,
    ) -> T {
        let repeated_breaks = self.breaks.describe(|| self.group_state(job, sessions));
        read(LiveState {
            repeated_breaks: repeated_breaks.as_deref(),
            attached: &sessions.attached(&job.id),
            loaded: &sessions.loaded(&job.id),
            broken: self.recovery.broken(),
            trained: self.ending.trained(),
            forming: self.attempts.current(),
            planning: self.switch.planning(),
            paces: &self.activities.paces(),
            data_wait: self.data_waits.view(job, &self.activities).as_ref(),
            gpus: self.gpus.view(job).as_ref(),
            stall: self.stalls.view(),
            watched: self.watch.furthest(job),
            ring: self.ring.view(job, sessions, &self.activities).as_ref(),
            write_errors: &self.ending.write_errors(job),
            progress: self.progress.newest(),
            evidence: &self.evidence,
            // This field and the next three come from other parts of the leader.
            warnings: &[],
            uploaded: None,
            upload_problem: None,
            is_single_run: false,
            unix_ms: 0,
            plan,
            inputs: LiveInputs {
                holders: Some(inputs.holders()),
                staging: inputs.status(job).as_ref(),
            },
        })
    }
}
