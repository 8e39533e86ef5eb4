//! A job's workers, and who of them the others wait for.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ms, unless_default};

/// A worker of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Worker {
    /// Its number in the job, which its next lives keep.
    pub worker: u32,
    /// Which life of it.
    pub incarnation: u64,
    /// Its place in the group; null before the first generation.
    pub rank: Option<u32>,
    /// assigned, started, attached, ready, training or exited
    #[schema(example = "training")]
    pub state: String,
    /// Where it runs.
    pub node: String,
    /// In which slot.
    pub slot: u32,
    /// The data shards that it owns, ascending.
    pub shards: Vec<u32>,
    /// Its own computing time for a data shard, without waiting for others; null while it does not train.
    pub shard_ms: Option<f64>,
    /// Where the time of its newest steps went; null while it does not train.
    pub step_times: Option<StepTimes>,
    /// Null until it was started.
    pub pid: Option<u32>,
    /// Its log on its node; null until it was started.
    pub log: Option<String>,
    /// Why it works no longer; null while it may.
    pub gone: Option<String>,
    /// Whether it ended otherwise than it should: it crashed, or was evicted.
    pub lost: bool,
}

/// Where the time of a worker's newest steps went, as means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StepTimes {
    /// Waiting for batches that were not prepared in time.
    pub data_ms: f64,
    /// Forward.
    pub forward_ms: f64,
    /// Backward, with the communication that it hides.
    pub backward_ms: f64,
    /// Communication after backward: as long as the member takes that nobody had to wait for.
    pub communication_ms: f64,
    /// Waiting for members that are slower.
    pub waiting_ms: f64,
    /// The optimizer.
    pub update_ms: f64,
}

/// The worker that all others wait for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Straggler {
    /// Its number in the job.
    pub worker: u32,
    /// Where it runs.
    pub node: String,
    /// It takes so many times as long for a data shard as the others.
    pub times_slower: f64,
}

/// The workers of a job, and where the time of each went.
pub(crate) fn workers(generation: u64, workers: Vec<v1::WorkerView>) -> Vec<Worker> {
    let reductions = workers.iter().filter_map(|worker| worker.step_times);
    let communication_us = reductions.map(|times| times.reduction_us).min();
    let shown = |worker| shown(generation, communication_us.unwrap_or_default(), worker);
    workers.into_iter().map(shown).collect()
}

fn shown(generation: u64, communication_us: u64, worker: v1::WorkerView) -> Worker {
    // Ranks mean something from the first generation on.
    let is_member = ["training", "exited"].contains(&worker.state.as_str());
    let times = worker.step_times.map(|times| StepTimes {
        data_ms: ms(times.data_us),
        forward_ms: ms(times.forward_us),
        backward_ms: ms(times.backward_us),
        communication_ms: ms(communication_us),
        waiting_ms: ms(times.reduction_us.saturating_sub(communication_us)),
        update_ms: ms(times.update_us),
    });
    Worker {
        worker: worker.worker_id,
        incarnation: worker.incarnation,
        rank: (generation > 0 && is_member).then_some(worker.rank),
        state: worker.state,
        node: worker.node_id,
        slot: worker.slot,
        shards: worker.shards,
        shard_ms: unless_default(worker.shard_us).map(ms),
        step_times: times,
        pid: unless_default(worker.pid),
        log: unless_default(worker.log_path),
        gone: worker.gone,
        lost: worker.is_lost,
    }
}

/// The worker that all others wait for, if one is much slower than they are.
pub(crate) fn straggler(workers: &[Worker]) -> Option<Straggler> {
    let times = workers
        .iter()
        .filter_map(|worker| Some((worker, worker.shard_ms?)));
    convoy_common::balance::straggler(times).map(|(slowest, times_slower)| Straggler {
        worker: slowest.worker,
        node: slowest.node.clone(),
        times_slower,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(worker_id: u32, shard_us: u64, reduction_us: u64) -> v1::WorkerView {
        v1::WorkerView {
            worker_id,
            node_id: format!("n{worker_id}"),
            state: "training".to_owned(),
            shard_us,
            step_times: Some(v1::StepTimes {
                reduction_us,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn worker_that_is_much_slower_than_the_others_is_named() {
        let named = |times: &[u64]| {
            let views = (0..).zip(times).map(|(id, us)| view(id, *us, 0)).collect();
            straggler(&workers(1, views))
        };
        let found = named(&[1_000, 2_100, 1_000, 0]).unwrap();
        assert_eq!((found.worker, found.node.as_str()), (1, "n1"));
        assert!((found.times_slower - 2.1).abs() < 1e-9);
        assert_eq!(named(&[1_000, 1_400, 1_000]), None);
        assert_eq!(named(&[1_000]), None, "nobody waits for it");
    }

    #[test]
    fn waiting_is_what_a_member_spends_beyond_the_one_that_nobody_waits_for() {
        let shown = workers(1, vec![view(0, 1_000, 9_000), view(1, 8_000, 2_000)]);
        let times: Vec<_> = shown.iter().filter_map(|one| one.step_times).collect();
        let parts = |times: &StepTimes| (times.communication_ms, times.waiting_ms);
        assert_eq!(parts(&times[0]), (2.0, 7.0));
        assert_eq!(parts(&times[1]), (2.0, 0.0));
    }

    #[test]
    fn rank_means_nothing_before_the_first_generation() {
        let rank = |generation| workers(generation, vec![view(0, 0, 0)])[0].rank;
        assert_eq!((rank(0), rank(1)), (None, Some(0)));
    }
}
