//! Reduces the measurements of a benchmark job's workers to the speed of each node. Does no I/O.

use std::collections::BTreeMap;

use anyhow::ensure;
use convoy_common::spec::AllreduceReport;
use convoy_testbed::statistics::median;
use serde::Serialize;

use crate::allreduce::nodes::JobResults;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct NodeSpeed {
    pub(super) node: String,
    /// The median round of the node's slowest worker, since one weak GPU holds up a job.
    pub(super) gflops: f64,
    /// The node's best link, since a healthy node is also slow when paired with a weak one. `None`
    /// if no link was measured.
    pub(super) link_gb_s: Option<f64>,
}

/// The speeds in the order of the nodes' names.
///
/// # Errors
/// If an all-reduce gave wrong sums, so that its times mean nothing.
pub(super) fn node_speeds(job: &JobResults) -> anyhow::Result<Vec<NodeSpeed>> {
    let mut rounds_by_rank: BTreeMap<u32, Vec<f64>> = BTreeMap::new();
    let mut links_by_rank: BTreeMap<u32, Vec<f64>> = BTreeMap::new();
    for result in &job.results {
        match *result {
            AllreduceReport::Compute { rank, gflops } => {
                rounds_by_rank.entry(rank).or_default().push(gflops);
            }
            AllreduceReport::Link {
                ranks,
                bytes,
                seconds,
            } => {
                for rank in ranks {
                    let gb_s = bytes as f64 / seconds / 1e9;
                    links_by_rank.entry(rank).or_default().push(gb_s);
                }
            }
            AllreduceReport::Size { wrong, .. } => ensure!(
                wrong == 0,
                "the all-reduce is incorrect: {wrong} numbers differ from the reference sum"
            ),
            AllreduceReport::Done { .. } => {}
        }
    }
    let mut speeds = BTreeMap::new();
    for (rank, node) in &job.node_by_rank {
        let Some(gflops) = rounds_by_rank.get(rank).and_then(|rounds| median(rounds)) else {
            continue;
        };
        let speed = speeds.entry(node).or_insert_with(|| NodeSpeed {
            node: node.clone(),
            gflops,
            link_gb_s: None,
        });
        speed.gflops = speed.gflops.min(gflops);
        let links = links_by_rank.get(rank).into_iter().flatten().copied();
        speed.link_gb_s = links.chain(speed.link_gb_s).reduce(f64::max);
    }
    Ok(speeds.into_values().collect())
}
