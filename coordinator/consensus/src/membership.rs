//! The membership of the Raft group, and the validation and encoding of membership changes.

use bytes::Bytes;
use convoy_common::ids::ReplicaId;
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;
use prost::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use crate::error::ProposalError;

/// How many entries a learner may lag behind and still be promoted. It catches up on these before
/// the promotion commits.
pub(crate) const MAX_PROMOTION_LAG: u64 = 256;

/// The members of the Raft group. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    pub voters: Vec<ReplicaId>,
    /// Replicas that receive the log but don't vote.
    pub learners: Vec<ReplicaId>,
    /// In a joint configuration, the old voters, of which a majority is needed too.
    pub voters_outgoing: Vec<ReplicaId>,
    /// The voters that become learners when the joint configuration ends.
    pub learners_next: Vec<ReplicaId>,
    /// Whether Raft leaves the joint configuration automatically.
    pub auto_leave: bool,
}

impl Replicas {
    /// Whether `id` is a member in any role.
    #[must_use]
    pub fn contains(&self, id: ReplicaId) -> bool {
        self.is_voter(id) || self.learners.contains(&id) || self.learners_next.contains(&id)
    }

    /// Whether `id` is a current or outgoing voter.
    #[must_use]
    pub fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }

    /// Whether the group is in a joint configuration, changing several members at once.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    pub(crate) fn from_conf_state(state: &ConfState) -> Self {
        Self {
            voters: sorted(state.get_voters()),
            learners: sorted(state.get_learners()),
            voters_outgoing: sorted(state.get_voters_outgoing()),
            learners_next: sorted(state.get_learners_next()),
            auto_leave: state.auto_leave,
        }
    }

    /// The metadata of a snapshot at `index` with this membership.
    pub(crate) fn to_meta(&self, index: u64, term: u64) -> SnapshotMeta {
        SnapshotMeta {
            index,
            term,
            voters: raw_ids(&self.voters),
            learners: raw_ids(&self.learners),
            voters_outgoing: raw_ids(&self.voters_outgoing),
            learners_next: raw_ids(&self.learners_next),
            auto_leave: self.auto_leave,
        }
    }
}

fn sorted(ids: &[u64]) -> Vec<ReplicaId> {
    let mut ids: Vec<_> = ids.iter().copied().map(ReplicaId).collect();
    ids.sort_unstable();
    ids
}

fn raw_ids(ids: &[ReplicaId]) -> Vec<u64> {
    ids.iter().map(|id| id.0).collect()
}

pub(crate) fn conf_state(meta: &SnapshotMeta) -> ConfState {
    let mut state = ConfState::default();
    state.set_voters(meta.voters.clone());
    state.set_learners(meta.learners.clone());
    state.set_voters_outgoing(meta.voters_outgoing.clone());
    state.set_learners_next(meta.learners_next.clone());
    state.auto_leave = meta.auto_leave;
    state
}

/// A change to the members of the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a non-voting replica, which then catches up from the leader.
    AddLearner(ReplicaId),
    /// A learner that has caught up becomes a voter.
    Promote(ReplicaId),
    /// Removes a voter or learner permanently. Its id is never reused.
    Remove(ReplicaId),
    /// Atomically replaces a voter with a learner that has caught up.
    Replace {
        remove: ReplicaId,
        promote: ReplicaId,
    },
}

impl MembershipChange {
    /// The replica that this change makes a voter, if any.
    pub(crate) fn promoted(self) -> Option<ReplicaId> {
        match self {
            Self::Promote(id) | Self::Replace { promote: id, .. } => Some(id),
            Self::AddLearner(_) | Self::Remove(_) => None,
        }
    }

    /// Checks that the change is valid for the current `members` and `leader`.
    pub(crate) fn check(self, members: &Replicas, leader: ReplicaId) -> Result<(), ProposalError> {
        let invalid = |reason: String| Err(ProposalError::InvalidChange { reason });
        if let Some(id) = self.promoted()
            && !members.learners.contains(&id)
        {
            return invalid(format!(
                "coordinator {id} is not a learner (learners: {:?}); add it as a non-voting \
                 learner before promoting it",
                raw_ids(&members.learners)
            ));
        }
        match self {
            Self::AddLearner(id) if id.0 == 0 => {
                invalid("0 is not a valid coordinator id".to_owned())
            }
            Self::AddLearner(id) if members.contains(id) => {
                invalid(format!("coordinator {id} belongs to the cluster already"))
            }
            Self::Remove(id) | Self::Replace { remove: id, .. } if !members.contains(id) => {
                invalid(format!("coordinator {id} does not belong to the cluster"))
            }
            Self::Remove(id) | Self::Replace { remove: id, .. } if id == leader => {
                Err(ProposalError::RemovesLeader { leader })
            }
            Self::AddLearner(_) | Self::Promote(_) | Self::Remove(_) | Self::Replace { .. } => {
                Ok(())
            }
        }
    }

    /// Encodes the change as the data of a log entry.
    pub(crate) fn encode(self, proposer: &v1::Proposer) -> Bytes {
        let step = |kind: v1::MembershipStepKind, id: ReplicaId| v1::MembershipStep {
            kind: kind.into(),
            replica: id.0,
        };
        let steps = match self {
            Self::AddLearner(id) => vec![step(v1::MembershipStepKind::Learner, id)],
            Self::Promote(id) => vec![step(v1::MembershipStepKind::Voter, id)],
            Self::Remove(id) => vec![step(v1::MembershipStepKind::Remove, id)],
            Self::Replace { remove, promote } => vec![
                step(v1::MembershipStepKind::Remove, remove),
                step(v1::MembershipStepKind::Voter, promote),
            ],
        };
        let change = v1::MembershipChange {
            // `Auto` uses a joint configuration only if there are several steps, and leaves it
            // automatically.
            transition: v1::MembershipTransition::Auto.into(),
            steps,
            context: proposer.encode_to_vec().into(),
        };
        change.encode_to_vec().into()
    }
}

/// Encodes the entry that adds an initial voter to a new cluster. It is identical on all replicas.
pub(crate) fn encode_bootstrap_voter(voter: u64) -> Vec<u8> {
    let change = v1::MembershipChange {
        transition: v1::MembershipTransition::Auto.into(),
        steps: vec![v1::MembershipStep {
            kind: v1::MembershipStepKind::Voter.into(),
            replica: voter,
        }],
        context: Bytes::new(),
    };
    change.encode_to_vec()
}

/// Decodes a membership entry into the raft-rs change and its proposer.
pub(crate) fn decode(data: Bytes) -> Result<(ConfChangeV2, Option<v1::Proposer>), String> {
    let change = v1::MembershipChange::decode(data).map_err(|error| error.to_string())?;
    let mut converted = ConfChangeV2::default();
    converted.set_transition(match change.transition() {
        v1::MembershipTransition::Auto => ConfChangeTransition::Auto,
        v1::MembershipTransition::Implicit => ConfChangeTransition::Implicit,
        v1::MembershipTransition::Explicit => ConfChangeTransition::Explicit,
    });
    let mut steps = Vec::with_capacity(change.steps.len());
    for step in &change.steps {
        let kind = v1::MembershipStepKind::try_from(step.kind)
            .map_err(|_| format!("unknown type of membership change: {}", step.kind))?;
        let mut single = ConfChangeSingle::default();
        single.set_change_type(match kind {
            v1::MembershipStepKind::Voter => ConfChangeType::AddNode,
            v1::MembershipStepKind::Remove => ConfChangeType::RemoveNode,
            v1::MembershipStepKind::Learner => ConfChangeType::AddLearnerNode,
        });
        single.node_id = step.replica;
        steps.push(single);
    }
    converted.set_changes(steps.into());
    let proposer = if change.context.is_empty() {
        None
    } else {
        let proposer = v1::Proposer::decode(change.context).map_err(|error| error.to_string())?;
        Some(proposer)
    };
    Ok((converted, proposer))
}
