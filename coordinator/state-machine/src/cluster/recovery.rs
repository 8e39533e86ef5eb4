//! The state of a lost cluster becomes that of a new one, whose jobs continue from their files.
//!
//! The lost cluster may have gone on after this state, for any length of time. So every number that
//! names a file or fences a process continues above what it can have used.

use convoy_common::ids::{
    ClusterEpoch, Generation, Incarnation, JobId, NodeId, StepIndex, WorkerRef,
};
use convoy_common::ledger::RECOVERY_REASON;
use convoy_common::owner::OwnerToken;
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::generations::{check_attempt, go_back};
use crate::command::{Answer, FoundCheckpoint, Outcome};
use crate::event::{About, Event, Fact};
use crate::job::{Job, JobPhase};
use crate::node::NodeState;
use crate::records::{Checkpoint, GenerationRecord, Holder};
use crate::shared_map::SharedMap;
use crate::text::cut_path;
use crate::version::ClusterVersion;

/// Job numbers and generations that are skipped. People read them, so they are not taken from the
/// clock. Where the lost cluster used more, owner tokens and attempts still keep files apart.
const SKIPPED_NUMBERS: u64 = 1_000;

/// The newest recovery of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Above that of every cluster that this one replaces.
    pub epoch: ClusterEpoch,
    /// The Raft term that the new log begins with; earlier terms belong to lost clusters.
    pub first_term: u64,
}

impl Cluster {
    /// None if this cluster was never recovered.
    #[must_use]
    pub fn recovery(&self) -> Option<Recovery> {
        self.recovery
    }

    /// The epoch that agents and workers compare.
    #[must_use]
    pub fn epoch(&self) -> ClusterEpoch {
        self.recovery
            .map_or_else(ClusterEpoch::default, |recovery| recovery.epoch)
    }

    /// Makes this the first state of a new cluster, without coordinators, agents or workers. It is
    /// no command: the caller stores the result as the first snapshot of a new log.
    ///
    /// Epoch, term and incarnations follow the clock `unix_ms`, which alone orders two recoveries
    /// from one backup. No cluster has an election a second or starts a worker a millisecond.
    pub fn recover(&mut self, unix_ms: u64) -> Recovery {
        let terms = self.jobs().map(|job| job.newest_attempt().term);
        let terms = terms.chain(self.recovery.map(|before| before.first_term));
        let newest_term = terms.max().unwrap_or(0);
        let recovery = Recovery {
            epoch: ClusterEpoch(unix_ms.max(self.epoch().0.saturating_add(1))),
            first_term: (unix_ms / 1_000).max(newest_term.saturating_add(1)),
        };
        self.recovery = Some(recovery);
        self.replicas = SharedMap::default();
        // Only a coordinator or a newer committed version could stand against it, and neither is here.
        let _ = self.set_version(ClusterVersion::NEWEST);
        self.newest_incarnation = self.newest_incarnation.max(Incarnation(unix_ms));
        self.newest_job = self.newest_job.saturating_add(SKIPPED_NUMBERS);
        self.lose_nodes();
        self.end_workers();
        let jobs: Vec<JobId> = self.jobs().map(|job| job.id.clone()).collect();
        for job in jobs {
            self.recover_job(&job, recovery.epoch);
        }
        let (unix_ms, first_job) = (
            self.events.moment(Some(unix_ms)),
            self.newest_job.saturating_add(1),
        );
        let fact = Fact::ClusterRecovered { first_job };
        let event = Event::new(self.version, unix_ms, fact, About::default());
        self.events.add(event);
        recovery
    }

    fn lose_nodes(&mut self) {
        let alive = self.nodes().filter(|(_, node)| node.is_alive());
        let alive: Vec<NodeId> = alive.map(|(id, _)| id.clone()).collect();
        for id in alive {
            if let Some(node) = self.nodes.get_mut(&id) {
                let reason = "its agent has not connected since the cluster was recovered";
                let reason = reason.to_owned();
                node.state = NodeState::Lost { reason };
            }
        }
    }

    /// Workers that still run may be in generations of which this state knows nothing.
    fn end_workers(&mut self) {
        let holders = self.slot_holders().map(|(_, _, worker)| worker.clone());
        for worker in holders.collect::<Vec<WorkerRef>>() {
            self.bury(&worker, "ended as the cluster was recovered".to_owned());
            let job = self.jobs.get_mut(&worker.job);
            if let Some(assigned) = job.and_then(|job| job.workers.get_mut(&worker.worker)) {
                // Nothing that it says counts, and its end is no fault of the job.
                (assigned.is_evicted, assigned.is_drained) = (true, true);
            }
        }
    }

    fn recover_job(&mut self, id: &JobId, epoch: ClusterEpoch) {
        let job = self.jobs.get_mut(id);
        let Some(job) = job.filter(|job| !matches!(job.phase, JobPhase::Finished { .. })) else {
            return;
        };
        if !job.generations.is_empty() {
            job.skip_generations_after(job.next_generation());
            job.forget_unwritten_manifests();
            (job.planned, job.suspicion, job.deaths) = (None, None, None);
            return;
        }
        // The lost cluster may have trained it to its end. This one begins it in other folders.
        let parts = [job.token().0.to_le_bytes(), epoch.0.to_le_bytes()];
        job.owner_token = Some(OwnerToken::from_parts(&[&parts[0], &parts[1]]));
        if job.phase == JobPhase::Forming {
            self.jobs.set_phase(id, JobPhase::Waiting);
        }
    }

    /// A manifest on a disk proves that the lost cluster committed its checkpoint.
    pub(super) fn adopt_checkpoint(&mut self, found: FoundCheckpoint) -> Answer {
        let FoundCheckpoint {
            agent,
            job: ref id,
            attempt,
            checkpoint: mut found,
        } = found;
        self.current_agent(&agent)?;
        let job = self.training_job(id)?;
        if !job.seeks_checkpoint() {
            return Ok(Outcome::Unchanged);
        }
        let (generation, step) = (found.key.generation, found.key.step);
        let folder = cut_path(std::mem::take(&mut found.key.folder));
        let newest = job.checkpoints.iter().rfind(|known| known.manifest_written);
        if newest.is_some_and(|newest| newest.key.step >= step) {
            return self.copy_kept(agent, id, (generation, step), folder, false);
        }
        if !job.may_descend_from(generation, step) {
            return Ok(Outcome::Unchanged);
        }
        check_attempt(job, attempt)?;
        let reason = format!(
            "{RECOVERY_REASON}, and node {} has a checkpoint that is newer than the recovered state",
            agent.node
        );
        found.key.folder.clone_from(&folder);
        found.manifest_written = true;
        found.holders = vec![Holder {
            node: agent.node,
            folder,
            manifest_written: true,
            is_shared: false,
        }];
        let job = self.changed_job(id)?;
        job.add_adopted(found);
        let point = go_back(job, attempt, (generation, step), reason);
        Ok(Outcome::Formed(point))
    }
}

impl Job {
    /// Whether it has not trained since the cluster was recovered, so that nodes may have newer
    /// checkpoints than the state knows.
    #[must_use]
    pub fn seeks_checkpoint(&self) -> bool {
        self.skipped_generations.is_some()
    }

    fn skip_generations_after(&mut self, used: Generation) {
        let last = Generation(used.0.saturating_add(SKIPPED_NUMBERS));
        self.skipped_generations = self.skipped_generations.max(Some(last));
    }

    /// The lost cluster may have deleted their folders since, and a worker would try for ever to
    /// write them. Those that it wrote and kept are found again, so nothing is released here.
    fn forget_unwritten_manifests(&mut self) {
        self.checkpoints.retain_mut(|known| {
            let is_shared = known.holders.is_empty();
            known.holders.retain(|holder| holder.manifest_written);
            known.manifest_written && (is_shared || !known.holders.is_empty())
        });
    }

    /// A checkpoint that the job has abandoned may still be on a disk.
    fn may_descend_from(&self, generation: Generation, step: StepIndex) -> bool {
        let is_it =
            |known: &Checkpoint| (known.key.generation, known.key.step) == (generation, step);
        let began_later = self
            .generation(generation)
            .is_some_and(|known| known.start > step);
        let is_in_range = (1..u64::MAX / 2).contains(&generation.0);
        is_in_range && !began_later && !self.released.iter().any(is_it)
    }

    fn add_adopted(&mut self, found: Checkpoint) {
        let (number, step) = (found.key.generation, found.key.step);
        if self.generation(number).is_none() {
            // Stands for all generations of the lost cluster that led to the checkpoint.
            let index = self
                .generations
                .partition_point(|known| known.number < number);
            let parent = self.generations[..index]
                .iter()
                .rfind(|known| known.start <= step);
            let unrecorded = GenerationRecord {
                number,
                attempt: found.key.attempt,
                parent: parent.map_or(Generation(0), |parent| parent.number),
                start: parent.map(|parent| parent.start).unwrap_or_default(),
                members: Vec::new(),
                started: true,
                restored: None,
                reached: None,
            };
            self.generations.insert(index, unrecorded);
        }
        self.skip_generations_after(number);
        self.checkpoints.retain(|known| known.key.step != step);
        self.list_checkpoint(found, true);
    }
}
