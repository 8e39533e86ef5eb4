//! Coordinators that are cut off from each other on purpose.

use convoy_client::{Caller, ChaosClient};
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault;

use crate::group::{Group, assert_known, submit};

/// Far longer than the test takes.
const LONG_MS: u64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_is_cut_off_is_replaced_and_catches_up_once_that_ends() {
    let group = Group::that_allows_chaos().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    let chaos = ChaosClient::new(Caller::new(group.endpoints()));
    let leader = group.leader().await;
    let cut_off = group.endpoint(leader);
    let cut = Fault::Cut(v1::CutCoordinator { for_ms: LONG_MS });
    let done = chaos.inject_coordinator_fault(&cut_off, cut).await.unwrap();
    assert!(done.starts_with("cut coordinator"), "{done}");
    let other = || async { group.leader_now().await.filter(|now| now.id != leader) };
    group.eventually("another leader", other).await;
    let next = submit(&jobs).await;

    let mend = Fault::Mend(v1::Mend {});
    chaos
        .inject_coordinator_fault(&cut_off, mend)
        .await
        .unwrap();
    let applied = group.leader_now().await.unwrap().applied;
    group.applied(leader, applied).await;
    assert_known(&jobs, &[&first, &next]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fault_without_a_time_or_with_far_too_much_is_refused() {
    let group = Group::that_allows_chaos().await;
    let chaos = ChaosClient::new(Caller::new(group.endpoints()));
    for for_ms in [0, LONG_MS + 1] {
        let pause = Fault::Pause(v1::PauseCoordinator { for_ms });
        let refused = chaos
            .inject_coordinator_fault(&group.endpoint(1), pause)
            .await;
        let words = format!("a fault lasts for 1 to {LONG_MS} ms, not {for_ms}");
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(&words), "{refused}");
    }
}
