//! Decides how a job's workers authenticate and encrypt their ring (the connections over which they
//! add up gradients), and explains the result in the job's status.
//!
//! **Invariant:** the decision is based only on what workers reported in token-authenticated
//! sessions, and on the nodes that the state assigns to them. Workers negotiate nothing with each
//! other.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use convoy_common::ids::{NodeId, WorkerId, WorkerRef};
use convoy_common::spec::JobSpec;
use convoy_state_machine::job::Job;
use convoy_state_machine::view::RingView;

use super::activity::ActivityTracker;
use crate::leader::sessions::Sessions;

/// How one member protects its links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RingSecurity {
    /// Some member has no token, so workers authenticate each other with the cluster key, if any.
    ClusterKey,
    /// Workers authenticate each other with a key that is specific to the job.
    JobKey,
    /// Like `JobKey`, and links use TLS, except to the members on the same node.
    Encrypted { local_workers: Arc<[WorkerId]> },
}

/// Why a ring is not encrypted.
#[derive(Clone, Copy)]
enum Obstacle {
    NoToken(WorkerId),
    TurnedOff,
}

#[derive(Debug, Default)]
pub(super) struct RingPolicy {
    /// The spec's `ring.encrypt` setting. Cached, because reading it requires parsing the spec.
    is_wanted: OnceLock<bool>,
}

impl RingPolicy {
    /// Decides how a group of `members` protects its ring. Returns a function that gives the
    /// setting for each worker.
    pub(super) fn decide<'w, 'j, M: Iterator<Item = &'w WorkerRef> + Clone>(
        &self,
        job: &'j Job,
        sessions: &Sessions,
        members: M,
    ) -> impl Fn(WorkerId) -> RingSecurity + use<'j, M> {
        let obstacle = self.obstacle(job, sessions, members.clone());
        let mut by_node: BTreeMap<_, Vec<WorkerId>> = BTreeMap::new();
        for member in members {
            if let Some(node) = node_of(job, member.worker) {
                by_node.entry(node).or_default().push(member.worker);
            }
        }
        let by_node = BTreeMap::from_iter(
            by_node
                .into_iter()
                .map(|(node, ids)| (node, Arc::from(ids))),
        );
        move |worker| match obstacle {
            Some(Obstacle::NoToken(_)) => RingSecurity::ClusterKey,
            Some(Obstacle::TurnedOff) => RingSecurity::JobKey,
            None => {
                let local_workers = node_of(job, worker).and_then(|node| by_node.get(node));
                let local_workers = local_workers.cloned().unwrap_or_default();
                RingSecurity::Encrypted { local_workers }
            }
        }
    }

    /// Why the ring can't be encrypted, if it can't. Workers without a session are ignored, so that
    /// cutting a worker's connection to the leader can't turn encryption off.
    fn obstacle<'w>(
        &self,
        job: &Job,
        sessions: &Sessions,
        mut members: impl Iterator<Item = &'w WorkerRef>,
    ) -> Option<Obstacle> {
        let lacks_token = |member: &&WorkerRef| {
            let session = sessions.worker(member);
            session.is_some_and(|session| !session.has_token)
        };
        // A spec that can't be parsed counts as wanting encryption.
        let parse = || JobSpec::from_json(job.spec.json()).map_or(true, |spec| spec.ring.encrypt);
        if let Some(member) = members.find(lacks_token) {
            return Some(Obstacle::NoToken(member.worker));
        }
        (!self.is_wanted.get_or_init(parse)).then_some(Obstacle::TurnedOff)
    }

    /// Describes the ring's encryption for users. This uses what a member reports instead of this
    /// leader's own decision, because an earlier leader may have formed the group.
    pub(super) fn view(
        &self,
        job: &Job,
        sessions: &Sessions,
        activities: &ActivityTracker,
    ) -> Option<RingView> {
        let members = Vec::from_iter(job.live_members().map(|member| &member.worker));
        let mut reports = members
            .iter()
            .filter_map(|member| activities.latest(member));
        let report = reports.find(|report| report.position.generation == job.current_generation());
        let uses_tls = report.filter(|_| !job.phase.is_over())?.is_ring_encrypted;
        let first_node = node_of(job, members.first()?.worker);
        let spans_nodes = (members.iter()).any(|member| node_of(job, member.worker) != first_node);
        let is_on_gpus = job.numerics.as_ref().is_some_and(|kind| kind.is_on_gpu());
        let reason = match (spans_nodes, uses_tls) {
            (false, _) => "all workers are on one node".to_owned(),
            (true, true) if is_on_gpus => {
                "TLS 1.3 between nodes, but NCCL sends gradients and weights unencrypted".to_owned()
            }
            (true, true) => "TLS 1.3 between nodes".to_owned(),
            (true, false) => explain(self.obstacle(job, sessions, members.into_iter())),
        };
        Some(RingView {
            is_encrypted: spans_nodes && uses_tls,
            reason,
        })
    }
}

fn node_of(job: &Job, worker: WorkerId) -> Option<&NodeId> {
    Some(&job.workers.get(&worker)?.node)
}

fn explain(obstacle: Option<Obstacle>) -> String {
    match obstacle {
        Some(Obstacle::NoToken(worker)) => {
            format!("worker {worker} connects to the coordinators without TLS")
        }
        Some(Obstacle::TurnedOff) => "the spec has ring.encrypt = false".to_owned(),
        None => {
            "the workers connected to each other without TLS; pause and resume the job".to_owned()
        }
    }
}
