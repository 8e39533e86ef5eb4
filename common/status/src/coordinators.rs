//! Status API types for the coordinators' Raft group and its health.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of the Raft group, as seen by one coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// The id of the responding coordinator.
    pub answered_by: u64,
    /// The responding coordinator's role.
    pub role: Role,
    /// The leader's id; null if unknown.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// The index of the last log entry known to be committed.
    pub commit: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The index of the last entry in the log.
    pub last_index: u64,
    /// The last index covered by the latest snapshot.
    pub snapshot_index: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The committed cluster version: the format and rules of the stored state.
    pub cluster_version: u32,
    /// A one-sentence summary: whether there is a quorum, and how many failures it tolerates.
    pub health: String,
    /// All coordinators, sorted by id.
    pub coordinators: Vec<Coordinator>,
}

/// A coordinator's current Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A value from a newer version.
    Unknown,
    /// Makes the decisions.
    Leader,
    /// Replicates the leader's log.
    Follower,
    /// Is running for election.
    Candidate,
}

/// One of the coordinators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coordinator {
    /// The coordinator's id.
    pub id: u64,
    /// Whether it votes.
    pub standing: Standing,
    /// The coordinator's URL; empty if unknown.
    #[schema(example = "http://10.0.0.1:7700")]
    pub address: String,
    /// The build version; empty if unknown.
    pub build: String,
    /// The last log index known to match the leader's; may be null unless the leader responds.
    pub matched: Option<u64>,
    /// `leads`, `follows`, `silent` or `gets a snapshot`; may be null unless the leader responds.
    #[schema(example = "follows")]
    pub state: Option<String>,
}

/// Whether a coordinator votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// A value from a newer version.
    Unknown,
    /// A voting member.
    Voter,
    /// Replicates the log but does not vote yet.
    Learner,
    /// Votes until the current membership change completes.
    Leaving,
}

impl From<v1::StatusReply> for Cluster {
    fn from(status: v1::StatusReply) -> Self {
        let coordinators = status.members.iter();
        let coordinators: Vec<Coordinator> = coordinators
            .map(|member| coordinator(member, &status))
            .collect();
        Self {
            answered_by: status.id,
            role: match status.role() {
                v1::CoordinatorRole::Unspecified => Role::Unknown,
                v1::CoordinatorRole::Leader => Role::Leader,
                v1::CoordinatorRole::Follower => Role::Follower,
                v1::CoordinatorRole::Candidate => Role::Candidate,
            },
            leader: status.leader,
            term: status.term,
            commit: status.commit,
            applied: status.applied,
            last_index: status.last_index,
            snapshot_index: status.snapshot_index,
            log_bytes: status.log_bytes,
            cluster_version: status.version,
            health: health(&status, &coordinators),
            coordinators,
        }
    }
}

fn coordinator(member: &v1::CoordinatorMember, status: &v1::StatusReply) -> Coordinator {
    let standing = match member.standing() {
        v1::CoordinatorStanding::Unspecified => Standing::Unknown,
        v1::CoordinatorStanding::Voter => Standing::Voter,
        v1::CoordinatorStanding::Learner => Standing::Learner,
        v1::CoordinatorStanding::Leaving => Standing::Leaving,
    };
    // The leader reports progress only for the others; its own entry is filled in below.
    let progress = member.progress.as_ref();
    let is_leader = status.leader == Some(member.id);
    let state = progress.map(|progress| match progress {
        v1::MemberProgress {
            needs_snapshot: true,
            ..
        } => "gets a snapshot",
        v1::MemberProgress {
            is_active: false, ..
        } => SILENT,
        v1::MemberProgress { .. } => "follows",
    });
    Coordinator {
        id: member.id,
        standing,
        address: member.address.clone(),
        build: member.build.clone(),
        matched: progress
            .map(|progress| progress.matched)
            .or(is_leader.then_some(status.last_index)),
        state: state.or(is_leader.then_some("leads")).map(str::to_owned),
    }
}

const SILENT: &str = "silent";

/// Summarizes whether the voters have a quorum, and how many more failures they tolerate.
fn health(status: &v1::StatusReply, coordinators: &[Coordinator]) -> String {
    let voters = coordinators
        .iter()
        .filter(|entry| matches!(entry.standing, Standing::Voter | Standing::Leaving));
    let (mut total, mut silent) = (0_usize, 0);
    for voter in voters {
        total += 1;
        silent += usize::from(voter.state.as_deref() == Some(SILENT));
    }
    let (up, quorum) = (total - silent, total / 2 + 1);
    match status.leader {
        None => format!(
            "coordinator {} has no leader: an election is in progress, or fewer than {quorum} of {total} coordinators are up",
            status.id
        ),
        // Only the leader knows which coordinators respond.
        Some(leader) if leader != status.id => {
            format!("coordinator {leader} is the leader; ask it for the status of the others")
        }
        Some(_) if up < quorum => {
            format!(
                "{up} of {total} coordinators responding, but {quorum} are needed: there is no quorum"
            )
        }
        Some(_) => {
            let failures = match up - quorum {
                0 => "no failures".to_owned(),
                1 => "one failure".to_owned(),
                spare => format!("{spare} failures"),
            };
            format!("{up} of {total} coordinators responding: the cluster tolerates {failures}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, progress: Option<v1::MemberProgress>) -> v1::CoordinatorMember {
        v1::CoordinatorMember {
            id,
            standing: v1::CoordinatorStanding::Voter.into(),
            address: format!("http://10.0.0.{id}:7700"),
            build: "0.1.0".to_owned(),
            progress,
        }
    }

    fn progress(is_active: bool) -> Option<v1::MemberProgress> {
        Some(v1::MemberProgress {
            matched: 1_200,
            is_active,
            needs_snapshot: false,
        })
    }

    #[test]
    fn leader_reports_silent_members_and_failure_tolerance() {
        let leader_view = |followers_active: [bool; 2]| {
            let [first, third] = followers_active;
            Cluster::from(v1::StatusReply {
                id: 2,
                leader: Some(2),
                last_index: 1_234,
                members: vec![
                    member(1, progress(first)),
                    member(2, None),
                    member(3, progress(third)),
                ],
                ..Default::default()
            })
        };
        let cluster = leader_view([false, true]);
        let states = cluster.coordinators.iter();
        let states: Vec<_> = states
            .map(|entry| (entry.state.as_deref(), entry.matched))
            .collect();
        assert_eq!(
            states,
            [
                (Some("silent"), Some(1_200)),
                (Some("leads"), Some(1_234)),
                (Some("follows"), Some(1_200))
            ]
        );
        let health = [[true, true], [false, true], [false, false]]
            .map(|followers_active| leader_view(followers_active).health);
        assert_eq!(
            health,
            [
                "3 of 3 coordinators responding: the cluster tolerates one failure",
                "2 of 3 coordinators responding: the cluster tolerates no failures",
                "1 of 3 coordinators responding, but 2 are needed: there is no quorum",
            ]
        );
    }

    #[test]
    fn follower_without_a_leader_reports_no_member_states() {
        let status = v1::StatusReply {
            id: 1,
            members: vec![member(1, None), member(2, None)],
            ..Default::default()
        };
        let cluster = Cluster::from(status);
        assert!(cluster.health.starts_with("coordinator 1 has no leader"));
        assert!(
            cluster
                .coordinators
                .iter()
                .all(|entry| entry.state.is_none())
        );
    }
}
