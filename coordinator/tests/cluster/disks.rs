//! Tests restarting coordinators with intact, outdated or lost data, and with a full disk.

use std::fs;

use convoy_client::JobsClient;
use convoy_coordinator::{ReplicaLimits, StartMode};
use tokio::time::timeout;

use crate::group::{Group, TIMEOUT, assert_jobs_exist, assert_mentions, submit};

#[tokio::test(flavor = "multi_thread")]
async fn restarted_follower_catches_up_from_the_log() {
    let mut group = Group::start_three().await;
    let jobs = group.jobs().await;
    let follower = group.follower().await;
    group.kill(follower);
    submit(&jobs).await;
    let leader = group.leader_status().await.unwrap();
    group.start(follower).await.unwrap();
    let status = group.wait_for_applied(follower, leader.applied).await;
    assert_eq!(status.snapshot_index, 0, "from the log alone");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_missed_more_than_the_log_holds_gets_a_snapshot() {
    let limits = ReplicaLimits {
        compact_after_bytes: 4_000,
        ..ReplicaLimits::default()
    };
    let mut group = Group::with_limits(limits).await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    let follower = group.follower().await;
    let follower_index = group.status(follower).await.unwrap().last_index;
    group.kill(follower);
    // The log is compacted only up to the second newest snapshot.
    let mut snapshots = std::collections::BTreeSet::new();
    while snapshots.len() < 3 {
        submit(&jobs).await;
        let leader = group.leader_status().await;
        let snapshot = leader.map_or(0, |leader| leader.snapshot_index);
        if snapshot > follower_index {
            snapshots.insert(snapshot);
        }
    }
    let leader = group.leader_status().await.unwrap();
    group.start(follower).await.unwrap();
    let status = group.wait_for_applied(follower, leader.applied).await;
    assert!(status.snapshot_index > follower_index, "{status:?}");
    // The cluster must still serve the job once it depends on the restored follower.
    group.kill(group.leader().await);
    assert_jobs_exist(&jobs, &[&first]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_a_restart_of_the_whole_cluster() {
    let mut group = Group::start_three().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    for id in 1..=3 {
        group.kill(id);
    }
    for id in 1..=3 {
        group.start(id).await.unwrap();
    }
    let jobs = group.jobs().await;
    let second = submit(&jobs).await;
    assert_eq!(second.as_str(), "talk-2");
    assert_jobs_exist(&jobs, &[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_with_an_empty_folder_fails_to_start_with_a_hint() {
    let mut group = Group::start_three().await;
    submit(&group.jobs().await).await;
    let follower = group.follower().await;
    group.kill(follower);
    let member = group.members.get_mut(&follower).unwrap();
    let wiped = member.settings.replica.data_dir.with_extension("wiped");
    member.settings.replica.data_dir = wiped;
    let error = group.start(follower).await.unwrap_err();
    assert_mentions(
        &error.to_string(),
        &["--create-cluster", "it needs a new id"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_that_lost_its_data_is_refused_by_the_others() {
    let mut group = Group::start_three().await;
    let jobs = group.jobs().await;
    let first = submit(&jobs).await;
    let follower = group.follower().await;
    let applied = group.leader_status().await.unwrap().applied;
    group.wait_for_applied(follower, applied).await;
    group.kill(follower);
    let member = group.members.get_mut(&follower).unwrap();
    let wiped = member.settings.replica.data_dir.with_extension("wiped");
    member.settings.replica.data_dir = wiped;
    member.settings.replica.start_mode = StartMode::Create;
    group.start(follower).await.unwrap();
    let failures = &mut group.members.get_mut(&follower).unwrap().failures;
    let error = timeout(TIMEOUT, failures.recv()).await.unwrap().unwrap();
    assert_mentions(&error, &["under a new id"]);
    assert_jobs_exist(&jobs, &[&first]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn create_cluster_fails_on_a_folder_with_data() {
    let mut group = Group::start_three().await;
    let follower = group.follower().await;
    group.kill(follower);
    let member = group.members.get_mut(&follower).unwrap();
    member.settings.replica.start_mode = StartMode::Create;
    let error = group.start(follower).await.unwrap_err();
    assert_mentions(&error.to_string(), &["start without --create-cluster"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_refuses_writes_with_the_reason_and_serves_reads() {
    let mut group = Group::start_three().await;
    let first = submit(&group.jobs().await).await;
    for id in 1..=3 {
        group.kill(id);
    }
    for id in 1..=3 {
        let member = group.members.get_mut(&id).unwrap();
        // Makes the disk count as full, however much space is free.
        let journal = &mut member.settings.replica.limits.journal;
        journal.min_free_bytes = u64::MAX;
        group.start(id).await.unwrap();
    }
    let jobs: JobsClient = group.jobs().await;
    let error = jobs.submit(crate::group::SPEC.to_owned(), 2).await;
    assert_mentions(
        &error.unwrap_err().to_string(),
        &["bytes are free", "writes are refused below"],
    );
    assert_jobs_exist(&jobs, &[&first]).await;
    // Restart with the disk no longer counting as full.
    for id in 1..=3 {
        group.kill(id);
    }
    for id in 1..=3 {
        let member = group.members.get_mut(&id).unwrap();
        member.settings.replica.limits.journal.min_free_bytes = 0;
        group.start(id).await.unwrap();
    }
    let jobs = group.jobs().await;
    let second = submit(&jobs).await;
    assert_jobs_exist(&jobs, &[&first, &second]).await;
    assert!(fs::read_dir(group.folder("1")).unwrap().count() > 0);
}
