//! The replicated state: jobs, nodes, generations, checkpoints. Changed by [`Cluster::apply`] alone.

mod accounts;
mod archive;
mod clients;
mod copies;
mod dispatch;
mod fences;
mod generations;
mod hardware;
mod inputs;
#[cfg(test)]
mod inspection;
mod job_table;
mod jobs;
mod kept;
mod nodes;
mod numerics;
mod observed;
mod owners;
mod pauses;
mod planned;
mod queue;
mod recovery;
pub(crate) mod removals;
mod results;
mod upgrades;
mod workers;

pub(crate) use archive::RUN_ENDED;
use convoy_common::accounts::Accounts;
use convoy_common::ids::{Incarnation, JobId, NodeId, ReplicaId, SlotIndex, UserName, WorkerRef};
use serde::{Deserialize, Serialize};

use crate::command::{Answer, Envelope};
use crate::event::EventLog;
use crate::job::{AssignedWorker, Endings, Job, PhaseName};
use crate::node::Node;
use crate::refusal::Refusal;
use crate::replica::Replica;
use crate::shared_map::SharedMap;
use crate::text::Text;
use crate::version::ClusterVersion;

use clients::Clients;
use job_table::JobTable;
pub use recovery::Recovery;

/// The replicated state.
///
/// Cheap to clone: a clone shares everything until one of both changes, so that it can be written elsewhere while commands
/// go on being applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The committed cluster version.
    version: ClusterVersion,
    /// Counts the commands that were applied, refused and repeated ones too.
    applied: u64,
    /// The incarnation given out last.
    newest_incarnation: Incarnation,
    /// The number of the newest job.
    newest_job: u64,
    clients: Clients,
    replicas: SharedMap<ReplicaId, Replica>,
    nodes: SharedMap<NodeId, Node>,
    jobs: JobTable,
    #[serde(default, skip_serializing_if = "EventLog::is_untouched")]
    events: EventLog,
    #[serde(default, skip_serializing_if = "Endings::is_zero")]
    endings: Endings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery: Option<Recovery>,
    #[serde(default, skip_serializing_if = "Accounts::is_untouched")]
    accounts: Accounts,
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    shares: SharedMap<UserName, queue::Share>,
}

impl Cluster {
    /// The empty state of a cluster that lives as long as one command: its log is read by the build that wrote it alone, also where the
    /// command was interrupted or killed, and is resumed. Its first job gets this number, so that the ids of later commands' jobs differ.
    #[must_use]
    pub fn of_one_command(first_job: u64) -> Self {
        Self {
            version: ClusterVersion::NEWEST,
            newest_job: first_job.saturating_sub(1),
            ..Self::default()
        }
    }

    /// Applies one committed command: all of it, or nothing when it is refused. A client's newest command, when it comes
    /// again, is answered as the first time and not applied.
    ///
    /// Whoever applies a log calls [`Cluster::check_build`] before, and stops if that fails.
    ///
    /// # Errors
    /// Why the command does not hold in this state, with what was given and what holds.
    pub fn apply(&mut self, envelope: impl Into<Envelope>) -> Answer {
        let Envelope {
            origin,
            unix_ms,
            command,
        } = envelope.into();
        self.applied += 1;
        let Some(origin) = origin else {
            return self.observed(unix_ms, command, None);
        };
        Text::ClientId.check(&origin.client_id)?;
        let origin = origin.scoped();
        if let Some(answer) = self.clients.recall(&origin, self.applied) {
            return answer;
        }
        self.check_owner(&command, origin.actor.as_ref())?;
        let answer = self.observed(unix_ms, command, origin.actor.as_ref());
        self.assign_owner(&answer, &origin, unix_ms);
        self.clients.remember(origin, answer.clone(), self.applied);
        answer
    }

    /// The committed cluster version.
    #[must_use]
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// All jobs by id.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter()
    }

    /// The incarnation that was given out last. A worker with a newer one is known to a newer state.
    #[must_use]
    pub fn newest_incarnation(&self) -> Incarnation {
        self.newest_incarnation
    }

    /// How many jobs there are, those that are over too.
    #[must_use]
    pub fn job_count(&self) -> usize {
        self.jobs.len()
    }

    /// How many of them are not over.
    #[must_use]
    pub fn open_job_count(&self) -> usize {
        self.jobs.open_len()
    }

    /// How jobs ended, those that are forgotten too.
    #[must_use]
    pub fn endings(&self) -> Endings {
        self.endings
    }

    /// The jobs that are not over, in the order of their submission.
    pub fn open_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.open()
    }

    /// Those of them that were placed: all but those in [`crate::job::JobPhase::Waiting`].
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

    /// The job with this id.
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

    /// All nodes by id, lost ones too.
    pub fn nodes(&self) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.iter()
    }

    /// How many nodes there are, lost ones too.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes by id, from this id on.
    pub fn nodes_from(&self, id: &NodeId) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.nodes.starting_at(id)
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// Who holds which slot, by node and slot.
    pub fn slot_holders(&self) -> impl Iterator<Item = (&NodeId, SlotIndex, &WorkerRef)> {
        let holders = self.jobs.holders();
        holders.map(|((node, slot), worker)| (node, *slot, worker))
    }

    /// Who holds this slot.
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

    /// Who holds slots of this node, by slot.
    pub fn holders_on<'a>(
        &'a self,
        node: &'a NodeId,
    ) -> impl Iterator<Item = (SlotIndex, &'a WorkerRef)> {
        self.jobs.holders_on(node)
    }

    /// Why this worker is to leave its job in order: that is paused or shrunk, or the machine
    /// drains. None while it stays.
    #[must_use]
    pub fn why_leaves(&self, worker: &WorkerRef) -> Option<String> {
        let (job, assigned) = self.current_worker(worker).ok()?;
        if let Some(reason) = &job.paused {
            return Some(format!("the job is paused: {reason}"));
        }
        if let Some(reason) = &assigned.released {
            let what = if job.size() == 0 {
                "is paused"
            } else {
                "shrinks"
            };
            return Some(format!("the job {what}: {reason}"));
        }
        let node = &assigned.node;
        let reason = self.nodes.get(node)?.drains()?;
        Some(format!("node {node} drains: {reason}"))
    }

    /// The worker with exactly this life.
    ///
    /// # Errors
    /// If the job or worker is unknown or the incarnation is not the current one.
    pub fn current_worker(&self, worker: &WorkerRef) -> Result<(&Job, &AssignedWorker), Refusal> {
        let job = self.known_job(&worker.job)?;
        let assigned = job
            .workers
            .get(&worker.worker)
            .ok_or_else(|| Refusal::UnknownWorker {
                job: worker.job.clone(),
                worker: worker.worker,
                workers: job.workers.len(),
            })?;
        if assigned.incarnation != worker.incarnation {
            let current = assigned.incarnation;
            return Err(Refusal::StaleIncarnation {
                given: worker.clone(),
                current,
            });
        }
        Ok((job, assigned))
    }

    fn known_job(&self, id: &JobId) -> Result<&Job, Refusal> {
        self.jobs
            .get(id)
            .ok_or_else(|| Refusal::UnknownJob { job: id.clone() })
    }

    /// A job that is not over.
    fn open_job(&self, id: &JobId) -> Result<&Job, Refusal> {
        let job = self.known_job(id)?;
        if job.phase.is_over() {
            return Err(Refusal::JobOver {
                job: id.clone(),
                phase: job.phase.name(),
            });
        }
        Ok(job)
    }

    /// A job that has a generation and is not over.
    fn training_job(&self, id: &JobId) -> Result<&Job, Refusal> {
        let job = self.open_job(id)?;
        let (phase, wanted) = (job.phase.name(), PhaseName::Training);
        if phase != wanted {
            return Err(Refusal::WrongPhase {
                job: id.clone(),
                phase,
                wanted,
            });
        }
        Ok(job)
    }

    /// Whether jobs outlive their workers.
    fn is_elastic(&self) -> bool {
        self.version >= ClusterVersion::ELASTIC
    }

    /// A job that was found before, to change it.
    fn changed_job(&mut self, id: &JobId) -> Result<&mut Job, Refusal> {
        self.jobs
            .get_mut(id)
            .ok_or_else(|| Refusal::UnknownJob { job: id.clone() })
    }
}
