//! Tests that an agent is never sent more workers than fit into a message.

use convoy_common::ids::SlotIndex;
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::spec::StoredSpec;

use super::fixture::{Fixture, SPEC, job_id, node};
use crate::command_log::InMemoryLog;
use crate::leader::AgentDirective;

#[test]
fn worker_that_an_older_leader_placed_beyond_the_message_limit_is_evicted() {
    let mut fixture = Fixture::new(InMemoryLog::default());
    fixture.attach_agent("n1", 8);
    let mut spec: JobSpec = serde_json::from_str(SPEC).unwrap();
    spec.env.insert("FILL".to_owned(), "x".repeat(900_000));
    for slot in 0..5 {
        let submit = Command::SubmitJob {
            spec: StoredSpec::new(&spec).unwrap(),
            workers: 1,
            request: Default::default(),
        };
        let place = Command::PlaceWorkers {
            job: job_id(&format!("talk-{}", slot + 1)),
            slots: vec![(node("n1"), SlotIndex(slot))],
        };
        fixture.leader.cluster.apply(submit).unwrap();
        fixture.leader.cluster.apply(place).unwrap();
    }
    fixture.submit(1, 1).unwrap();
    fixture.advance_ms(100, &[]);

    let directives = fixture.take_agent_directives();
    let mut lists = directives.iter().filter_map(|directive| {
        let AgentDirective::Desired { workers, .. } = directive else {
            return None;
        };
        Some(workers.iter().map(|entry| entry.worker.job.as_str()))
    });
    let jobs = Vec::from_iter(lists.next_back().unwrap());
    assert_eq!(jobs, ["talk-1", "talk-2", "talk-3", "talk-4", "talk-6"]);
    let evicted = fixture.leader.cluster.job(&job_id("talk-5")).unwrap();
    let reason = evicted.workers.values().next().unwrap().exit_reason();
    assert!(reason.unwrap().contains("spec is too long"), "{reason:?}");
}
