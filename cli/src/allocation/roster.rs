//! What nodes say at the rendezvous, and who does what.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use convoy_common::ids::{InvalidId, NodeId};
use serde::{Deserialize, Serialize};

use super::placement::Placement;
use crate::checks::Finding;

/// Fewer than three tolerate no loss, so with fewer hosts there is one.
const COORDINATORS: usize = 3;

/// What a node says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// See [`super::Proposal`].
    pub(super) purpose: String,
    pub(super) data: String,
    pub(super) past: Past,
    pub(super) problem: Option<String>,
    pub(super) min_slots: u32,
    #[serde(default)]
    pub(super) slots_per_worker: u32,
    /// Its Slurm task.
    pub(super) task: Option<u32>,
    /// Valid as a node's name.
    pub(super) host: String,
    pub(super) address: IpAddr,
    /// Reserved for a coordinator.
    pub(super) port: u16,
    /// If it computes on CPUs.
    pub(super) slots: u32,
    /// Otherwise the identifiers of the GPUs that it sees; other nodes of its host may see them too.
    pub(super) gpus: Vec<String>,
    pub(super) placement: Placement,
    pub(super) findings: Vec<Finding>,
    /// From a member of a cluster that runs, to a host of the rendezvous that has restarted.
    pub(super) running: Option<Roster>,
}

impl Hello {
    /// Why `other` can't work with this node, if it can't.
    pub(super) fn mismatch(&self, other: &Self) -> Option<String> {
        let (own, their) = (&self.host, &other.host);
        if other.purpose != self.purpose {
            return Some(format!(
                "{their} has another spec or command than {own}: give all nodes the same, or choose another port in --rdzv-endpoint"
            ));
        }
        (other.data != self.data).then(|| format!("{their} has other data or starting weights than {own}: copy them again, as with `rsync -a --checksum --delete`"))
    }
}

/// What a node's folders hold of earlier runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Past {
    /// The largest job number in use.
    pub(crate) newest_job: u64,
    /// The run that it would resume.
    pub(crate) unfinished: Option<Unfinished>,
}

/// Of two, the greater is the better to resume from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    pub(crate) job_number: u64,
    /// The newest launch whose log the node has, and the step that it last saw there; see
    /// [`super::Replicas`].
    pub(crate) progress: Option<(u64, u64)>,
    /// Of those that have a folder on the node.
    pub(crate) newest_launch: u64,
}

/// What all members are told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) job_number: u64,
    /// Counts the clusters of this job, from 1.
    pub(super) launch: u64,
    /// Keeps the coordinators of other clusters out.
    pub(super) cluster: u64,
    /// The founder first. Their ids count from 1.
    pub(super) coordinators: Vec<(NodeId, SocketAddr)>,
    /// Of the members at the start.
    pub(crate) nodes: u32,
    /// Counted in workers, of which each may take several of one node.
    pub(crate) slots: u32,
}

/// What one member is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seat {
    pub(super) node: NodeId,
    pub(super) address: IpAddr,
    /// 0 if other nodes of its host have all its GPUs.
    pub(super) slots: u32,
    /// Indices into [`Hello::gpus`].
    pub(super) gpus: Vec<usize>,
    /// None leaves it to the agent.
    pub(super) cpus_per_slot: Option<u32>,
}

impl Roster {
    /// Also returns a seat for each hello. `claim` takes a job number above the one that it is
    /// given, and is called unless a run is resumed.
    pub(super) fn new(
        hellos: &[Hello],
        cluster: u64,
        claim: impl FnOnce(u64) -> anyhow::Result<u64>,
    ) -> anyhow::Result<(Self, Vec<Seat>)> {
        let seats = seats(hellos)?;
        let mut members = Vec::from_iter(hellos.iter().zip(&seats));
        members.retain(|(_, seat)| seat.slots > 0);
        let (nodes, slots) = (
            members.len(),
            members
                .iter()
                .map(|(hello, seat)| seat.slots / hello.slots_per_worker.max(1))
                .fold(0, u32::saturating_add),
        );
        members.sort_by_key(|(hello, _)| Reverse(hello.past.unfinished));
        let resumed = members.first().and_then(|(hello, _)| hello.past.unfinished);
        let (job_number, launch) = match resumed {
            Some(run) => {
                let known = hellos.iter().filter_map(|hello| hello.past.unfinished);
                let same = known.filter(|other| other.job_number == run.job_number);
                // Launch 1 is always that of a new run.
                let newest = same.fold(1, |newest, other| other.newest_launch.max(newest));
                (run.job_number, newest.saturating_add(1))
            }
            None => {
                let newest = hellos.iter().map(|hello| hello.past.newest_job).max();
                (claim(newest.unwrap_or(0))?, 1)
            }
        };
        let mut addresses = BTreeSet::new();
        members.retain(|(hello, _)| addresses.insert(hello.address));
        members.truncate(if members.len() < COORDINATORS {
            1
        } else {
            COORDINATORS
        });
        let coordinators = members.into_iter().map(|(hello, seat)| {
            (
                seat.node.clone(),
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
        };
        Ok((roster, seats))
    }

    pub(crate) fn resumes(&self) -> bool {
        self.launch > 1
    }
}

/// `host`, or else `host-2` and so on.
fn free_name(host: &str, is_taken: impl Fn(&str) -> bool) -> Result<NodeId, InvalidId> {
    let numbered = (2_u32..).map(|number| format!("{host}-{number}"));
    let mut names = [host.to_owned()].into_iter().chain(numbered);
    NodeId::try_from(names.find(|name| !is_taken(name)).unwrap_or_default())
}

/// A GPU that several nodes see goes to the one that has the fewest so far.
pub(super) fn seats(hellos: &[Hello]) -> Result<Vec<Seat>, InvalidId> {
    let (mut seats, mut names) = (Vec::new(), BTreeSet::new());
    let mut seen_by: BTreeMap<(IpAddr, &str), Vec<(usize, usize)>> = BTreeMap::new();
    for (member, hello) in hellos.iter().enumerate() {
        let node = free_name(&hello.host, |name| names.contains(name))?;
        names.insert(node.to_string());
        seats.push(Seat {
            node,
            address: hello.address,
            slots: if hello.gpus.is_empty() {
                hello.slots
            } else {
                0
            },
            gpus: Vec::new(),
            cpus_per_slot: None,
        });
        for (index, uuid) in hello.gpus.iter().enumerate() {
            seen_by
                .entry((hello.address, uuid))
                .or_default()
                .push((member, index));
        }
    }
    for viewers in seen_by.into_values() {
        let fewest = viewers
            .into_iter()
            .min_by_key(|(member, _)| seats[*member].slots);
        if let Some((member, index)) = fewest {
            seats[member].slots += 1;
            seats[member].gpus.push(index);
        }
    }
    Ok(seats)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(host: u8, gpus: &[&str]) -> Hello {
        Hello {
            purpose: String::new(),
            data: String::new(),
            past: Past::default(),
            problem: None,
            min_slots: 1,
            slots_per_worker: 1,
            task: None,
            host: format!("n{host}"),
            address: IpAddr::from([10, 0, 0, host]),
            port: 7_000,
            slots: 1,
            gpus: gpus.iter().map(|gpu| (*gpu).to_owned()).collect(),
            placement: Placement::default(),
            findings: Vec::new(),
            running: None,
        }
    }

    fn roster(hellos: &[Hello]) -> (Roster, Vec<Seat>) {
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
        let (two, seats) = roster(&[1, 1, 2].map(|host| hello(host, &[])));
        assert_eq!((coordinators(&two), two.slots), (vec!["n1"], 3));
        assert_eq!(seats[1].node.as_str(), "n1-2");
        let (four, _) = roster(&[1, 1, 2, 3, 4].map(|host| hello(host, &[])));
        assert_eq!(coordinators(&four), ["n1", "n2", "n3"]);
    }

    #[test]
    fn gpu_that_several_tasks_see_gets_one_worker() {
        let shared = hello(1, &["GPU-a", "GPU-b"]);
        let tasks = [shared.clone(), shared.clone(), shared, hello(2, &["GPU-c"])];
        let (roster, seats) = roster(&tasks);
        let gpus = Vec::from_iter(seats.iter().map(|seat| seat.gpus.as_slice()));
        assert_eq!(gpus, [&[0][..], &[1], &[], &[0]]);
        assert_eq!((roster.nodes, roster.slots), (3, 3));
    }

    #[test]
    fn worker_of_two_gpus_needs_them_on_one_node() {
        let mut hellos = [hello(1, &["a", "b", "c"]), hello(2, &["d"])];
        hellos.iter_mut().for_each(|one| one.slots_per_worker = 2);
        assert_eq!(roster(&hellos).0.slots, 1);
    }

    #[test]
    fn new_job_gets_a_number_that_no_node_has_used() {
        let mut hellos = [1, 2].map(|host| hello(host, &[]));
        hellos[1].past.newest_job = 6;
        let (roster, _) = roster(&hellos);
        assert_eq!((roster.job_number, roster.resumes()), (7, false));
    }

    #[test]
    fn node_with_the_newest_log_founds_the_next_cluster() {
        let mut hellos = [1, 2, 3].map(|host| hello(host, &[]));
        // The first was lost early, and the second has only the empty folder of a failed launch.
        let offers = [(Some((2, 10)), 2), (None, 3), (Some((2, 900)), 2)];
        for (hello, (progress, newest_launch)) in hellos.iter_mut().zip(offers) {
            hello.past.unfinished = Some(Unfinished {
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
