//! The promises of the scheduler, worked out from the state without its help.

use std::collections::{BTreeMap, BTreeSet};

use convoy_state_machine::command::Resize;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::{Cluster, Command};
use convoy_testbed::ModelCluster;

use crate::record::{Checked, Record, violated};

/// No slot is given twice, and each worker is on a node that its job asked for.
pub(super) fn always(state: &Cluster) -> Checked {
    let (mut held, mut taken) = (BTreeSet::new(), BTreeMap::new());
    for job in state.jobs() {
        let workers = job.workers.values().filter(|worker| worker.holds_slot());
        let departing = job.departing.iter().map(|life| (&life.node, life.slot));
        for (node, slot) in workers
            .map(|worker| (&worker.node, worker.slot))
            .chain(departing)
        {
            if !held.insert((node, slot)) {
                return violated(format!("slot {slot} of {node} is held twice"));
            }
            let taken = taken.entry(node).or_insert(0);
            *taken += job.spec.slots_per_worker();
            if *taken > state.node(node).unwrap().offer.slots {
                return violated(format!("workers take {taken} slots of {node}"));
            }
            if !job.request.matches(&state.node(node).unwrap().offer.labels) {
                return violated(format!("job {} has a worker on {node}", job.id));
            }
        }
    }
    Ok(())
}

/// A job starts on one kind of hardware, and is never shrunk below its minimum.
pub(super) fn proposed(state: &Cluster, command: &Command) -> Checked {
    let job = state.job(command.job().unwrap()).unwrap();
    let is_wrong = if let Command::PlaceWorkers { slots, .. } = command {
        let kinds = slots
            .iter()
            .map(|(node, _)| &state.node(node).unwrap().offer.labels);
        BTreeSet::from_iter(kinds).len() > 1
    } else if let Command::ResizeJob {
        resize: Resize::Shrink { workers, .. },
        ..
    } = command
    {
        let is_whole = job.current_workers().all(|(_, worker)| {
            worker.is_live() && state.node(&worker.node).unwrap().accepts_workers()
        });
        let left = job.size() - workers.len() as u32;
        is_whole
            && job.phase == JobPhase::Training
            && left > 0
            && left < job.worker_range().min_workers()
    } else {
        false
    };
    match is_wrong {
        true => violated(format!(
            "{command:?} for a job of {} workers",
            job.worker_range()
        )),
        false => Ok(()),
    }
}

/// Whether no kind of hardware that the job may use has enough slots for it to start.
pub(super) fn cannot_fit(state: &Cluster, job: &Job) -> bool {
    let mut kinds = BTreeMap::new();
    for (_, node) in state
        .nodes()
        .filter(|(_, node)| job.request.matches(&node.offer.labels))
    {
        *kinds.entry(&node.offer.labels).or_insert(0) +=
            node.offer.slots / job.spec.slots_per_worker();
    }
    job.phase == JobPhase::Waiting
        && kinds
            .values()
            .all(|slots| *slots < job.worker_range().min_workers())
}

/// After a long time in which nothing happened: there is no preemption loop. Where all nodes are
/// alike, also no job waits that idle slots, its owner's quota or its priority would let in.
pub(super) fn settled(cluster: &ModelCluster, is_uniform: bool, record: &mut Record) -> Checked {
    let (state, plan) = (&cluster.state, cluster.plan(0));
    for job in state.open_jobs() {
        let (owner, live) = (job.owner_name().unwrap(), job.live_workers().count());
        record.tell(cluster.now_ms * 1_000, || {
            let (quota, range, priority) =
                (state.quota(owner), job.worker_range(), job.request.priority);
            format!(
                "{} of {owner} (quota {quota}) has {live} of {range}, {priority}: {:?}",
                job.id,
                plan.job(job)
            )
        });
    }
    if let Some(command) = cluster.commands(&plan).first() {
        return violated(format!("it does not settle: {command:?}"));
    }
    if let Some(job) = state.open_jobs().find(|job| job.size() > job.max_workers) {
        return violated(format!("job {} has more workers than it may", job.id));
    }
    let slots: u32 = state.nodes().map(|(_, node)| node.offer.slots).sum();
    let held = |is_meant: &dyn Fn(&Job) -> bool| {
        let jobs = state.open_jobs().filter(|job| is_meant(job));
        jobs.map(|job| job.live_workers().count() as u32)
            .sum::<u32>()
    };
    // Those are left alone, and here they don't get on.
    let is_ending = |job: &Job| {
        job.size() > 0
            && job
                .remaining_ms(job.size())
                .is_some_and(|left| left < super::RESIZE_MS)
    };
    let is_uniform = is_uniform && !state.open_jobs().any(is_ending);
    let quota = |job: &Job| state.quota(job.owner_name().unwrap());
    for job in state
        .open_jobs()
        .filter(|job| is_uniform && job.is_queued())
    {
        let needed = job.worker_range().min_workers();
        record.see("quotas checked with a job waiting", (quota(job) > 0).into());
        if held(&|other| other.owner == job.owner) + needed <= quota(job) {
            return violated(format!("job {} waits within its owner's quota", job.id));
        }
        if held(&|other| quota(other) > 0 || other.request.priority >= job.request.priority)
            + needed
            <= slots
        {
            return violated(format!(
                "job {} waits for slots that it should have",
                job.id
            ));
        }
    }
    Ok(())
}
