//! Builds the `Prepare` and `PrepareNext` messages, which tell a worker about the group of workers
//! that it will train with next.
//!
//! Workers are connected in a ring. Larger groups also have shortcuts, extra connections that let
//! an all-reduce take a logarithmic number of hops. With `peers_of: Some(worker)`, a message lists
//! only that worker's neighbourhood; with `None`, it lists all members.
//!
//! **Invariant:** in a group with shortcuts, a message takes logarithmic space and time in the size
//! of the group. The exception is the message to the worker that reads a checkpoint.

use convoy_common::ids::{Attempt, JobId, Rank, WorkerId};
use convoy_common::topology::neighbourhood;
use convoy_proto::v1;
use convoy_state_machine::membership::{FormationPlan, NextGeneration, StartPoint};
use convoy_state_machine::records::Member;
use convoy_wire as common_wire;

use super::copies::{manifest, manifest_without_slices};
use crate::leader::RingSecurity;

pub(super) fn prepare(
    job: &JobId,
    attempt: Attempt,
    plan: &FormationPlan,
    peers_of: Option<WorkerId>,
    security: &RingSecurity,
) -> v1::Prepare {
    let StartPoint {
        parent,
        parent_start: _,
        step,
        phase,
        source,
    } = &plan.start;
    // Only the source, the worker that reads the checkpoint, needs the list of its files.
    let restore = source.as_ref().and_then(|source| {
        let checkpoint = source.restore.as_ref()?;
        let is_source = |worker| rank_of(worker, &plan.members) == Some(source.rank);
        Some(match peers_of.is_none_or(is_source) {
            true => manifest(job, checkpoint),
            false => manifest_without_slices(job, checkpoint),
        })
    });
    let receivers = source.as_ref().map_or(&[][..], |source| &source.receivers);
    let listing = Listing::new(&plan.members, receivers, peers_of);
    v1::Prepare {
        // Filled in by `session::secrets`.
        ring_key: Vec::new(),
        encryption: encryption(security),
        attempt: Some(common_wire::attempt(attempt)),
        members: listing.members,
        start_step: step.0,
        parent_generation: parent.0,
        start_phase: common_wire::phase(*phase).into(),
        restore,
        source_rank: source.as_ref().map(|source| source.rank.0),
        receiver_ranks: listing.receiver_ranks,
        world_size: listing.world_size,
    }
}

pub(super) fn prepare_next(
    attempt: Attempt,
    next: &NextGeneration,
    peers_of: Option<WorkerId>,
    security: &RingSecurity,
) -> v1::PrepareNext {
    let listing = Listing::new(&next.members, &next.receivers, peers_of);
    v1::PrepareNext {
        // Filled in by `session::secrets`.
        ring_key: Vec::new(),
        encryption: encryption(security),
        attempt: Some(common_wire::attempt(attempt)),
        parent_generation: next.parent.0,
        members: listing.members,
        source_rank: next.source.0,
        receiver_ranks: listing.receiver_ranks,
        world_size: listing.world_size,
    }
}

fn encryption(security: &RingSecurity) -> Option<v1::RingEncryption> {
    match security {
        RingSecurity::ClusterKey | RingSecurity::JobKey => None,
        RingSecurity::Encrypted { local_workers } => Some(v1::RingEncryption {
            local_workers: local_workers.iter().map(|worker| worker.0).collect(),
        }),
    }
}

/// The description of the members that `Prepare` and `PrepareNext` have in common.
struct Listing {
    members: Vec<v1::Member>,
    receiver_ranks: Vec<u32>,
    world_size: u32,
}

impl Listing {
    /// `members` and `receivers` (the workers that are sent the training state) must be in rank
    /// order.
    fn new(members: &[Member], receivers: &[Rank], peers_of: Option<WorkerId>) -> Self {
        let world_size = u32::try_from(members.len()).unwrap_or(u32::MAX);
        // The ranks that the message lists: all of them, or the worker's neighbourhood.
        let ranks = match peers_of.map(|worker| rank_of(worker, members)) {
            None => Vec::from_iter((0..world_size).map(Rank)),
            Some(Some(rank)) => Vec::from_iter(neighbourhood(rank, world_size)),
            // The worker is not a member of the new group, because it is leaving.
            Some(None) => Vec::new(),
        };
        let is_receiver = |rank: &&Rank| receivers.binary_search(rank).is_ok();
        Self {
            members: Vec::from_iter(ranks.iter().map(|rank| member(&members[rank.0 as usize]))),
            receiver_ranks: Vec::from_iter(ranks.iter().filter(is_receiver).map(|rank| rank.0)),
            // 0 means that all members are listed, so their number is the world size.
            world_size: peers_of.map_or(0, |_| world_size),
        }
    }
}

/// Relies on ranks being in the order of worker ids.
fn rank_of(worker: WorkerId, members: &[Member]) -> Option<Rank> {
    let index = members.binary_search_by_key(&worker, |member| member.worker.worker);
    Some(members[index.ok()?].rank)
}

fn member(member: &Member) -> v1::Member {
    v1::Member {
        worker: Some(common_wire::worker_ref(&member.worker)),
        rank: member.rank.0,
        data_address: member.data_address.clone(),
        shards: member.shards.iter().map(|shard| shard.0).collect(),
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::{Incarnation, WorkerRef};

    use super::*;

    /// Lists a group of the first 1,024 even worker ids, in which ranks 4 and 5 lack the state.
    fn listing(peers_of: Option<u32>) -> (Vec<u32>, Vec<u32>, u32) {
        let members = Vec::from_iter((0..1_024).map(|rank| Member {
            worker: WorkerRef {
                job: JobId::try_from("tiny-1".to_owned()).unwrap(),
                worker: WorkerId(2 * rank),
                incarnation: Incarnation(1),
            },
            rank: Rank(rank),
            data_address: String::new(),
            shards: Vec::new(),
        }));
        let listing = Listing::new(&members, &[Rank(4), Rank(5)], peers_of.map(WorkerId));
        let ranks = listing.members.iter().map(|member| member.rank).collect();
        (ranks, listing.receiver_ranks, listing.world_size)
    }

    #[test]
    fn member_is_sent_only_its_peers_and_a_leaving_worker_only_the_size() {
        let peers = vec![0, 1, 2, 3, 5, 9, 17, 33, 65, 129, 257, 513];
        assert_eq!(listing(Some(2)), (peers, vec![5], 1_024));
        assert_eq!(listing(Some(3)), (vec![], vec![], 1_024));
    }

    #[test]
    fn group_without_shortcuts_is_listed_in_full() {
        assert_eq!(listing(None), (Vec::from_iter(0..1_024), vec![4, 5], 0));
    }
}
