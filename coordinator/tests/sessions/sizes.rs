//! Tests that large jobs are refused, and that an agent's session outlives an invalid report.

use convoy_client::JobsClient;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report as FromAgent;
use tokio::time::timeout;

use super::queue::connect_agent;
use super::{SPEC, TIMEOUT, start};

/// A valid spec of about this size, for up to eight workers.
fn spec_of(kilobytes: usize) -> String {
    let mut spec: serde_json::Value = serde_json::from_str(SPEC).unwrap();
    spec["training"]["global_batch"] = 64.into();
    spec["training"]["data_shards"] = 8.into();
    spec["elastic"]["max_workers"] = 8.into();
    for number in 0..kilobytes / 100 {
        spec["env"][format!("FILL_{number}")] = "x".repeat(100_000).into();
    }
    spec.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn spec_that_the_cli_finds_too_long_is_refused() {
    let (coordinator, address, _folder) = start().await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    jobs.submit(spec_of(900), 4).await.unwrap();
    for (kilobytes, workers) in [(900, 5), (3_000, 1)] {
        let error = jobs.submit(spec_of(kilobytes), workers).await.unwrap_err();
        assert!(error.to_string().contains("spec is too long"), "{error}");
    }
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_may_reconnect_after_an_invalid_report() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = connect_agent(&address, "n1", 1).await;
    let without_worker = FromAgent::WorkerExited(v1::WorkerExited::default());
    agent.send(without_worker).await.unwrap();
    let error = loop {
        match timeout(TIMEOUT, agent.next_directive()).await.unwrap() {
            Ok(directive) => assert!(directive.is_some()),
            Err(error) => break error,
        }
    };
    assert!(error.is_connection_loss(), "{error}");
    coordinator.shutdown().await;
}
