//! Disaster recovery: turns the saved state of a lost cluster into that of a new cluster, whose
//! jobs continue from their checkpoint files.
//!
//! The lost cluster may have run for any length of time after this state was saved. So every
//! counter that names a file or identifies a process skips past the values that the lost cluster
//! may have used.

use convoy_common::ids::{
    ClusterEpoch, Generation, Incarnation, JobId, NodeId, StepIndex, WorkerRef,
};
use convoy_common::job_kind::JobKind;
use convoy_common::owner::OwnerToken;
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::generation_checks::check_attempt;
use super::generations::roll_back;
use crate::command::{CommandResult, FoundCheckpoint, Outcome};
use crate::event::{Event, EventSubject, Fact};
use crate::job::{Job, JobPhase};
use crate::members::Members;
use crate::node::NodeState;
use crate::records::{Checkpoint, GenerationRecord, Holder};
use crate::shared_map::SharedMap;
use crate::text::truncate_path;
use crate::time_tracker::TimeTracker;
use crate::version::ClusterVersion;

/// How many job and generation numbers to skip. Users read these numbers, so they are kept small
/// instead of being derived from the clock. If the lost cluster used more, each job's owner token
/// and attempt ids still keep their files apart.
pub const SKIPPED_NUMBERS: u64 = 1_000;

/// The newest recovery of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Higher than the epoch of every cluster that this one replaces.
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

    /// Agents and workers ignore coordinators with a lower epoch than they have seen.
    #[must_use]
    pub fn epoch(&self) -> ClusterEpoch {
        self.recovery
            .map_or_else(ClusterEpoch::default, |recovery| recovery.epoch)
    }

    /// Makes this the initial state of a new cluster, without coordinators, agents or workers. This
    /// is not a replicated command: the caller stores the result as the first snapshot of a new
    /// log.
    ///
    /// The new epoch, Raft term and worker incarnations are derived from `unix_ms`, because only
    /// the time can order two recoveries from the same backup. This assumes fewer than one election
    /// per second and one worker start per millisecond.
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
        // Can't fail: there are no coordinators left, and no newer version is committed.
        let _ = self.set_version(ClusterVersion::NEWEST);
        self.newest_incarnation = self.newest_incarnation.max(Incarnation(unix_ms));
        self.newest_job = self.newest_job.saturating_add(SKIPPED_NUMBERS);
        self.mark_nodes_lost();
        self.end_workers();
        self.usage.stop_all(self.events.latest_unix_ms());
        let jobs: Vec<JobId> = self.jobs().map(|job| job.id.clone()).collect();
        for job in jobs {
            self.track_time(&job, TimeTracker::stop);
            self.recover_job(&job, recovery.epoch);
        }
        let event_unix_ms = self.events.advance_clock(Some(unix_ms));
        let first_job = self.newest_job.saturating_add(1);
        let fact = Fact::ClusterRecovered { first_job };
        let event = Event::new(self.version, event_unix_ms, fact, EventSubject::default());
        self.events.add(event);
        recovery
    }

    fn mark_nodes_lost(&mut self) {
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

    /// Marks all workers as exited: any that still run may be in generations unknown to this state.
    fn end_workers(&mut self) {
        let holders = self.slot_holders().map(|(_, _, worker)| worker.clone());
        for worker in holders.collect::<Vec<WorkerRef>>() {
            self.mark_exited(
                &worker,
                "it was lost when the cluster was recovered".to_owned(),
            );
            let job = self.jobs.get_mut(&worker.job);
            if let Some(assigned) = job.and_then(|job| job.workers.get_mut(&worker.worker)) {
                // Ignore the worker's reports, and don't count its exit against the job.
                (assigned.is_evicted, assigned.is_drained) = (true, true);
            }
        }
    }

    /// Keeps an unfinished job from reusing generation numbers or folders of the lost cluster.
    fn recover_job(&mut self, id: &JobId, epoch: ClusterEpoch) {
        let job = self.jobs.get_mut(id);
        let Some(job) = job.filter(|job| !matches!(job.phase, JobPhase::Finished { .. })) else {
            return;
        };
        match job.kind() {
            JobKind::Training => {}
            JobKind::Command(_) => return self.fail_recovered_command(id),
        }
        // A job that has trained continues from its checkpoints.
        if !job.generations.is_empty() {
            job.skip_generations_after(job.next_generation());
            job.drop_checkpoints_without_manifest();
            (job.planned, job.suspicion, job.member_losses) = (None, None, None);
            return;
        }
        // The lost cluster may have finished this job. A new token makes it start in other folders.
        let parts = [job.token().0.to_le_bytes(), epoch.0.to_le_bytes()];
        job.owner_token = Some(OwnerToken::from_parts(&[&parts[0], &parts[1]]));
        if job.phase == JobPhase::Forming {
            self.jobs.set_phase(id, JobPhase::Waiting);
        }
    }

    /// Continues a job from a checkpoint that an agent found on disk. Its manifest proves that the
    /// lost cluster committed it.
    pub(super) fn adopt_checkpoint(&mut self, found: FoundCheckpoint) -> CommandResult {
        let FoundCheckpoint {
            agent,
            job: ref id,
            attempt,
            checkpoint: mut found,
        } = found;
        self.current_agent(&agent)?;
        let job = self.training_job(id)?;
        if !job.may_adopt_checkpoint() {
            return Ok(Outcome::Unchanged);
        }
        let (generation, step) = (found.key.generation, found.key.step);
        let folder = truncate_path(std::mem::take(&mut found.key.folder));
        let newest = job.restorable_checkpoint(None);
        if newest.is_some_and(|newest| newest.key.step >= step) {
            // Nothing newer was found, but it may be another copy of a known checkpoint.
            let is_shared = false;
            return self.on_copy_stored(agent, id, (generation, step), folder, is_shared);
        }
        if !job.may_descend_from(generation, step) {
            return Ok(Outcome::Unchanged);
        }
        check_attempt(job, attempt)?;
        let reason = format!(
            "the cluster was recovered, and node {} has a checkpoint that is newer than the \
             recovered state",
            agent.node
        );
        found.key.folder.clone_from(&folder);
        found.manifest_written = true;
        found.holders = vec![Holder::complete(agent.node, folder)];
        let marks_recovery = self.version >= ClusterVersion::TYPED_FIELDS;
        let job = self.job_mut(id)?;
        job.add_adopted(found);
        let rollback = roll_back(job, attempt, (generation, step), reason);
        if let Some(record) = job.generations.last_mut() {
            record.is_recovery = marks_recovery;
        }
        Ok(Outcome::Formed(rollback))
    }
}

impl Job {
    /// Whether the job has not trained since the cluster was recovered, so that nodes may have
    /// newer checkpoints than the state records.
    #[must_use]
    pub fn may_adopt_checkpoint(&self) -> bool {
        self.skipped_generations.is_some()
    }

    fn skip_generations_after(&mut self, used: Generation) {
        let last = Generation(used.0.saturating_add(SKIPPED_NUMBERS));
        self.skipped_generations = self.skipped_generations.max(Some(last));
    }

    /// Forgets the checkpoints that have no manifest. The lost cluster may have deleted their
    /// folders, and a worker would then retry the manifest forever. Their files are not deleted: if
    /// the lost cluster completed a checkpoint, agents will find it again.
    fn drop_checkpoints_without_manifest(&mut self) {
        self.checkpoints.retain_mut(|existing| {
            let is_shared = existing.holders.is_empty();
            existing.holders.retain(|holder| holder.manifest_written);
            existing.manifest_written && (is_shared || !existing.holders.is_empty())
        });
    }

    /// Whether the job may continue from this checkpoint. Rules out those that the job abandoned
    /// but that are still on a disk.
    fn may_descend_from(&self, generation: Generation, step: StepIndex) -> bool {
        let is_target = |existing: &Checkpoint| existing.id() == (generation, step);
        let started_later = self
            .generation(generation)
            .is_some_and(|existing| existing.start > step);
        // The number comes from a file and may be anything, so make sure that later generation
        // numbers can't overflow.
        let is_valid_number = (1..u64::MAX / 2).contains(&generation.0);
        is_valid_number && !started_later && !self.released.iter().any(is_target)
    }

    /// Records a checkpoint found on disk, replacing any other at the same step.
    fn add_adopted(&mut self, found: Checkpoint) {
        let (number, step) = (found.key.generation, found.key.step);
        if self.generation(number).is_none() {
            // One placeholder represents all generations of the lost cluster that led to the
            // checkpoint.
            let index = self
                .generations
                .partition_point(|existing| existing.number < number);
            let parent = self.generations[..index]
                .iter()
                .rfind(|existing| existing.start <= step);
            let placeholder = GenerationRecord {
                number,
                attempt: found.key.attempt,
                parent: parent.map_or(Generation(0), |parent| parent.number),
                start: parent.map(|parent| parent.start).unwrap_or_default(),
                members: Members::default(),
                nodes: Vec::new(),
                started: true,
                restored: None,
                is_recovery: false,
                reached: None,
            };
            self.generations.insert(index, placeholder);
        }
        self.skip_generations_after(number);
        self.checkpoints
            .retain(|existing| existing.key.step != step);
        let keeps_best = true;
        self.insert_checkpoint(found, keeps_best);
    }
}
