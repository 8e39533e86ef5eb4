//! The coordinators' replicated state: jobs, nodes, generations and checkpoints. Only
//! [`Cluster::apply`] changes it. A job is *open* until it finishes, fails or is cancelled. A
//! *generation* is a fixed set of workers that train a job together, and an *incarnation* is one
//! process of a worker or agent.

mod accounts;
mod archive;
mod clients;
mod continuations;
mod copies;
mod dispatch;
mod fences;
pub(crate) mod file_copies;
mod generation_checks;
mod generations;
mod hardware;
mod inputs;
#[cfg(test)]
mod inspection;
mod interrupted_starts;
mod job_table;
mod job_totals;
mod jobs;
mod lost_time;
mod node_health;
mod nodes;
mod notifications;
mod numerics;
mod observability;
mod owners;
mod pauses;
mod planned;
mod queue;
mod recovery;
mod released_checkpoints;
pub(crate) mod removals;
mod results;
mod runs;
mod slow_nodes;
mod storage;
mod upgrades;
mod usage;
mod user_limits;
mod workers;

pub(crate) use archive::RUN_ENDED;
use convoy_common::accounts::Accounts;
use convoy_common::ids::{Incarnation, JobId, NodeId, ReplicaId, SlotIndex, UserName, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::command::{CommandResult, Envelope};
use crate::event::EventLog;
use crate::job::{AssignedWorker, EndedJobCounts, Job, PhaseName};
use crate::node::Node;
use crate::rejection::Rejection;
use crate::replica::Replica;
use crate::shared_map::SharedMap;
use crate::text::TextField;
use crate::usage_history::UsageHistory;
use crate::version::ClusterVersion;

use clients::Clients;
use job_table::JobTable;
pub use recovery::{Recovery, SKIPPED_NUMBERS};

/// The replicated state.
///
/// Clones are cheap and copy-on-write, so a snapshot can be written while more commands are
/// applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The committed cluster version, under whose rules commands are applied.
    version: ClusterVersion,
    /// The number of commands applied, including rejected and duplicate ones.
    applied: u64,
    /// The most recently assigned worker incarnation.
    newest_incarnation: Incarnation,
    /// The number of the newest job.
    newest_job: u64,
    clients: Clients,
    replicas: SharedMap<ReplicaId, Replica>,
    nodes: SharedMap<NodeId, Node>,
    jobs: JobTable,
    #[serde(default, skip_serializing_if = "EventLog::is_default")]
    events: EventLog,
    #[serde(default, skip_serializing_if = "is_default")]
    endings: EndedJobCounts,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery: Option<Recovery>,
    #[serde(default, skip_serializing_if = "Accounts::is_untouched")]
    accounts: Accounts,
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    shares: SharedMap<UserName, queue::UserShare>,
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    webhook_cursors: SharedMap<String, u64>,
    /// How many milliseconds each job had waited when that was reported.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    long_waits: SharedMap<JobId, u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    limits: user_limits::Limits,
    #[serde(default, skip_serializing_if = "is_default")]
    usage: UsageHistory,
}

impl Cluster {
    /// The empty state of a cluster that lasts for one CLI command. Job numbers start at
    /// `first_job`, so that separate runs get different job ids.
    ///
    /// A later build replays the run's journal from this state, so its version is fixed, and a
    /// leader records any higher one. Runs of builds before that version recorded none, and are
    /// replayed under it too.
    #[must_use]
    pub fn for_single_run(first_job: u64) -> Self {
        Self {
            version: ClusterVersion::ONE_PROTOCOL,
            newest_job: first_job.saturating_sub(1),
            ..Self::default()
        }
    }

    /// Applies one committed command atomically. A retry of a client's newest command returns the
    /// original result without being applied again.
    ///
    /// Call [`Cluster::check_build`] first, and stop if that fails.
    ///
    /// # Errors
    /// If the command is invalid in this state.
    pub fn apply(&mut self, envelope: impl Into<Envelope>) -> CommandResult {
        let Envelope {
            origin,
            unix_ms,
            mut command,
        } = envelope.into();
        self.applied += 1;
        // A command without an origin is not deduplicated, and has no user whose rights to check.
        let Some(origin) = origin else {
            return self.dispatch_and_record(unix_ms, command, None);
        };
        TextField::ClientId.check(&origin.client_id)?;
        // Ties the client id to its user, so that different users can't share one.
        let origin = origin.scoped();
        if let Some(result) = self.clients.cached_result(&origin, self.applied) {
            return result;
        }
        self.check_owner(&command, origin.actor.as_ref())?;
        self.check_priority(&command, origin.actor.as_ref())?;
        self.add_default_time_limit(&mut command, origin.actor.as_ref());
        let result = self
            .check_storage(&command, origin.actor.as_ref())
            .and_then(|()| self.dispatch_and_record(unix_ms, command, origin.actor.as_ref()));
        self.assign_owner(&result, &origin, unix_ms);
        self.clients.record(origin, result.clone(), self.applied);
        result
    }

    /// The committed cluster version.
    #[must_use]
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// All jobs, ordered by id.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter()
    }

    /// The most recently assigned worker incarnation. A worker with a higher one was assigned by a
    /// newer state.
    #[must_use]
    pub fn newest_incarnation(&self) -> Incarnation {
        self.newest_incarnation
    }

    /// The number of jobs, including ended ones.
    #[must_use]
    pub fn job_count(&self) -> usize {
        self.jobs.len()
    }

    #[must_use]
    pub fn open_job_count(&self) -> usize {
        self.jobs.open_len()
    }

    /// Counts of ended jobs by outcome, including jobs that are no longer stored.
    #[must_use]
    pub fn endings(&self) -> EndedJobCounts {
        self.endings
    }

    /// The jobs that have not ended, in submission order.
    pub fn open_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.open()
    }

    /// The open jobs that are past [`crate::job::JobPhase::Waiting`].
    pub fn started_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.started()
    }

    /// The jobs with this number or a larger one, in the order of their submission.
    pub fn jobs_from(&self, number: u64) -> impl Iterator<Item = &Job> {
        self.jobs.starting_at(number)
    }

    /// The jobs with a smaller number, newest first.
    pub fn jobs_before(&self, number: u64) -> impl Iterator<Item = &Job> {
        self.jobs.before(number)
    }

    #[must_use]
    pub fn job(&self, id: &JobId) -> Option<&Job> {
        self.jobs.get(id)
    }

    /// The job with this [`Job::number`].
    #[must_use]
    pub fn job_by_number(&self, number: u64) -> Option<&Job> {
        self.jobs_from(number)
            .next()
            .filter(|job| job.number == number)
    }

    /// All nodes, including lost ones, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.iter()
    }

    /// The number of nodes, including lost ones.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes by id, from this id on.
    pub fn nodes_from(&self, id: &NodeId) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.starting_at(id)
    }

    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// All occupied slots with their workers, ordered by node and slot.
    pub fn slot_holders(&self) -> impl Iterator<Item = (&NodeId, SlotIndex, &WorkerRef)> {
        let holders = self.jobs.holders();
        holders.map(|((node, slot), worker)| (node, *slot, worker))
    }

    #[must_use]
    pub fn slot_holder(&self, node: &NodeId, slot: SlotIndex) -> Option<&WorkerRef> {
        self.jobs.holder(node, slot)
    }

    /// How many slots a worker takes.
    #[must_use]
    pub fn slots_of(&self, worker: &WorkerRef) -> u32 {
        self.job(&worker.job)
            .map_or(1, |job| job.spec.slots_per_worker())
    }

    /// How many slots of this node are held.
    #[must_use]
    pub fn slots_held(&self, node: &NodeId) -> u32 {
        self.holders_on(node)
            .map(|(_, worker)| self.slots_of(worker))
            .sum()
    }

    /// The occupied slots of this node with their workers, ordered by slot.
    pub fn holders_on<'a>(
        &'a self,
        node: &'a NodeId,
    ) -> impl Iterator<Item = (SlotIndex, &'a WorkerRef)> {
        self.jobs.holders_on(node)
    }

    /// Why this worker must leave gracefully: its job is paused or shrinking, or its node is
    /// draining. `None` if it stays.
    #[must_use]
    pub fn leave_reason(&self, worker: &WorkerRef) -> Option<String> {
        let (job, assigned) = self.current_worker(worker).ok()?;
        if let Some(reason) = &job.paused {
            return Some(format!("the job is paused: {reason}"));
        }
        if let Some(reason) = &assigned.released {
            let change = if job.size() == 0 {
                "is paused"
            } else {
                "shrinks"
            };
            return Some(format!("the job {change}: {reason}"));
        }
        if let Some(reason) = &assigned.restart_reason {
            return Some(format!("it is restarted: {reason}"));
        }
        let node = &assigned.node;
        let reason = self.nodes.get(node)?.drain_reason()?;
        Some(format!("node {node} drains: {reason}"))
    }

    /// Looks up exactly this incarnation of a worker.
    ///
    /// # Errors
    /// If the job or worker is unknown or the incarnation is not the current one.
    pub fn current_worker(&self, worker: &WorkerRef) -> Result<(&Job, &AssignedWorker), Rejection> {
        let job = self.require_job(&worker.job)?;
        let assigned = job.require_worker(worker.worker)?;
        if assigned.incarnation != worker.incarnation {
            let current = assigned.incarnation;
            return Err(Rejection::StaleIncarnation {
                given: worker.clone(),
                current,
            });
        }
        Ok((job, assigned))
    }

    fn require_job(&self, id: &JobId) -> Result<&Job, Rejection> {
        self.jobs
            .get(id)
            .ok_or_else(|| Rejection::UnknownJob { job: id.clone() })
    }

    fn require_node(&self, id: &NodeId) -> Result<&Node, Rejection> {
        self.nodes
            .get(id)
            .ok_or_else(|| Rejection::UnknownNode { node: id.clone() })
    }

    fn open_job(&self, id: &JobId) -> Result<&Job, Rejection> {
        let job = self.require_job(id)?;
        if job.phase.is_over() {
            return Err(job.already_over());
        }
        Ok(job)
    }

    /// A job that has a generation and is not over.
    fn training_job(&self, id: &JobId) -> Result<&Job, Rejection> {
        let job = self.open_job(id)?;
        if job.phase.name() != PhaseName::Training {
            return Err(job.wrong_phase(PhaseName::Training));
        }
        Ok(job)
    }

    /// Whether the cluster version lets jobs survive the loss of workers.
    fn is_elastic(&self) -> bool {
        self.version >= ClusterVersion::ELASTIC_JOBS
    }

    fn job_mut(&mut self, id: &JobId) -> Result<&mut Job, Rejection> {
        self.jobs
            .get_mut(id)
            .ok_or_else(|| Rejection::UnknownJob { job: id.clone() })
    }
}
