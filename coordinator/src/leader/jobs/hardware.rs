//! Decides when a job moves to a different *kind* of node. Nodes of one kind compute bit-identical
//! results, so a move ends the job's bitwise reproducibility. See
//! [`convoy_state_machine::hardware_search`].

use convoy_state_machine::Command;
use convoy_state_machine::changed_code::with_original_files;
use convoy_state_machine::hardware_search::HardwareSearch;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;

use super::JobContext;
use crate::config::ms;
use crate::leader::sessions::Sessions;

/// How long a job has lacked nodes of its kind. A new leader restarts the wait.
#[derive(Debug, Default)]
pub(super) struct HardwareWait {
    since: Option<MonotonicTime>,
}

impl HardwareWait {
    /// Returns the command that moves the job to other hardware, once that is due. If the results
    /// differ for a reason other than hardware, the command accepts the changed code or fails the
    /// job instead.
    pub(super) fn due_move(&mut self, cx: &JobContext<'_>) -> Option<Command> {
        let job = cx.job;
        // The node and numerics of each worker that has loaded the job.
        let reported = job.live_workers().filter_map(|worker| {
            let class = cx.sessions.worker(&worker)?.numerics.as_ref()?;
            Some((&job.workers.get(&worker.worker)?.node, class))
        });
        let reported: Vec<_> = reported.collect();
        let Some(search) = HardwareSearch::new(cx.cluster, job, &reported) else {
            self.since = None;
            return None;
        };
        let waited_ms = cx.now.ms_since(*self.since.get_or_insert(cx.now));
        // The argument says whether the job has waited long enough for a node of its own kind.
        let numerics = search.destination(waited_ms >= ms(cx.timings.hardware_wait))?;
        if search.is_same_hardware() {
            return Some(Command::AcceptCode {
                job: job.id.clone(),
                current: job.current_generation(),
                numerics: with_original_files(job, numerics),
            });
        }
        if let Some(failure) = search.reason_not_to_move() {
            return Some(cx.fail_command(failure));
        }
        tracing::warn!(job = %job.id, to = %numerics, waited_ms, "moving the job to different hardware; its results will no longer be bitwise reproducible");
        Some(Command::MoveJob {
            job: job.id.clone(),
            current: job.current_generation(),
            numerics: with_original_files(job, numerics),
        })
    }
}

/// Whether resuming the job may move it to other hardware, which requires that it isn't training.
/// The sessions are needed to tell, because after a cluster restart the state still lists the old
/// workers.
pub(in crate::leader) fn may_move(job: &Job, sessions: &Sessions) -> bool {
    let members = job.members().map(|member| &member.worker);
    let active = members.filter(|worker| job.is_live(worker) && sessions.is_present(worker));
    let is_training = !job.phase.is_over() && active.count() >= job.min_members() as usize;
    job.numerics.is_some() && !is_training
}
