//! Agents and workers follow a cluster whose coordinators are all replaced.

use std::fs;

use convoy_client::{Caller, CoordinatorsClient, Endpoints, JobsClient};
use convoy_proto::v1;
use harness::{Bench, signal};

use crate::ENDLESS;
use crate::cluster::Cluster;
use crate::disturbed_job::{Life, lives};
use crate::leaders::{spec, start_agent, step};

const NEW: [u64; 3] = [4, 5, 6];

#[test]
fn running_and_new_workers_and_restarted_agents_find_coordinators_that_no_file_names() {
    let (mut cluster, bench) = (Cluster::start(), Bench::new());
    let all = (1..=6).map(|id| cluster.coordinators.endpoint(id).parse().unwrap());
    let caller = Caller::new(Endpoints::new(all).unwrap());
    let (jobs, members) = (
        JobsClient::new(caller.clone()),
        CoordinatorsClient::new(caller),
    );
    let agent = start_agent(&cluster, &bench, 1);
    let job = cluster.wait_on(jobs.submit(spec(&bench, ENDLESS), 1));
    let job = job.unwrap();
    // Waits until a worker other than `before` has made steps.
    let trains = |cluster: &Cluster, before: Option<Life>| {
        let mut first_step = None;
        cluster.eventually("a worker that trains", || {
            let view = cluster.wait_on(jobs.describe(&job)).unwrap();
            assert_ne!(view.state(), v1::JobState::Failed, "{}", view.reason);
            let life = lives(&view).pop().filter(|life| Some(*life) != before);
            let life = life.filter(|_| view.workers[0].state == "training")?;
            (step(&view) > *first_step.get_or_insert(step(&view))).then_some(life)
        })
    };
    let first = trains(&cluster, None);

    for (old, new) in (1..).zip(NEW) {
        cluster.coordinators.join(new);
        let address = cluster.coordinators.endpoint(new).parse().unwrap();
        cluster.eventually("the replacement", || {
            let waits_for = cluster.wait_on(members.replace(old, new, &address));
            waits_for.unwrap().is_none().then_some(())
        });
        cluster.coordinators.kill(&[old]);
    }
    // No redirect has named the next leader.
    let leader = cluster.leader();
    cluster.coordinators.kill(&[leader]);
    assert_eq!(trains(&cluster, None), first, "the worker was replaced");

    signal(first.pid, "KILL");
    let second = trains(&cluster, Some(first));

    signal(agent.pid(), "KILL");
    agent.wait();
    let _agent = start_agent(&cluster, &bench, 1);
    let config = fs::read_to_string(bench.folder.path().join("agent.toml")).unwrap();
    let is_named = |id| config.contains(&cluster.coordinators.endpoint(id));
    assert!(!NEW.into_iter().any(is_named), "{config}");
    trains(&cluster, Some(second));
}
