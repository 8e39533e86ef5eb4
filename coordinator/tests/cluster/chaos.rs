//! Tests fault injection into coordinators: network isolation and its duration limits.

use convoy_client::{Caller, ChaosClient};
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault;

use crate::group::{Group, assert_jobs_exist, submit};

/// Far longer than the test takes.
const LONG_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_is_replaced_and_catches_up_afterwards() {
    let group = Group::with_chaos().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    let chaos = ChaosClient::new(Caller::new(group.endpoints()));
    let leader = group.leader().await;
    let isolated = group.endpoint(leader);
    let cut = Fault::Cut(v1::CutCoordinator { for_ms: LONG_MS });
    let message = chaos
        .inject_coordinator_fault(&isolated, cut)
        .await
        .unwrap();
    assert!(message.starts_with("cut coordinator"), "{message}");
    let new_leader = || async {
        group
            .leader_status()
            .await
            .filter(|status| status.id != leader)
    };
    group.eventually("another leader", new_leader).await;
    let next = submit(&jobs).await;

    let repair = Fault::Mend(v1::Mend {});
    chaos
        .inject_coordinator_fault(&isolated, repair)
        .await
        .unwrap();
    let applied = group.leader_status().await.unwrap().applied;
    group.wait_for_applied(leader, applied).await;
    assert_jobs_exist(&jobs, &[&first, &next]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fault_with_zero_or_excessive_duration_is_rejected() {
    let group = Group::with_chaos().await;
    let chaos = ChaosClient::new(Caller::new(group.endpoints()));
    for for_ms in [0, LONG_MS + 1] {
        let pause = Fault::Pause(v1::PauseCoordinator { for_ms });
        let error = chaos
            .inject_coordinator_fault(&group.endpoint(1), pause)
            .await;
        let expected = format!("a fault must last 1 to {LONG_MS} ms (got {for_ms})");
        let error = error.unwrap_err().to_string();
        assert!(error.contains(&expected), "{error}");
    }
}
