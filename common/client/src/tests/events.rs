//! Tests that `EventReader` delivers each event exactly once, also across leader changes.

use convoy_common::ids::JobId;
use convoy_proto::v1;
use tokio::time::timeout;

use super::fake::{Behavior, DEADLINE, FakeCoordinator, endpoints};
use crate::{Caller, Endpoints, EventBatch, EventReader, EventsFrom, JobsClient};

fn reader(list: &Endpoints, from: EventsFrom) -> EventReader {
    EventReader::new(JobsClient::new(Caller::new(list.clone())), None, from)
}

/// The numbers of the next events.
async fn next(reader: &mut EventReader) -> Vec<u64> {
    let batch = timeout(DEADLINE, reader.next()).await;
    numbers(&batch.expect("no event came").unwrap())
}

fn numbers(batch: &EventBatch) -> Vec<u64> {
    batch.events.iter().map(|event| event.number).collect()
}

#[tokio::test]
async fn reading_resumes_at_the_new_leader_without_duplicates() {
    let (mut old, new) = (
        FakeCoordinator::leader().await,
        FakeCoordinator::start(Behavior::Follower(None), None).await,
    );
    let mut reader = reader(
        &endpoints([&old.address, &new.address]),
        EventsFrom::After(0),
    );
    old.add_events(1..=3);
    assert_eq!(next(&mut reader).await, [1, 2, 3]);
    // The next leader has all that the old one had, and more.
    new.add_events(1..=5);
    old.kill();
    new.set_behavior(Behavior::Leader);
    assert_eq!(next(&mut reader).await, [4, 5]);
}

#[tokio::test]
async fn lagging_coordinator_does_not_rewind_the_reader() {
    let fake = FakeCoordinator::leader().await;
    let mut reader = reader(&endpoints([&fake.address]), EventsFrom::After(0));
    fake.add_events(1..=3);
    assert_eq!(next(&mut reader).await, [1, 2, 3]);
    fake.clear_events();
    fake.add_events(1..=2);
    assert_eq!(reader.read().await.unwrap(), EventBatch::default());
    fake.add_events(3..=4);
    assert_eq!(next(&mut reader).await, [4]);
}

#[tokio::test]
async fn next_waits_for_a_new_event() {
    let fake = FakeCoordinator::leader().await;
    let mut reader = reader(&endpoints([&fake.address]), EventsFrom::After(0));
    let waiting = tokio::spawn(async move { next(&mut reader).await });
    // Wait until the first long poll has timed out and the second has started.
    while fake.call_count() < 2 {
        tokio::task::yield_now().await;
    }
    fake.add_events(1..=1);
    assert_eq!(waiting.await.unwrap(), [1]);
}

#[tokio::test]
async fn reader_starting_at_the_newest_events_continues_from_there() {
    let fake = FakeCoordinator::leader().await;
    fake.add_events(1..=9);
    let mut reader = reader(&endpoints([&fake.address]), EventsFrom::Newest(2));
    assert_eq!(next(&mut reader).await, [8, 9]);
    fake.add_events(10..=10);
    assert_eq!(next(&mut reader).await, [10]);
}

#[tokio::test]
async fn expired_events_are_reported_as_missed() {
    let fake = FakeCoordinator::leader().await;
    fake.add_events(7..=8);
    let mut reader = reader(&endpoints([&fake.address]), EventsFrom::After(2));
    let batch = reader.read().await.unwrap();
    assert_eq!((numbers(&batch), batch.missed), (vec![7, 8], 4));
    let batch = reader.read().await.unwrap();
    assert_eq!(batch, EventBatch::default(), "it is told once");
}

#[tokio::test]
async fn reader_paginates_and_skips_events_of_other_jobs() {
    let fake = FakeCoordinator::leader().await;
    fake.add_events(1..=250);
    let job = JobId::try_from("toy-1".to_owned()).unwrap();
    let jobs = JobsClient::new(Caller::new(endpoints([&fake.address])));
    let mut reader = EventReader::new(jobs, Some(&job), EventsFrom::After(0));
    let mut events: Vec<v1::Event> = Vec::new();
    loop {
        let page = reader.read().await.unwrap();
        events.extend(page.events);
        if !page.more {
            break;
        }
    }
    assert!(events.iter().all(|event| event.job_id == "toy-1"));
    assert_eq!(events.len(), 125, "every second one is about it");
}
