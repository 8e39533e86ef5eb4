//! Checkpoints of which nodes keep a copy each, as they have no folder in common.

use std::collections::BTreeSet;

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};

use super::Cluster;
use super::results::check_reach;
use crate::command::{AgentRef, Answer, CopyLoss, Fence, Outcome};
use crate::job::Job;
use crate::records::{Checkpoint, CheckpointKey, CopyReport, Holder, Member};
use crate::refusal::Refusal;
use crate::text::cut_path;
use crate::version::ClusterVersion;

impl Cluster {
    pub(super) fn commit_copies(
        &mut self,
        worker: WorkerRef,
        mut key: CheckpointKey,
        copies: Vec<CopyReport>,
    ) -> Answer {
        let by = Fence {
            worker,
            generation: key.generation,
            attempt: key.attempt,
        };
        let (job, generation) = self.fenced(&by)?;
        check_reach(job, generation, key.step, true)?;
        let first = check_copies(key.step, &copies)?.report.clone();
        let holders = copies.into_iter().map(|copy| Holder {
            node: copy.node,
            folder: copy.folder,
            manifest_written: false,
            is_shared: false,
        });
        let holders: Vec<Holder> = holders.collect();
        if let Some(first) = holders.first() {
            key.folder.clone_from(&first.folder);
        }
        self.add_checkpoint(
            &by.worker.job,
            Checkpoint {
                key,
                slices: vec![first.slice],
                weights_sha256: first.weights_sha256,
                manifest_written: false,
                holders,
            },
        )
    }
}

impl Cluster {
    /// A node made a copy, or found that it has the folder in which the checkpoint lies.
    pub(super) fn copy_kept(
        &mut self,
        agent: AgentRef,
        id: &JobId,
        (generation, step): (Generation, StepIndex),
        folder: String,
        is_shared: bool,
    ) -> Answer {
        self.current_agent(&agent)?;
        let known = self
            .known_job(id)?
            .checkpoints
            .iter()
            .find(|known| known.id() == (generation, step));
        // Older versions neither complete a copy whose writer left no manifest, nor begin to track
        // a checkpoint in a folder that all nodes share.
        let is_ignored = |known: &Checkpoint| match self.version >= ClusterVersion::DURABLE {
            true => known.holders.is_empty() && !is_shared,
            false => known.holders.is_empty() || known.holder(&agent.node).is_some(),
        };
        if known.is_some_and(is_ignored) {
            return Ok(Outcome::Unchanged);
        }
        let holder = Holder {
            node: agent.node,
            folder: cut_path(folder),
            manifest_written: true,
            is_shared,
        };
        Ok(
            match self.changed_job(id)?.add_copy((generation, step), holder) {
                true => Outcome::Done,
                false => Outcome::Unchanged,
            },
        )
    }

    pub(super) fn copy_lost(&mut self, loss: &CopyLoss) -> Answer {
        let is_meant = |known: &Checkpoint| {
            known.id() == (loss.generation, loss.step)
                && (known.holders.is_empty() || known.holder(&loss.node).is_some())
        };
        let Some(index) = self
            .known_job(&loss.job)?
            .checkpoints
            .iter()
            .position(is_meant)
        else {
            return Ok(Outcome::Unchanged);
        };
        self.changed_job(&loss.job)?
            .lose_copy(index, &loss.node, &loss.reason);
        Ok(Outcome::Done)
    }

    /// Before version 4, a checkpoint on one node's disk had no holder, like one in a shared folder.
    /// Those of ended jobs get theirs, so that they are copied too.
    pub(super) fn name_holders_of_old_checkpoints(&mut self) {
        let mut found = Vec::new();
        for job in self.jobs_from(0).filter(|job| job.phase.is_over()) {
            let untracked = job
                .checkpoints
                .iter()
                .filter(|kept| kept.manifest_written && kept.holders.is_empty());
            for kept in untracked {
                let members = job
                    .generation(kept.key.generation)
                    .into_iter()
                    .flat_map(|writers| &writers.members);
                let nodes = BTreeSet::from_iter(members.map(|member| job.node_of(&member.worker)));
                if let [Some(node)] = Vec::from_iter(nodes)[..]
                    && self.nodes.contains_key(node)
                {
                    let holder = Holder {
                        node: node.clone(),
                        folder: kept.key.folder.clone(),
                        manifest_written: true,
                        is_shared: false,
                    };
                    found.push((job.id.clone(), kept.id(), holder));
                }
            }
        }
        for (id, checkpoint, holder) in found {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.add_copy(checkpoint, holder);
            }
        }
    }

    /// The node that alone keeps a checkpoint which all of these members wrote; none where they are on several, which then have one folder,
    /// or where its agent is too old to copy checkpoints.
    pub(super) fn only_holder(&self, job: &Job, members: &[Member], folder: &str) -> Vec<Holder> {
        if self.version < ClusterVersion::RESUMABLE {
            return Vec::new();
        }
        let nodes = members.iter().filter_map(|member| {
            let known = job.workers.get(&member.worker.worker)?;
            (known.incarnation == member.worker.incarnation).then_some(&known.node)
        });
        let nodes: BTreeSet<&NodeId> = nodes.collect();
        let copies = |id: &&NodeId| {
            let node = self.nodes.get(id);
            node.is_some_and(|node| !node.offer.copies_address.is_empty())
        };
        let only = nodes.first().copied().filter(|_| nodes.len() == 1);
        let only = only.filter(copies).map(|node| Holder {
            node: node.clone(),
            folder: folder.to_owned(),
            manifest_written: false,
            is_shared: false,
        });
        only.into_iter().collect()
    }
}

/// The same bytes lie on several nodes. Returns the first copy.
fn check_copies(step: StepIndex, copies: &[CopyReport]) -> Result<&CopyReport, Refusal> {
    let nodes: BTreeSet<&NodeId> = copies.iter().map(|copy| &copy.node).collect();
    let is_same = |first: &CopyReport| copies.iter().all(|copy| copy.report == first.report);
    let first = copies.first().filter(|first| is_same(first));
    first
        .filter(|_| nodes.len() > 1 && nodes.len() == copies.len())
        .ok_or_else(|| Refusal::CopiesDiffer {
            step,
            nodes: copies.iter().map(|copy| copy.node.clone()).collect(),
        })
}
