//! The rendezvous messages of a multi-node run, and the assignment of names, GPUs and coordinators
//! to its nodes. The *roster* is the resulting layout of the cluster, the *founder* is the
//! coordinator that creates the cluster, and a *launch* is one start or resume of the run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{InvalidId, NodeId};
use serde::{Deserialize, Serialize};

use super::authority::LaunchAuthority;
use super::resources::TaskResources;
use crate::checks::Finding;

pub(super) const COPY_HINT: &str =
    "copy them again, for example with `rsync -a --checksum --delete`";

/// The number of coordinators. With fewer than three hosts there is just one, because two
/// coordinators would tolerate no failure either.
const COORDINATORS: usize = 3;

/// The launch number of a local run.
pub(super) const LOCAL_LAUNCH: u64 = 0;

/// A node's introduction to the rendezvous host. Renamed fields keep their older names on the wire.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// A hash of the work to run; see [`super::JoinProposal`] for this and the next fields.
    #[serde(rename = "purpose")]
    pub(super) work_hash: String,
    #[serde(rename = "data")]
    pub(super) data_hash: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) code_hash: Option<convoy_inputs::Digest>,
    #[serde(rename = "past")]
    pub(super) history: RunHistory,
    pub(super) problem: Option<Diagnostic>,
    pub(super) min_slots: u32,
    #[serde(default)]
    pub(super) slots_per_worker: u32,
    /// The Slurm task number.
    pub(super) task: Option<u32>,
    /// The host name, converted to a valid node name.
    pub(super) host: String,
    pub(super) address: IpAddr,
    /// The port that the node has reserved for a coordinator.
    pub(super) port: u16,
    /// Used only if `gpus` is empty.
    pub(super) slots: u32,
    /// UUIDs of the visible GPUs; other nodes on the same host may see them too.
    pub(super) gpus: Vec<String>,
    #[serde(rename = "placement")]
    pub(super) resources: TaskResources,
    pub(super) findings: Vec<Finding>,
    #[serde(default)]
    pub(super) is_ephemeral: bool,
    /// Set to announce a running cluster to a rendezvous host that has restarted.
    pub(super) running: Option<Roster>,
}

impl Hello {
    /// Why `other` can't work with this node, if it can't.
    pub(super) fn mismatch(&self, other: &Self) -> Option<Diagnostic> {
        let (own_host, other_host) = (&self.host, &other.host);
        if other.work_hash != self.work_hash {
            let headline = format!("{other_host} has a different spec or command than {own_host}");
            let error = Diagnostic::error(Code::ALLOCATION, headline)
                .hint("use the same on all nodes")
                .hint("if these are separate jobs, give each its own port in --rdzv-endpoint");
            return Some(error);
        }
        (other.data_hash != self.data_hash).then(|| {
            let headline =
                format!("{other_host} has different data or starting weights than {own_host}");
            Diagnostic::error(Code::DATA_MISMATCH, headline).hint(COPY_HINT)
        })
    }

    /// The node's problem, with the name of its host.
    pub(super) fn problem_on_host(&self) -> Option<Diagnostic> {
        let mut problem = self.problem.clone()?;
        problem.headline = format!("on {}: {}", self.host, problem.headline);
        Some(problem)
    }
}

/// The earlier runs found in a node's folders.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RunHistory {
    /// The largest job number in use.
    pub(crate) newest_job: u64,
    /// The run that the node would resume.
    pub(crate) unfinished: Option<ResumeCandidate>,
}

/// A node's state of an unfinished run. The greatest candidate is the best to resume from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ResumeCandidate {
    pub(crate) job_number: u64,
    /// The newest launch whose Raft log the node has, and the last step recorded in that launch;
    /// see [`super::ReplicaFolders`].
    pub(crate) progress: Option<(u64, u64)>,
    /// The newest launch that has a folder on the node, even an empty one.
    pub(crate) newest_launch: u64,
}

/// The cluster layout, sent to all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) job_number: u64,
    /// 1 for a new run; increases with each resume. Always [`LOCAL_LAUNCH`] in a local run.
    pub(super) launch: u64,
    /// A random cluster id, which keeps the coordinators of other clusters out.
    pub(super) cluster: u64,
    /// The founder comes first. Coordinator ids count from 1.
    pub(super) coordinators: Vec<(NodeId, SocketAddr)>,
    /// The initial number of nodes.
    pub(crate) nodes: u32,
    /// Capacity in workers; a worker may take several slots of one node.
    pub(crate) slots: u32,
    /// `None` if the cluster has no TLS.
    pub(super) authority: Option<LaunchAuthority>,
}

/// The name and resources assigned to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeAssignment {
    pub(super) node: NodeId,
    pub(super) address: IpAddr,
    /// 0 if all its GPUs went to other nodes on the same host.
    pub(super) slots: u32,
    /// Indices into [`Hello::gpus`].
    pub(super) gpus: Vec<usize>,
    /// With `None`, the agent decides.
    pub(super) cpus_per_slot: Option<u32>,
}

impl Roster {
    /// Builds the roster and one assignment per hello. For a new run, calls `reserve_job_number` to
    /// reserve a number greater than its argument.
    pub(super) fn new(
        hellos: &[Hello],
        cluster: u64,
        reserve_job_number: impl FnOnce(u64) -> anyhow::Result<u64>,
    ) -> anyhow::Result<(Self, Vec<NodeAssignment>)> {
        let assignments = assign_nodes(hellos)?;
        let mut members = Vec::from_iter(hellos.iter().zip(&assignments));
        members.retain(|(_, assignment)| assignment.slots > 0);
        let nodes = members.len();
        let slots = members
            .iter()
            .map(|(hello, assignment)| assignment.slots / hello.slots_per_worker.max(1))
            .fold(0, u32::saturating_add);
        // The node with the best state to resume from comes first, and so becomes the founder.
        // Among equals, stable nodes come first.
        members.sort_by_key(|(hello, _)| (Reverse(hello.history.unfinished), hello.is_ephemeral));
        let resumed = members
            .first()
            .and_then(|(hello, _)| hello.history.unfinished);
        let (job_number, launch) = match resumed {
            Some(run) => {
                let candidates = hellos.iter().filter_map(|hello| hello.history.unfinished);
                let same_job = candidates.filter(|other| other.job_number == run.job_number);
                // Number this launch above all that any node has seen, and at least 2, since
                // launch 1 means a new run.
                let newest = same_job.fold(1, |newest, other| other.newest_launch.max(newest));
                (run.job_number, newest.saturating_add(1))
            }
            None => {
                let newest = hellos.iter().map(|hello| hello.history.newest_job).max();
                (reserve_job_number(newest.unwrap_or(0))?, 1)
            }
        };
        // Ephemeral nodes may vanish at any time, so they get no coordinator if the founder is
        // stable.
        if members
            .first()
            .is_some_and(|(hello, _)| !hello.is_ephemeral)
        {
            members.retain(|(hello, _)| !hello.is_ephemeral);
        } else if let Some(others) = members.get_mut(1..) {
            // The founder is ephemeral, so it needs peers. Prefer stable nodes for them.
            others.sort_by_key(|(hello, _)| hello.is_ephemeral);
        }
        // Choose the coordinators from the first node of each host: three, or else only one.
        let mut addresses = BTreeSet::new();
        members.retain(|(hello, _)| addresses.insert(hello.address));
        members.truncate(if members.len() < COORDINATORS {
            1
        } else {
            COORDINATORS
        });
        let coordinators = members.into_iter().map(|(hello, assignment)| {
            (
                assignment.node.clone(),
                SocketAddr::new(hello.address, hello.port),
            )
        });
        let roster = Self {
            job_number,
            launch,
            cluster,
            coordinators: coordinators.collect(),
            nodes: u32::try_from(nodes)?,
            slots,
            authority: None,
        };
        Ok((roster, assignments))
    }

    pub(crate) fn is_resume(&self) -> bool {
        self.launch > 1
    }
}

/// The first unused name among `host`, `host-2`, and so on.
fn free_name(host: &str, is_taken: impl Fn(&str) -> bool) -> Result<NodeId, InvalidId> {
    let numbered = (2_u32..).map(|number| format!("{host}-{number}"));
    let mut names = [host.to_owned()].into_iter().chain(numbered);
    NodeId::try_from(names.find(|name| !is_taken(name)).unwrap_or_default())
}

/// Gives each node a unique name and its slots. A GPU that several nodes see goes to the one with
/// the fewest so far.
pub(super) fn assign_nodes(hellos: &[Hello]) -> Result<Vec<NodeAssignment>, InvalidId> {
    let (mut assignments, mut names) = (Vec::new(), BTreeSet::new());
    // (host address, GPU UUID) -> [(node index, index in that node's GPU list)].
    let mut visible_to: BTreeMap<(IpAddr, &str), Vec<(usize, usize)>> = BTreeMap::new();
    for (node_index, hello) in hellos.iter().enumerate() {
        let node = free_name(&hello.host, |name| names.contains(name))?;
        names.insert(node.to_string());
        assignments.push(NodeAssignment {
            node,
            address: hello.address,
            // A node with GPUs gets one slot for each that the second loop gives it.
            slots: if hello.gpus.is_empty() {
                hello.slots
            } else {
                0
            },
            gpus: Vec::new(),
            cpus_per_slot: None,
        });
        for (index, uuid) in hello.gpus.iter().enumerate() {
            visible_to
                .entry((hello.address, uuid))
                .or_default()
                .push((node_index, index));
        }
    }
    for candidates in visible_to.into_values() {
        let least_loaded = candidates
            .into_iter()
            .min_by_key(|(node_index, _)| assignments[*node_index].slots);
        if let Some((node_index, index)) = least_loaded {
            assignments[node_index].slots += 1;
            assignments[node_index].gpus.push(index);
        }
    }
    Ok(assignments)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(host: u8, gpus: &[&str]) -> Hello {
        Hello {
            work_hash: String::new(),
            data_hash: String::new(),
            code_hash: None,
            history: RunHistory::default(),
            problem: None,
            min_slots: 1,
            slots_per_worker: 1,
            task: None,
            host: format!("n{host}"),
            address: IpAddr::from([10, 0, 0, host]),
            port: 7_000,
            slots: 1,
            gpus: gpus.iter().map(|gpu| (*gpu).to_owned()).collect(),
            resources: TaskResources::default(),
            findings: Vec::new(),
            is_ephemeral: false,
            running: None,
        }
    }

    fn roster(hellos: &[Hello]) -> (Roster, Vec<NodeAssignment>) {
        Roster::new(hellos, 9, |newest| Ok(newest + 1)).unwrap()
    }

    fn coordinators(roster: &Roster) -> Vec<&str> {
        roster
            .coordinators
            .iter()
            .map(|(node, _)| node.as_str())
            .collect()
    }

    #[test]
    fn three_coordinators_need_three_hosts() {
        let (two, assignments) = roster(&[1, 1, 2].map(|host| hello(host, &[])));
        assert_eq!((coordinators(&two), two.slots), (vec!["n1"], 3));
        assert_eq!(assignments[1].node.as_str(), "n1-2");
        let (four, _) = roster(&[1, 1, 2, 3, 4].map(|host| hello(host, &[])));
        assert_eq!(coordinators(&four), ["n1", "n2", "n3"]);
    }

    #[test]
    fn ephemeral_nodes_are_coordinators_only_without_a_stable_one() {
        for (stable, expected) in [
            (&[][..], &["n1", "n2", "n3"][..]),
            (&[4], &["n4"]),
            (&[2, 4, 5], &["n2", "n4", "n5"]),
        ] {
            let hellos = [1, 2, 3, 4, 5].map(|host| Hello {
                is_ephemeral: !stable.contains(&host),
                ..hello(host, &[])
            });
            assert_eq!(coordinators(&roster(&hellos).0), expected);
        }
    }

    #[test]
    fn gpu_that_several_tasks_see_gets_one_worker() {
        let shared = hello(1, &["GPU-a", "GPU-b"]);
        let tasks = [shared.clone(), shared.clone(), shared, hello(2, &["GPU-c"])];
        let (roster, assignments) = roster(&tasks);
        let gpus = Vec::from_iter(
            assignments
                .iter()
                .map(|assignment| assignment.gpus.as_slice()),
        );
        assert_eq!(gpus, [&[0][..], &[1], &[], &[0]]);
        assert_eq!((roster.nodes, roster.slots), (3, 3));
    }

    #[test]
    fn worker_of_two_gpus_needs_them_on_one_node() {
        let mut hellos = [hello(1, &["a", "b", "c"]), hello(2, &["d"])];
        hellos.iter_mut().for_each(|node| node.slots_per_worker = 2);
        assert_eq!(roster(&hellos).0.slots, 1);
    }

    #[test]
    fn new_job_gets_a_number_that_no_node_has_used() {
        let mut hellos = [1, 2].map(|host| hello(host, &[]));
        hellos[1].history.newest_job = 6;
        let (roster, _) = roster(&hellos);
        assert_eq!((roster.job_number, roster.is_resume()), (7, false));
    }

    #[test]
    fn node_with_the_newest_log_becomes_the_founder() {
        let mut hellos = [1, 2, 3].map(|host| hello(host, &[]));
        // The first was lost early, and the second has only the empty folder of a failed launch.
        let candidates = [(Some((2, 10)), 2), (None, 3), (Some((2, 900)), 2)];
        for (hello, (progress, newest_launch)) in hellos.iter_mut().zip(candidates) {
            hello.history.unfinished = Some(ResumeCandidate {
                job_number: 4,
                progress,
                newest_launch,
            });
        }
        let (roster, _) = roster(&hellos);
        assert_eq!(coordinators(&roster), ["n3", "n1", "n2"]);
        assert_eq!((roster.job_number, roster.launch), (4, 4));
    }
}
