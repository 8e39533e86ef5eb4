//! Tests that jobs are scheduled in submission order and never share a slot.

use convoy_client::{AgentSession, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report as FromAgent;

use super::{SPEC, TIMEOUT, agent_hello, start, wait_for_workers};

pub(super) async fn connect_agent(address: &Endpoints, node: &str, slots: u32) -> AgentSession {
    let hello = v1::AgentHello {
        node_id: node.to_owned(),
        slots,
        ..agent_hello()
    };
    AgentSession::open(address, hello, TIMEOUT).await.unwrap()
}

/// The agent reports a clean exit of `worker`.
pub(super) async fn report_exit(agent: &AgentSession, worker: &v1::WorkerRef) {
    let exited = v1::WorkerExited {
        worker: Some(worker.clone()),
        pid: 7,
        how: "exit code 0".to_owned(),
        clean: true,
        ..Default::default()
    };
    agent.send(FromAgent::WorkerExited(exited)).await.unwrap();
}

async fn submit(jobs: &JobsClient, workers: u32) -> JobId {
    jobs.submit(SPEC.to_owned(), workers).await.unwrap()
}

fn job_ids(workers: &[v1::WorkerRef]) -> Vec<&str> {
    workers
        .iter()
        .map(|worker| worker.job_id.as_str())
        .collect()
}

/// The node, slot and job of each slot in use.
fn used_slots(nodes: &[v1::NodeView]) -> Vec<(&str, u32, String)> {
    let mut slots = Vec::new();
    for node in nodes {
        for used in &node.used {
            let job = used.worker.clone().unwrap().job_id;
            slots.push((node.node_id.as_str(), used.slot, job));
        }
    }
    slots
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_run_concurrently_on_separate_slots_and_the_rest_wait_in_order() {
    let (coordinator, address, _folder) = start().await;
    let mut large_node = connect_agent(&address, "n1", 2).await;
    let mut small_node = connect_agent(&address, "n2", 1).await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    submit(&jobs, 2).await;
    assert_eq!(
        job_ids(&wait_for_workers(&mut large_node, 2).await),
        ["talk-1"; 2]
    );
    let second = submit(&jobs, 1).await;
    let workers = wait_for_workers(&mut small_node, 1).await;
    assert_eq!(job_ids(&workers), ["talk-2"]);
    let third = submit(&jobs, 1).await;
    let fourth = submit(&jobs, 1).await;
    let reason = async |job| jobs.describe(job).await.unwrap().reason;
    assert_eq!(
        reason(&third).await,
        "waiting for 1 more worker slot: 1 needed, 0 free on 2 nodes with 3 slots"
    );
    assert_eq!(
        reason(&fourth).await,
        "waiting behind job talk-3, which was submitted earlier"
    );

    // A cancelled job holds its slot until its worker is gone.
    jobs.cancel(&second, "enough").await.unwrap();
    assert!(wait_for_workers(&mut small_node, 0).await.is_empty());
    assert!(
        reason(&third)
            .await
            .starts_with("waiting for 1 more worker slot")
    );
    report_exit(&small_node, &workers[0]).await;
    assert_eq!(
        job_ids(&wait_for_workers(&mut small_node, 1).await),
        ["talk-3"]
    );
    assert!(
        reason(&fourth)
            .await
            .starts_with("waiting for 1 more worker slot")
    );

    let nodes = jobs.list_nodes().await.unwrap();
    assert_eq!(
        used_slots(&nodes),
        [
            ("n1", 0, "talk-1".to_owned()),
            ("n1", 1, "talk-1".to_owned()),
            ("n2", 0, "talk-3".to_owned()),
        ]
    );
    let open = jobs.list_jobs(true).await.unwrap();
    let open: Vec<&str> = open.iter().map(|job| job.job_id.as_str()).collect();
    assert_eq!(open, ["talk-1", "talk-3", "talk-4"]);
    coordinator.shutdown().await;
}
