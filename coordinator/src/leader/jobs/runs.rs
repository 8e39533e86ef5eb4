//! Supervises a command job: one that runs an arbitrary program instead of training steps. A *run*
//! is one start of all of its workers. These workers have no sessions with the leader, so it knows
//! them only from their agents' reports.

use convoy_common::ids::WorkerId;
use convoy_state_machine::command::{Command, RunChange};
use convoy_state_machine::job::{Job, WorkerProcess};
use convoy_state_machine::runs;
use convoy_state_machine::time::{MonotonicTime, Seconds};

use super::{JobContext, LiveJob};
use crate::config::ms;

/// The minimum time before a run is restarted. It slows the restarts of a command that fails at
/// once, and gives clients time to see the logs of each run.
const MIN_RUN_MS: u64 = 2_000;

/// Tracks since when the number of workers that have yet to start in a run has been unchanged.
#[derive(Debug)]
pub(super) struct RunStage {
    run: u64,
    unstarted_workers: usize,
    since: MonotonicTime,
    /// When this leader first decided about the job, in whichever run.
    known_since: MonotonicTime,
}

impl LiveJob {
    /// Proposes the command job's next step, such as restarting it, ending it or evicting a worker.
    pub(super) fn decide_run(&mut self, cx: &mut JobContext<'_>) {
        self.drop_old_stack_request(cx.now);
        self.report_command_stall(cx);
        let run = cx.job.runs.number;
        let unstarted_workers = unstarted(cx.job).count();
        let stage = &mut self.run_stage;
        let known_since = stage.as_ref().map_or(cx.now, |stage| stage.known_since);
        // `since` restarts with each run, each time that a worker starts, and with a new leader.
        stage.take_if(|stage| stage.run != run || stage.unstarted_workers != unstarted_workers);
        let since = stage
            .get_or_insert(RunStage {
                run,
                unstarted_workers,
                since: cx.now,
                known_since,
            })
            .since;
        // A new leader must not enforce the time limit at once. Agents first need to resend the
        // exits of workers that finished within the limit.
        let knows_all_exits = cx.now.ms_since(known_since) >= ms(cx.timings.failover_grace);
        let at_limit = runs::enforce_time_limit(cx.job, cx.proposals.unix_ms());
        let decision = runs::decide(cx.cluster, cx.job, cx.proposals.unix_ms())
            .or(at_limit.filter(|_| knows_all_exits))
            .or_else(|| evict_late_worker(cx, since))
            .or_else(|| self.evict_hung_command(cx));
        let Some(command) = decision else {
            return;
        };
        let is_restart = matches!(
            command,
            Command::ChangeRun {
                change: RunChange::Restart { .. },
                ..
            }
        );
        if !is_restart || cx.now.ms_since(since) >= MIN_RUN_MS {
            cx.propose_decision(command);
        }
    }
}

fn unstarted(job: &Job) -> impl Iterator<Item = WorkerId> {
    let workers = job.workers.iter();
    workers.filter_map(|(id, worker)| (worker.process == WorkerProcess::Assigned).then_some(*id))
}

/// Evicts a worker that has taken too long to start. Only the first unstarted worker is blamed,
/// since the others may be waiting for it.
fn evict_late_worker(cx: &JobContext<'_>, since: MonotonicTime) -> Option<Command> {
    let id = unstarted(cx.job).next()?;
    let node = &cx.job.workers[&id].node;
    let stalled_ms = cx.stalled_ms(node, since);
    if stalled_ms < ms(cx.timings.attach_timeout) {
        return None;
    }
    let mut reason = format!(
        "it did not start within {} (attach_ms)",
        Seconds { ms: stalled_ms }
    );
    if let Some(status) = cx.inputs.status_on(&cx.job.id, node) {
        reason = format!("{reason}; its agent is {status}");
    }
    Some(Command::EvictWorker {
        worker: cx.job.worker_ref(id)?,
        reason,
    })
}
