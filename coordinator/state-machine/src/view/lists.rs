//! Lists of jobs and of nodes: one line each.

use std::collections::BTreeMap;

use convoy_common::ids::{
    EpochIndex, Generation, JobId, NodeId, SlotIndex, StepIndex, UserName, WorkerRef,
};
use convoy_common::inputs::StagingView;

use super::{Live, Scheduling, progress, reason, warnings};
use crate::cluster::Cluster;
use crate::job::{Job, JobTimes, PhaseName};
use crate::limits::{MAX_SUMMARY_REASON_BYTES, MAX_SUMMARY_WARNINGS};
use crate::node::{Node, NodeState, Withheld};
use crate::records::Evaluation;
use crate::text::cut;

/// A job in a list.
#[derive(Clone, Debug, PartialEq)]
pub struct JobSummary {
    /// Which job.
    pub id: JobId,
    /// Counts the jobs of the cluster: the order of their submission.
    pub number: u64,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it.
    pub owner: Option<UserName>,
    /// Where it stands.
    pub phase: PhaseName,
    /// One sentence with subject and numbers, in every phase; cut to [`MAX_SUMMARY_REASON_BYTES`].
    pub reason: String,
    /// The first [`MAX_SUMMARY_WARNINGS`], cut likewise.
    pub warnings: Vec<String>,
    /// If so, the first warning names one.
    pub has_lost_checkpoints: bool,
    /// The most workers that it may have.
    pub wanted: u32,
    /// Its priority and its place in the queue.
    pub scheduling: Scheduling,
    /// Workers that hold a slot.
    pub live: u32,
    /// Members of its current generation that may work.
    pub training: u32,
    /// Its current generation; 0 before the first.
    pub generation: Generation,
    /// Completed steps, once known.
    pub step: Option<StepIndex>,
    /// Steps of the whole job, once known.
    pub steps: Option<u64>,
    /// The epoch that it is in, from 0, once known; as many as it has once it is finished.
    pub epoch: Option<EpochIndex>,
    /// Epochs of the whole job, once known.
    pub epochs: Option<u32>,
    /// Images per second, once known.
    pub images_per_second: Option<f64>,
    /// Of the newest step that is known.
    pub loss: Option<f64>,
    /// The newest one.
    pub evaluation: Option<Evaluation>,
    /// While a node stages its inputs.
    pub staging: Option<StagingView>,
    /// When what happened to it.
    pub times: JobTimes,
}

/// A node in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Which machine.
    pub id: NodeId,
    /// Why it is not there; none while it is alive.
    pub lost: Option<String>,
    /// Whether it is lost because its certificate was revoked.
    pub is_revoked: bool,
    /// Why its workers leave it and no others are placed on it; none while that is not so.
    pub drains: Option<String>,
    /// Whether it drains, and no worker is left. The leader also waits for copies of its files.
    pub is_drained: bool,
    /// Workers that it can run at the same time.
    pub slots: u32,
    /// Who holds which of them.
    pub used: Vec<SlotUse>,
    /// Address that other nodes reach its workers at.
    pub advertised_host: String,
    /// Where its agent answers other agents; empty if nowhere.
    pub copies_address: String,
    /// What its owner says about it.
    pub labels: BTreeMap<String, String>,
    /// How its agent's build names itself.
    pub build: String,
    /// The protocol that its agent speaks.
    pub protocol_version: u32,
    /// Bytes of memory that each worker may use, if that is limited.
    pub worker_memory_bytes: Option<u64>,
    /// Slots that can't be used now, if there are any.
    pub withheld: Option<Withheld>,
}

/// A slot that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotUse {
    /// Which slot.
    pub slot: SlotIndex,
    /// Who holds it.
    pub worker: WorkerRef,
}

/// `job` as one line of a list.
#[must_use]
pub fn job_summary(cluster: &Cluster, job: &Job, live: Live<'_>) -> JobSummary {
    let progress = progress(job, live);
    let (progress, staging) = (progress.as_ref(), live.inputs.staging_of(job));
    let scheduling = Scheduling::new(cluster, job, live.plan);
    let reason = reason(cluster, job, live);
    let warnings = warnings(job, live).into_iter().take(MAX_SUMMARY_WARNINGS);
    let sentence = reason.lines().next().unwrap_or_default().to_owned();
    let live = u32::try_from(job.live_workers().count()).unwrap_or(u32::MAX);
    let training = job.members().filter(|member| job.is_live(&member.worker));
    JobSummary {
        id: job.id.clone(),
        number: job.number,
        name: job.spec.name().to_owned(),
        owner: job.owner_name().cloned(),
        phase: job.state(),
        reason: cut(sentence, MAX_SUMMARY_REASON_BYTES),
        warnings: warnings
            .map(|warning| cut(warning, MAX_SUMMARY_REASON_BYTES))
            .collect(),
        has_lost_checkpoints: !job.lost_checkpoints().is_empty(),
        wanted: job.wanted,
        scheduling,
        live,
        training: u32::try_from(training.count()).unwrap_or(u32::MAX),
        generation: job.current_generation(),
        step: progress.map(|progress| progress.position.step),
        steps: progress.map(|progress| progress.steps),
        epoch: progress.map(|progress| progress.epoch),
        epochs: progress.map(|progress| progress.epochs),
        // Nobody trains without workers, whatever was told last.
        images_per_second: progress
            .filter(|_| live > 0 || job.phase.is_over())
            .map(|progress| progress.images_per_second)
            .filter(|rate| *rate > 0.0),
        loss: progress.map(|progress| progress.loss),
        evaluation: job.evaluations.last().cloned(),
        staging,
        times: job.times,
    }
}

/// A node as one line of a list.
#[must_use]
pub fn node_view(cluster: &Cluster, id: &NodeId, node: &Node) -> NodeView {
    let offer = &node.offer;
    // A worker's further slots have no numbers of their own, and are shown with the last that are not named.
    let mut unnamed = (0..offer.slots)
        .rev()
        .map(SlotIndex)
        .filter(|slot| cluster.slot_holder(id, *slot).is_none());
    let mut used = Vec::new();
    for (slot, worker) in cluster.holders_on(id) {
        let further = unnamed.by_ref().take(cluster.slots_of(worker) as usize - 1);
        used.extend([slot].into_iter().chain(further).map(|slot| SlotUse {
            slot,
            worker: worker.clone(),
        }));
    }
    used.sort_by_key(|used| used.slot);
    NodeView {
        id: id.clone(),
        lost: match &node.state {
            NodeState::Alive => None,
            NodeState::Lost { reason } => Some(reason.clone()),
        },
        is_revoked: node.is_revoked,
        drains: node.drains().map(str::to_owned),
        is_drained: node.drains().is_some() && !cluster.has_workers_on(id),
        slots: offer.slots,
        used,
        advertised_host: offer.advertised_host.clone(),
        labels: offer.labels.clone(),
        copies_address: offer.copies_address.clone(),
        build: offer.build.clone(),
        protocol_version: offer.protocol_version,
        worker_memory_bytes: offer.worker_memory_bytes,
        withheld: offer.withheld.clone(),
    }
}
