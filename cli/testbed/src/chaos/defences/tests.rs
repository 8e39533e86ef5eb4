use super::*;

/// Judges worker 1 on node `a`, for a fault after the first of these events. Each is a kind,
/// followed by its node and worker if it has them.
fn passes(defence: Defence, events: &[&str]) -> bool {
    let event = |(number, text): (u64, &&str)| {
        let mut words = text.split(' ');
        v1::Event {
            number,
            kind: words.next().unwrap().to_owned(),
            job_id: "job-1".to_owned(),
            node_id: words.next().unwrap_or_default().to_owned(),
            worker_id: words.next().map(|id| id.parse().unwrap()),
            ..Default::default()
        }
    };
    let expectation = Expectation {
        defence,
        job: "job-1".to_owned(),
        worker: 1,
        node: "a".to_owned(),
        after_event: 1,
    };
    let events = Vec::from_iter((1..).zip(events).map(event));
    expectation.check(&events).passed == Some(true)
}

#[test]
fn only_events_about_the_worker_after_the_fault_count() {
    let hang = |events| passes(Defence::StepTimeout, events);
    assert!(hang(&["job-placed", "worker-lost a 1"]));
    assert!(!hang(&["worker-lost a 1"]));
    assert!(!hang(&["job-placed", "worker-lost a 2", "worker-lost b 1"]));
}

#[test]
fn slow_worker_that_ends_with_its_job_was_not_replaced() {
    let (start, slow, ended) = ("job-placed", "worker-slow a 1", "worker-ended a 1");
    let throttle = |events: &[&str]| passes(Defence::SlowWorkers, events);
    assert!(throttle(&[start, slow, ended, "job-finished"]));
    assert!(!throttle(&[start, slow, "job-finished", ended]));
    assert!(!throttle(&[start, ended]));
}

#[test]
fn worker_must_leave_a_spot_machine_before_its_agent_is_gone() {
    let (start, drains, ended) = ("job-placed", "node-drains a", "worker-ended a 1");
    let spot = |events: &[&str]| passes(Defence::SpotDrain, events);
    assert!(spot(&[start, drains, ended, "node-lost a"]));
    assert!(!spot(&[start, drains, "node-lost a", ended]));
    assert!(!spot(&[start, drains, "worker-lost a 1", ended]));
    assert!(!spot(&[start, ended]));
}
