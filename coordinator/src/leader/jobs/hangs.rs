//! Acts on workers that send heartbeats but have made no progress for their timeout: the job's
//! step timeout, or a shorter one that it has learned ([`convoy_common::hangs`]).
//!
//! A hung worker is evicted, even if no other worker is waiting for it. If the workers are
//! deadlocked, their group is re-formed instead. The job fails after [`MAX_HANGS`] hangs without
//! getting past the same step. Only hangs that lasted for the whole step timeout count, and only
//! such a hang evicts the last workers that hold unsaved steps, which are asked to save them first.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::hangs::Timeouts;
use convoy_common::ids::{Phase, Position, WorkerRef};
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::job::{HangCount, Job};
use convoy_state_machine::time::Seconds;

use super::activity::Stall;
use super::last_save::are_last_holders;
use super::poison::describe_samples;
use super::stacks::{MAX_EXPLAINED_EVICTIONS, StackReport};
use super::{JobContext, LiveJob};

/// The number of hangs that fails a job. Earlier hangs are retried, because a faulty node or file
/// server may have caused them.
const MAX_HANGS: u32 = 3;

/// The hung workers to evict, and where they stopped making progress.
struct Hang {
    workers: Vec<WorkerRef>,
    position: Position,
    reason: String,
    /// The timeout that has expired.
    timeout_ms: u64,
}

impl LiveJob {
    /// Collects the stack traces of hung workers, then evicts those workers. Fails the job instead
    /// if it has hung [`MAX_HANGS`] times.
    pub(super) fn evict_hung(&mut self, cx: &mut JobContext<'_>) -> Vec<Command> {
        let Some(timeouts) = self.timeouts(cx) else {
            return Vec::new();
        };
        let Some(mut hang) = self.find_hang(cx, &timeouts) else {
            return Vec::new();
        };
        let loses_steps = are_last_holders(cx.job, &hang.workers, hang.position.step);
        if loses_steps && hang.timeout_ms < timeouts.limit_ms {
            // A learned timeout may be a false alarm, which must not cost any work.
            let Some(certain) = self.find_hang(cx, &Timeouts::fixed(timeouts.limit_ms)) else {
                return Vec::new();
            };
            hang = certain;
        }
        // `locate` returns `None` until the stacks have arrived, and a later round tries again.
        let Some(stack_report) = self.locate(cx, &hang.workers) else {
            return Vec::new();
        };
        let mut advice = "; if the worker is just slow, raise elastic.step_timeout_s";
        let previous = self.hang_count(cx.job);
        if hang.timeout_ms < timeouts.limit_ms {
            advice = "; in case the worker was just slow, the job now waits longer";
            let moment = hang.position.into();
            self.record_hangs(
                cx,
                HangCount::after_alarm(previous, moment, timeouts.unix_ms),
            );
        } else if hang.workers.iter().any(|worker| cx.is_connected(worker)) {
            // Only a connected worker's position is current, so only its hang counts.
            let hangs = HangCount::after(previous, hang.position);
            if hangs.count >= MAX_HANGS {
                self.hangs = Some(hangs);
                let reason = failure(cx.job, &hang, &stack_report);
                self.record_fault(cx, Cause::CoordinatorDecision(reason));
                return Vec::new();
            }
            self.record_hangs(cx, hangs);
        }
        let explained = stack_report.explain(&hang.reason, advice);
        let evict = |(index, worker): (usize, WorkerRef)| {
            let reason = if index < MAX_EXPLAINED_EVICTIONS {
                explained.clone()
            } else {
                format!("{}{advice}", hang.reason)
            };
            tracing::warn!(%worker, reason, "evicting a hung worker");
            Command::EvictWorker { worker, reason }
        };
        let evictions = Vec::from_iter(hang.workers.into_iter().enumerate().map(evict));
        if !loses_steps {
            return evictions;
        }
        self.decide_after_saving(cx, evictions);
        Vec::new()
    }

    fn find_hang(&mut self, cx: &mut JobContext<'_>, timeouts: &Timeouts) -> Option<Hang> {
        let hang = self.awaited_hang(cx, timeouts);
        hang.or_else(|| self.hang_of_all(cx, timeouts))
    }

    /// The timeouts of a training job. `None` if only its workers detect stalls.
    pub(super) fn timeouts(&self, cx: &JobContext<'_>) -> Option<Timeouts> {
        let job = cx.job;
        let mut timeouts = Timeouts::fixed(job.spec.step_timeout_ms()?);
        // A job fails if it keeps losing workers without progress. A false alarm must not extend
        // such a series.
        let losses = job.losses_without_progress();
        let is_recovering =
            losses.is_some_and(|losses| losses.generation < job.current_generation());
        if job.spec.learns_timeouts() && !is_recovering {
            timeouts.pauses = self.activities.pauses();
            timeouts.alarms = self.hang_count(job).and_then(|hangs| hangs.alarms);
            timeouts.unix_ms = cx.proposals.unix_ms();
        }
        Some(timeouts)
    }

    pub(super) fn hang_count(&self, job: &Job) -> Option<HangCount> {
        self.hangs.or(job.hangs)
    }

    pub(super) fn record_hangs(&mut self, cx: &mut JobContext<'_>, hangs: HangCount) {
        self.hangs = Some(hangs);
        let job = cx.job.id.clone();
        cx.propose(Command::RecordHangs { job, hangs });
    }

    /// Finds a member that the others are waiting for. In a deadlock, re-forms the group instead.
    fn awaited_hang(&mut self, cx: &mut JobContext<'_>, timeouts: &Timeouts) -> Option<Hang> {
        let job = cx.job;
        let newest = job.newest_generation()?;
        if self.attempts.current().is_some() || self.recovery.broken().is_some() {
            return None;
        }
        // During a switch, the members of both generations wait for each other.
        let members = job.needed_workers();
        let activities = &self.activities;
        match activities.detect_stall(newest.number, members, timeouts)? {
            Stall::Stuck { worker, reason } if job.is_live(&worker) => Some(Hang {
                position: activities.latest(&worker)?.position,
                timeout_ms: activities.timeout_ms(std::slice::from_ref(&worker), timeouts),
                workers: vec![worker],
                reason,
            }),
            // The stuck worker has already exited or been evicted.
            Stall::Stuck { .. } => None,
            Stall::Deadlock { reason } => {
                tracing::warn!(job = %job.id, reason, "the workers are deadlocked; regrouping them");
                self.count_break(cx, newest.attempt, &reason);
                self.recovery.mark_broken(reason);
                cx.invalidate_view();
                None
            }
        }
    }

    /// If the whole job has made no progress for its timeout, returns the members that are not
    /// waiting for another member. Also applies between two generations.
    fn hang_of_all(&self, cx: &JobContext<'_>, timeouts: &Timeouts) -> Option<Hang> {
        let standstill = self.standstill(cx)?;
        let timeout_ms = self.activities.timeout_ms(&standstill.busy, timeouts);
        if standstill.ms < timeout_ms || standstill.busy.is_empty() {
            return None;
        }
        // Don't evict during a checkpoint write, which would lose the state being saved. A worker
        // without a session can't report such a write.
        let mut busy = standstill.busy.iter();
        if standstill.waits_for_disk || !busy.all(|worker| cx.is_connected(worker)) {
            return None;
        }
        let step = standstill.position.step;
        let time = Seconds { ms: standstill.ms };
        Some(Hang {
            workers: standstill.busy,
            position: standstill.position,
            reason: format!("it made no progress after step {step} for {time}"),
            timeout_ms,
        })
    }
}

/// The reason shown for a job that failed by hanging too often, with advice and stack traces.
fn failure(job: &Job, hang: &Hang, stack_report: &StackReport) -> Diagnostic {
    let reason = format!(
        "workers hung {MAX_HANGS} times, last after step {}{}",
        hang.position.step,
        reader_samples(job, hang).unwrap_or_default()
    );
    let timeout_s = job.spec.step_timeout_ms().unwrap_or_default() / 1_000;
    let failure = stack_report.failure(Code::WORKER_HUNG, &reason);
    let failure = failure.hint(format!(
        "if the workers are just slow and need more than {timeout_s} s, raise \
         elastic.step_timeout_s"
    ));
    if job.restorable_checkpoint(None).is_none() {
        return failure;
    }
    // Suggest ten times the timeout, but at most a day.
    let longer_s = (10 * timeout_s).min(86_400);
    failure.hint(format!(
        "to continue from the newest checkpoint, run `convoy fork {} --set \
         elastic.step_timeout_s={longer_s}`",
        job.id
    ))
}

/// Describes the samples of the hung step, if the job uses Convoy's data readers. A script's own
/// data loaders report their samples themselves.
fn reader_samples(job: &Job, hang: &Hang) -> Option<String> {
    let spec = JobSpec::from_json(job.spec.json()).ok()?;
    if spec.data.is_none() || spec.has_decode() || hang.position.phase != Phase::Train {
        return None;
    }
    let first = hang.workers.first()?;
    let member = job
        .active_members()
        .find(|member| member.worker == *first)?;
    describe_samples(job, &spec, hang.position.step, &member.shards)
}
