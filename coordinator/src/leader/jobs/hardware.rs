//! When a job moves to other hardware: see [`convoy_state_machine::hardware`].

use convoy_state_machine::hardware::HardwareSearch;
use convoy_state_machine::job::Job;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

use super::Context;
use crate::config::ms;
use crate::leader::sessions::Sessions;

/// How long a job has lacked nodes of its kind. A new leader begins to count anew.
#[derive(Debug, Default)]
pub(super) struct HardwareWait {
    since: Option<MonotonicTime>,
}

impl HardwareWait {
    /// The move to other hardware, if that is due.
    pub(super) fn due_move(&mut self, cx: &Context<'_>) -> Option<Command> {
        let job = cx.job;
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
        let numerics = search.destination(waited_ms >= ms(cx.timings.other_hardware))?;
        tracing::warn!(job = %job.id, to = %numerics, waited_ms, "moves to other hardware");
        Some(Command::MoveJob {
            job: job.id.clone(),
            current: job.current_generation(),
            numerics: numerics.clone(),
        })
    }
}

/// Whether a resume command finds the job at a standstill, so that it allows a move. The state
/// alone can't tell: it still holds the workers of a cluster that has just been started again.
pub(in crate::leader) fn may_move(cluster: &Cluster, job: &Job, sessions: &Sessions) -> bool {
    let members = job.members().map(|member| &member.worker);
    let at_work = members.filter(|worker| job.is_live(worker) && sessions.is_present(worker));
    let is_training = !job.phase.is_over() && at_work.count() >= job.min_members() as usize;
    cluster.version() >= ClusterVersion::PORTABLE && job.numerics.is_some() && !is_training
}
