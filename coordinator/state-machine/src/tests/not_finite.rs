//! Tests of what is recorded for replays: steps that were not finite, and each generation's nodes.

use convoy_common::ids::{Generation, SlotIndex, StepIndex, WorkerId};
use convoy_common::not_finite::{FailingSample, MAX_NOT_FINITE_STEPS, NotFiniteStep};

use super::fixtures::*;
use crate::command::{Command, Outcome};
use crate::event::{Event, EventKind};
use crate::version::ClusterVersion;

fn bad_sample(step: u64) -> NotFiniteStep {
    NotFiniteStep {
        step: StepIndex(step),
        cause: "bad_sample".to_owned(),
        samples: vec![FailingSample {
            index: 7,
            file: Some("cat.png".to_owned()),
        }],
        layer: Some("conv1".to_owned()),
        source: Some("train.py:12".to_owned()),
        summary: "bad data in cat.png".to_owned(),
        hint: "remove it".to_owned(),
        node: None,
    }
}

fn report(index: u32, step: NotFiniteStep) -> Command {
    Command::RecordNotFinite {
        worker: worker(&job("digits-1"), index, u64::from(index) + 1),
        step: Box::new(step),
    }
}

pub(super) fn record(index: u32, step: u64) -> Command {
    report(index, bad_sample(step))
}

pub(super) fn with_step_3() -> Scenario {
    let mut scenario = Scenario::saved_on_one_node_at_version(ClusterVersion::DURABLE);
    scenario.apply_ok(record(0, 3));
    scenario
}

fn events(scenario: &Scenario) -> Vec<&Event> {
    let all = scenario.cluster.events().after(0).map(|(_, event)| event);
    Vec::from_iter(all.filter(|event| event.kind == EventKind::StepNotFinite))
}

#[test]
fn step_is_one_event_whoever_reports_it_and_however_often_it_is_repeated() {
    let mut scenario = with_step_3();
    assert_eq!(scenario.apply_ok(record(1, 3)), Outcome::Unchanged);
    scenario.apply_ok(Command::RestoreFrom {
        job: scenario.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    });
    assert_eq!(scenario.apply_ok(record(0, 3)), Outcome::Unchanged);
    let [event] = events(&scenario)[..] else {
        panic!("not one event");
    };
    assert_eq!(
        event.text(),
        "step 3 is not finite: bad data in cat.png; remove it; \
         for details, run `convoy replay digits-1 --step 3`"
    );
    assert_eq!(event.subject.step, Some(StepIndex(3)));
    assert_eq!(event.not_finite_step().unwrap().node, Some(node("a")));
    let mut older = Scenario::saved_on_one_node_at_version(ClusterVersion::PORTABLE);
    assert!(older.cluster.apply(record(0, 3)).is_err());
}

#[test]
fn long_texts_keep_their_ends_and_the_hint_and_the_number_of_steps_is_limited() {
    let mut scenario = with_step_3();
    let long = format!("bad\n{} in conv1", "é".repeat(50_000));
    let sample = FailingSample {
        index: 0,
        file: Some(long.clone()),
    };
    for step in (4..100).rev() {
        let step = NotFiniteStep {
            summary: long.clone(),
            samples: vec![sample.clone(); 5],
            ..bad_sample(step)
        };
        scenario.apply_ok(report(0, step));
    }
    let steps = &scenario.job().not_finite_steps;
    assert!(steps.is_sorted_by_key(|step| step.step));
    assert!(rmp_serde::to_vec(&steps[1]).unwrap().len() < 2_000);
    let events = events(&scenario);
    assert_eq!([steps.len(), events.len()], [MAX_NOT_FINITE_STEPS; 2]);
    let text = events[1].text();
    assert!(text.starts_with("step 99 is not finite: bad é"), "{text}");
    assert!(text.contains("é in conv1; remove it; "), "{text}");
}

#[test]
fn ledger_names_the_nodes_of_a_generation_after_its_workers_have_moved() {
    let nodes = |scenario: &Scenario| scenario.job().ledger().generations[0].nodes.clone();
    let older = Scenario::saved_on_one_node_at_version(ClusterVersion::PORTABLE);
    assert!(older.job().generations[0].nodes.is_empty());
    assert_eq!(nodes(&older), ["a"], "known from its workers");
    let mut scenario = with_step_3();
    scenario.apply_ok(node_lost("a", 1));
    for index in [0, 1] {
        let worker = scenario.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "its node is lost".to_owned();
        scenario.apply_ok(Command::EvictWorker { worker, reason });
    }
    scenario.apply_ok(Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: [0, 1]
            .map(|id| (WorkerId(id), node("b"), SlotIndex(id)))
            .into(),
    });
    let mut workers = scenario.job().workers.values();
    assert!(workers.all(|worker| worker.node == node("b")));
    assert_eq!(nodes(&scenario), ["a"]);
}
