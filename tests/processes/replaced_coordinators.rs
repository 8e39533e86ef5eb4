//! Checks that agents and workers still find the cluster after all its coordinators have been
//! replaced.

use std::fs;

use convoy_client::{Caller, CoordinatorsClient, Endpoints, JobsClient};
use convoy_proto::v1;
use harness::{TestBench, signal};

use crate::ENDLESS_EPOCHS;
use crate::cluster::Cluster;
use crate::job_fixture::{WorkerProcess, worker_processes};
use crate::leaders::{completed_steps, spec, start_agent};

const NEW_IDS: [u64; 3] = [4, 5, 6];

#[test]
fn workers_and_restarted_agents_find_coordinators_missing_from_their_config() {
    let (mut cluster, bench) = (Cluster::start(), TestBench::new());
    let addresses = (1..=6).map(|id| cluster.coordinators.endpoint(id).parse().unwrap());
    let caller = Caller::new(Endpoints::new(addresses).unwrap());
    let (jobs, members) = (
        JobsClient::new(caller.clone()),
        CoordinatorsClient::new(caller),
    );
    let agent = start_agent(&cluster, &bench, 1);
    let job = cluster.block_on(jobs.submit(spec(&bench, ENDLESS_EPOCHS), 1));
    let job = job.unwrap();
    // Waits until a worker process other than `previous` makes progress.
    let wait_for_training = |cluster: &Cluster, previous: Option<WorkerProcess>| {
        let mut first_step = None;
        cluster.eventually("a worker that trains", || {
            let view = cluster.block_on(jobs.describe(&job)).unwrap();
            assert_ne!(view.state(), v1::JobState::Failed, "{}", view.reason);
            let process = worker_processes(&view)
                .pop()
                .filter(|process| Some(*process) != previous);
            let process = process.filter(|_| view.workers[0].state == "training")?;
            (completed_steps(&view) > *first_step.get_or_insert(completed_steps(&view)))
                .then_some(process)
        })
    };
    let first = wait_for_training(&cluster, None);

    for (old, new) in (1..).zip(NEW_IDS) {
        cluster.coordinators.join(new);
        let address = cluster.coordinators.endpoint(new).parse().unwrap();
        cluster.eventually("the replacement", || {
            let waits_for = cluster.block_on(members.replace(old, new, &address));
            waits_for.unwrap().is_none().then_some(())
        });
        cluster.coordinators.kill(&[old]);
    }
    // Kill the leader, so that the next one is a coordinator that no redirect has pointed to.
    let leader = cluster.leader();
    cluster.coordinators.kill(&[leader]);
    assert_eq!(
        wait_for_training(&cluster, None),
        first,
        "the worker was replaced"
    );

    signal(first.pid, "KILL");
    let second = wait_for_training(&cluster, Some(first));

    signal(agent.pid(), "KILL");
    agent.wait();
    let _agent = start_agent(&cluster, &bench, 1);
    let config = fs::read_to_string(bench.folder.path().join("agent.toml")).unwrap();
    let is_configured = |id| config.contains(&cluster.coordinators.endpoint(id));
    assert!(!NEW_IDS.into_iter().any(is_configured), "{config}");
    wait_for_training(&cluster, Some(second));
}
