//! Tests that every coordinator serves the HTTP status API, even during a leader change.

use serde_json::Value;

use crate::group::{Group, SPEC};
use crate::support::{get, post};

fn submission() -> String {
    format!(r#"{{"spec": {SPEC}, "workers": 2}}"#)
}

fn job_ids(page: &Value) -> Vec<&str> {
    let jobs = page["jobs"].as_array().unwrap();
    jobs.iter()
        .map(|job| job["job"].as_str().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_write_is_visible_on_every_coordinator() {
    let group = Group::start_three().await;
    group.leader().await;
    for coordinator in 1..=3 {
        let submitted = post(group.address(coordinator), "/v1/jobs", &submission()).await;
        assert_eq!(submitted.status, 201, "{}", submitted.text);
        let id = submitted.json()["job"].as_str().unwrap().to_owned();
        for reader in 1..=3 {
            let page = get(group.address(reader), "/v1/jobs").await.json();
            assert!(
                job_ids(&page).contains(&id.as_str()),
                "{reader} shows {page}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_answered_while_the_leader_is_killed() {
    let mut group = Group::start_three().await;
    let follower = group.follower().await;
    post(group.address(follower), "/v1/jobs", &submission()).await;
    let leader = group.leader().await;
    group.kill(leader);
    let next = post(group.address(follower), "/v1/jobs", &submission()).await;
    assert_eq!(next.status, 201, "{}", next.text);
    assert_eq!(next.json()["job"], "talk-2", "each was submitted once");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_survives_a_leader_change() {
    let mut group = Group::start_three().await;
    let follower = group.follower().await;
    let address = group.address(follower);
    post(address, "/v1/jobs", &submission()).await;
    let long_poll = tokio::spawn(get(address, "/v1/jobs/talk-1?wait=20"));
    let leader = group.leader().await;
    group.kill(leader);
    let cancelled = post(address, "/v1/jobs/talk-1/cancel", "").await;
    assert_eq!(cancelled.status, 204, "{}", cancelled.text);
    let response = long_poll.await.unwrap();
    assert_eq!(response.json()["state"], "cancelled", "{}", response.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_have_the_same_events_with_the_same_numbers() {
    let group = Group::start_three().await;
    let leader = group.leader().await;
    let events_at = async |coordinator| {
        let page = get(group.address(coordinator), "/v1/events?stale=ok&limit=1000").await;
        page.json()["events"].clone()
    };
    let submit_and_find_event = || async {
        post(group.address(leader), "/v1/jobs", &submission()).await;
        let events = events_at(leader).await;
        let mut events = events.as_array()?.iter();
        events
            .rfind(|event| event["kind"] == "job-submitted")
            .cloned()
    };
    // Retry, because events are recorded only once all coordinators are known to support them.
    let event = group.eventually("an event", submit_and_find_event).await;
    for coordinator in 1..=3 {
        let has_event = || async {
            let events = events_at(coordinator).await;
            events.as_array()?.contains(&event).then_some(())
        };
        group.eventually("the same event", has_event).await;
    }
}
