//! Acts on workers that send heartbeats but have made no progress for the job's step timeout.
//!
//! They are evicted, whether or not others wait for them. If all wait for each other, the group is
//! re-formed. Hangs that keep a job from getting past a step fail it; a new leader restarts that
//! count.

use convoy_common::ids::{Generation, Phase, Position, StepIndex, WorkerRef};
use convoy_common::script_failure::HANG_MARKER;
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::cause::Cause;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::Seconds;

use super::activity::Stall;
use super::poison::describe_samples;
use super::stacks::{MAX_EXPLAINED_EVICTIONS, StackReport};
use super::{JobContext, LiveJob};

/// As for crashes: one or two may be the fault of a node or a file server.
const MAX_HANGS: u32 = 3;

/// The generations that have hung since the job last got further.
#[derive(Clone, Copy, Debug)]
pub(super) struct HangCount {
    /// The completed steps at the first of them.
    step: StepIndex,
    /// The newest of them.
    generation: Generation,
    count: u32,
}

impl HangCount {
    /// Counts a hang at `position`. Workers that hang in the same generation count once.
    fn after(previous: Option<Self>, position: Position) -> Self {
        let generation = position.generation;
        match previous {
            Some(previous) if position.step <= previous.step => Self {
                step: previous.step,
                generation: generation.max(previous.generation),
                count: previous.count + u32::from(generation > previous.generation),
            },
            Some(_) | None => Self {
                step: position.step,
                generation,
                count: 1,
            },
        }
    }
}

/// Workers that are due to be evicted.
struct Hang {
    workers: Vec<WorkerRef>,
    position: Position,
    reason: String,
}

impl LiveJob {
    /// Evicts the workers that hang once their stacks are known, or records that the job fails.
    pub(super) fn evict_hung(&mut self, cx: &mut JobContext<'_>) -> Vec<Command> {
        let hang = self.awaited_hang(cx).or_else(|| self.hang_of_all(cx));
        let Some(hang) = hang else {
            return Vec::new();
        };
        let Some(stack_report) = self.locate(cx, &hang.workers) else {
            return Vec::new();
        };
        // The positions of older workers lag within a step.
        if hang.workers.iter().any(|worker| cx.reports_stacks(worker)) {
            let hangs = HangCount::after(self.hangs, hang.position);
            self.hangs = Some(hangs);
            if hangs.count >= MAX_HANGS {
                let reason = failure(cx.job, &hang, &stack_report);
                self.record_fault(cx, Cause::CoordinatorDecision(reason));
                return Vec::new();
            }
        }
        let advice = "; if it is only slow, raise elastic.step_timeout_s";
        let explained = stack_report.explain(&hang.reason, advice);
        let evict = |(index, worker): (usize, WorkerRef)| {
            let reason = if index < MAX_EXPLAINED_EVICTIONS {
                explained.clone()
            } else {
                format!("{}{advice}", hang.reason)
            };
            tracing::warn!(%worker, reason, "evicts a worker that hangs");
            Command::EvictWorker { worker, reason }
        };
        hang.workers.into_iter().enumerate().map(evict).collect()
    }

    /// Finds a member that the others are waiting for. In a deadlock, re-forms the group instead.
    fn awaited_hang(&mut self, cx: &mut JobContext<'_>) -> Option<Hang> {
        let job = cx.job;
        let timeout_ms = job.spec.step_timeout_ms()?;
        let newest = job.newest_generation()?;
        if self.attempts.current().is_some() || self.recovery.broken().is_some() {
            return None;
        }
        // During a switch, the members of both generations wait for each other.
        let members = job.needed_workers();
        let activities = &self.activities;
        match activities.detect_stall(newest.number, members, timeout_ms)? {
            Stall::Stuck { worker, reason } if job.is_live(&worker) => Some(Hang {
                position: activities.latest(&worker)?.position,
                workers: vec![worker],
                reason,
            }),
            Stall::Stuck { .. } => None,
            Stall::Deadlock { reason } => {
                tracing::warn!(job = %job.id, reason, "a new group is formed");
                self.count_break(cx, newest.attempt, &reason);
                self.recovery.mark_broken(reason);
                cx.invalidate_view();
                None
            }
        }
    }

    /// Finds the busy members of a job in which nothing moves, also between two generations.
    fn hang_of_all(&self, cx: &JobContext<'_>) -> Option<Hang> {
        let standstill = self.standstill(cx)?;
        if standstill.ms < cx.job.spec.step_timeout_ms()? || standstill.busy.is_empty() {
            return None;
        }
        // An eviction would lose the state that is being saved. Older workers don't report that.
        let mut busy = standstill.busy.iter();
        if standstill.waits_for_disk || !busy.all(|worker| cx.reports_stacks(worker)) {
            return None;
        }
        let step = standstill.position.step;
        let time = Seconds { ms: standstill.ms };
        Some(Hang {
            workers: standstill.busy,
            position: standstill.position,
            reason: format!("it made no progress after step {step} for {time}"),
        })
    }
}

fn failure(job: &Job, hang: &Hang, stack_report: &StackReport) -> String {
    let reason = format!(
        "{HANG_MARKER}{MAX_HANGS} times, last after step {}{}",
        hang.position.step,
        reader_samples(job, hang).unwrap_or_default()
    );
    let timeout_s = job.spec.step_timeout_ms().unwrap_or_default() / 1_000;
    let mut advice = format!(
        "; if the step is expected to take longer than {timeout_s} s, raise elastic.step_timeout_s"
    );
    if job.restorable_checkpoint(None).is_some() {
        advice += &format!(
            ": `convoy fork {} --set elastic.step_timeout_s={}` continues from the newest checkpoint",
            job.id,
            (10 * timeout_s).min(86_400)
        );
    }
    stack_report.explain(&reason, &advice).trim_end().to_owned()
}

/// The samples of the hung step, if Convoy's readers load them. A script's loaders name their own.
fn reader_samples(job: &Job, hang: &Hang) -> Option<String> {
    let spec = JobSpec::from_json(job.spec.json()).ok()?;
    if spec.data.is_none() || hang.position.phase != Phase::Train {
        return None;
    }
    let first = hang.workers.first()?;
    let member = job
        .active_members()
        .find(|member| member.worker == *first)?;
    describe_samples(job, &spec, hang.position.step, &member.shards)
}
