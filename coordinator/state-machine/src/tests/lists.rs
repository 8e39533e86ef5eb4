//! Tests of annotations, node offers, job lists and their limits.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, SlotIndex, WorkerId};
use convoy_common::spec::JobSpec;

use super::fixtures::*;
use crate::command::{Command, Outcome};
use crate::job::PhaseName;
use crate::limits::{
    MAX_ANNOTATION_VALUE_BYTES, MAX_ANNOTATIONS, MAX_ENDED_JOBS, MAX_LABELS, MAX_REASON_BYTES,
};
use crate::node::{NodeOffer, WithheldSlots};
use crate::scheduler::WaitReason;
use crate::spec::StoredSpec;
use crate::text::TextField;
use crate::version::ClusterVersion;
use crate::view::{JobSummary, SlotUse, job_summary, job_view, node_view};
use crate::{Cluster, Rejection};

fn summary(cluster: &Cluster, id: &JobId) -> JobSummary {
    with_fresh_leader(|live| job_summary(cluster, cluster.job(id).unwrap(), live))
}

fn cancel(id: &JobId) -> Command {
    Command::CancelJob {
        job: id.clone(),
        reason: "no more\nat all".to_owned(),
    }
}

#[test]
fn annotations_can_be_replaced_and_removed_even_after_the_job_ends() {
    let mut scenario = Scenario::submitted();
    let id = scenario.id.clone();
    assert_eq!(
        scenario.apply_ok(annotate(&id, "best", Some("no"))),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(annotate(&id, "best", Some("no"))),
        Outcome::Unchanged
    );
    scenario.apply_ok(cancel(&id));
    assert_eq!(
        scenario.apply_ok(annotate(&id, "best", Some("yes"))),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(annotate(&id, "other", Some(""))),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(annotate(&id, "other", None)),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(annotate(&id, "other", None)),
        Outcome::Unchanged
    );
    let view = with_fresh_leader(|live| job_view(&scenario.cluster, scenario.job(), live));
    let expected = BTreeMap::from([("best".to_owned(), "yes".to_owned())]);
    assert_eq!(view.annotations, expected);
}

#[test]
fn annotations_are_limited_in_number_and_length() {
    let mut scenario = Scenario::submitted();
    let id = scenario.id.clone();
    for index in 0..MAX_ANNOTATIONS {
        scenario.apply_ok(annotate(&id, &format!("n{index}"), Some("x")));
    }
    let too_many = Rejection::TooManyAnnotations {
        job: id.clone(),
        annotations: MAX_ANNOTATIONS,
    };
    scenario.assert_rejected(annotate(&id, "one more", Some("x")), &too_many);
    scenario.apply_ok(annotate(&id, "n0", Some("y")));
    let long = "x".repeat(MAX_ANNOTATION_VALUE_BYTES + 1);
    let too_long = Rejection::TextLength {
        field: TextField::AnnotationValue,
        bytes: long.len(),
        min: 0,
        max: MAX_ANNOTATION_VALUE_BYTES,
    };
    scenario.assert_rejected(annotate(&id, "n0", Some(&long)), &too_long);
    let no_key = TextField::AnnotationKey.check("").unwrap_err();
    scenario.assert_rejected(annotate(&id, "", Some("x")), &no_key);
}

#[test]
fn node_view_shows_the_offer_and_occupied_slots() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(node_lost("a", 1));
    let (a, cluster) = (node("a"), &scenario.cluster);
    let view = node_view(cluster, &a, cluster.node(&a).unwrap());
    let used = [(0, 1), (1, 2)].map(|(index, incarnation)| SlotUse {
        is_spare: false,
        is_slow: false,
        slot: SlotIndex(index),
        worker: worker(&scenario.id, index, incarnation),
    });
    assert_eq!(view.used, used);
    assert_eq!((view.slots, view.lost.as_deref()), (2, Some("silent")));
    assert_eq!(
        (view.labels["rack"].as_str(), view.build.as_str()),
        ("r1", "convoy test")
    );
    assert_eq!(
        (view.protocol_version, view.worker_memory_bytes),
        (1, Some(1 << 30))
    );
}

#[test]
fn agent_can_change_its_offer_without_losing_workers() {
    let mut scenario = Scenario::placed();
    let mut new = offer(3);
    new.labels.clear();
    let again = Command::RegisterNode {
        agent: agent("a", 1),
        offer: new.clone(),
    };
    assert_eq!(scenario.apply_ok(again), Outcome::Done);
    assert_eq!(scenario.cluster.node(&node("a")).unwrap().offer, new);
    assert_eq!(scenario.job().live_workers().count(), 2);
}

#[test]
fn slots_that_are_withheld_take_no_workers() {
    let mut scenario = Scenario::placed();
    let version = ClusterVersion::RESUMABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let withhold = |slots| {
        let withheld = WithheldSlots::new(slots, "there is no libtorch".to_owned());
        let offer = NodeOffer {
            withheld,
            ..offer(4)
        };
        Command::RegisterNode {
            agent: agent("a", 1),
            offer,
        }
    };
    // Two of the four slots are in use.
    let decision = |scenario: &mut Scenario, slots| {
        scenario.apply_ok(withhold(slots));
        decide(
            &scenario.cluster,
            scenario.cluster.open_jobs().last().unwrap(),
        )
    };
    scenario.apply_ok(Command::SubmitJob {
        request: Default::default(),
        spec: spec(),
        workers: 1,
    });
    assert!(matches!(decision(&mut scenario, 1), Decision::Place(_)));
    let Decision::Wait(Some(full)) = decision(&mut scenario, 2) else {
        panic!("there is no room")
    };
    assert_eq!(
        full.to_string(),
        "waiting for 1 more worker slot: 1 needed, 0 free on 1 node with 2 slots"
    );
    let Decision::Wait(Some(unusable)) = decision(&mut scenario, 4) else {
        panic!("there is no node")
    };
    assert_eq!(
        unusable.to_string(),
        "waiting for 1 worker slot: no node can start workers; node a: there is no libtorch"
    );
}

#[test]
fn labels_are_limited_in_number_and_length() {
    let mut scenario = Scenario::submitted();
    let register_with = |labels: BTreeMap<String, String>| Command::RegisterNode {
        agent: agent("b", 1),
        offer: NodeOffer { labels, ..offer(1) },
    };
    let many = (0..=MAX_LABELS).map(|label| (format!("l{label}"), String::new()));
    let too_many = Rejection::TooManyLabels {
        node: node("b"),
        labels: MAX_LABELS + 1,
    };
    scenario.assert_rejected(register_with(many.collect()), &too_many);
    let no_key = TextField::LabelKey.check("").unwrap_err();
    let nameless = BTreeMap::from([(String::new(), String::new())]);
    scenario.assert_rejected(register_with(nameless), &no_key);
}

#[test]
fn jobs_are_listed_in_submission_order() {
    let mut scenario = Scenario::training();
    for sequence in 2..12 {
        scenario.apply_ok(submit(sequence, 2));
    }
    let by = worker0_fence(&scenario.id, 1);
    let progress = progress(12);
    scenario.apply_ok(Command::RecordProgress { by, progress });
    let numbers: Vec<u64> = scenario
        .cluster
        .jobs_from(2)
        .map(|job| job.number)
        .collect();
    assert_eq!(
        numbers,
        (2..12).collect::<Vec<_>>(),
        "digits-10 comes after digits-9"
    );
    let running = with_committed_progress(scenario.job(), |live| {
        job_summary(&scenario.cluster, scenario.job(), live)
    });
    assert_eq!(
        (running.phase, running.live, running.max_workers),
        (PhaseName::Training, 2, 2)
    );
    assert_eq!(
        (running.step.map(|step| step.0), running.steps),
        (Some(12), Some(30))
    );
    scenario.apply_ok(cancel(&job("digits-2")));
    let ended = summary(&scenario.cluster, &job("digits-2"));
    assert_eq!(ended.reason, "cancelled: no more", "one line");
    assert_eq!(scenario.cluster.open_jobs().count(), 10);
}

#[test]
fn lost_and_loading_workers_are_not_counted_as_training() {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let id = scenario.id.clone();
    let counts = |scenario: &Scenario| {
        let row = summary(&scenario.cluster, &id);
        (row.phase, row.live, row.training)
    };
    assert_eq!(counts(&scenario), (PhaseName::Training, 2, 2));
    scenario.apply_ok(worker_exited(worker(&id, 0, 1)));
    assert_eq!(counts(&scenario), (PhaseName::Training, 1, 1));
    scenario.apply_ok(worker_exited(worker(&id, 1, 2)));
    assert_eq!(counts(&scenario), (PhaseName::Waiting, 0, 0));
    let placements = vec![(WorkerId(0), node("a"), SlotIndex(0))];
    let job = id.clone();
    scenario.apply_ok(Command::ReplaceWorkers { job, placements });
    assert_eq!(counts(&scenario), (PhaseName::Forming, 1, 0), "it loads");
    assert_eq!(scenario.job().ledger().state, PhaseName::Forming);
    assert_eq!(scenario.cluster.waiting_jobs().count(), 1);
    let job = id.clone();
    let phase = PhaseName::Training;
    assert_eq!(
        scenario.job().plan_removal(false).unwrap_err(),
        Rejection::JobNotOver { job, phase },
        "old journals are replayed with this result"
    );
}

#[test]
fn killed_worker_is_shown_as_lost_unless_its_job_was_cancelled() {
    let lost = |scenario: &Scenario| {
        let view = with_fresh_leader(|live| job_view(&scenario.cluster, scenario.job(), live));
        view.workers
            .iter()
            .map(|entry| entry.is_lost)
            .collect::<Vec<_>>()
    };
    let mut scenario = Scenario::training();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    let id = scenario.id.clone();
    let mut done = sigkill_report();
    (done.clean, done.description) = (true, "exit code 0".to_owned());
    scenario.apply_ok(Command::WorkerEnded {
        agent: agent("a", 1),
        worker: worker(&id, 0, 1),
        exit_report: done,
    });
    scenario.apply_ok(worker_exited(worker(&id, 1, 2)));
    assert_eq!(lost(&scenario), [false, true]);
    scenario.apply_ok(cancel(&id));
    assert_eq!(lost(&scenario), [false, false]);
}

#[test]
fn jobs_that_fit_run_side_by_side_on_slots_of_their_own() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(register("b", 1, 3));
    scenario.apply_ok(submit(2, 2));
    scenario.apply_ok(submit(3, 1));
    for command in plan(&scenario.cluster).commands {
        scenario.apply_ok(command);
    }
    assert_eq!(scenario.cluster.slot_holders().count(), 5);
}

#[test]
fn job_that_fits_uses_the_slots_that_an_older_one_cannot() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(submit(2, 3));
    scenario.apply_ok(submit(3, 1));
    let (large, small) = (job("digits-2"), job("digits-3"));
    scenario.apply_ok(place_workers(&scenario.id.clone(), &[("a", 0), ("a", 1)]));
    scenario.apply_ok(register("b", 1, 2));
    let decision = |id| decide(&scenario.cluster, scenario.cluster.job(id).unwrap());
    assert!(matches!(decision(&small), Decision::Place(_)));
    assert!(matches!(
        decision(&large),
        Decision::Wait(Some(WaitReason::TooFewSlots { free: 2, .. }))
    ));
}

#[test]
fn stored_spec_round_trips() {
    let text = r#"{
        "name": "digits",
        "model": { "name": "small_cnn", "classes": 10 },
        "data": {
            "format": "idx", "train_images": "/d/a", "train_labels": "/d/b", "test_images": "/d/c", "test_labels": "/d/d",
            "mean": [0.5], "std": [0.25]
        },
        "training": { "epochs": 3, "global_batch": 64, "data_shards": 4 },
        "optimizer": { "name": "sgd", "learning_rate": 0.1 },
        "elastic": { "min_workers": 1, "max_workers": 4 },
        "checkpoints": { "folder": "/c" }
    }"#;
    let original = JobSpec::from_json(text).unwrap();
    let mut cluster = Cluster::default();
    let (spec, expected_bounds) = (StoredSpec::new(&original).unwrap(), spec().bounds());
    cluster
        .apply(Command::SubmitJob {
            request: Default::default(),
            spec,
            workers: 2,
        })
        .unwrap();
    let stored = &cluster.job(&job("digits-1")).unwrap().spec;
    assert_eq!(JobSpec::from_json(stored.json()).unwrap(), original);
    assert_eq!(
        (stored.name(), stored.epochs(), stored.bounds()),
        ("digits", 3, expected_bounds)
    );
}

#[test]
fn overlong_failure_reason_is_truncated() {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::FailJob {
        job: scenario.id.clone(),
        reason: "x".repeat(MAX_REASON_BYTES + 1),
        diagnostic: None,
    });
    let summary = summary(&scenario.cluster, &scenario.id);
    assert_eq!(summary.phase, PhaseName::Failed);
    assert!(summary.reason.ends_with(" ..."));
}

#[test]
fn oldest_ended_job_without_workers_is_dropped_at_the_limit() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(cancel(&scenario.id.clone()));
    let all = MAX_ENDED_JOBS as u64 + 3;
    for number in 2..=all {
        scenario.apply_ok(submit(number, 2));
        scenario.apply_ok(cancel(&job(&format!("digits-{number}"))));
    }
    scenario.apply_ok(submit(all + 1, 2));
    assert_eq!(scenario.cluster.job_count(), MAX_ENDED_JOBS + 1);
    assert!(
        scenario.cluster.job(&scenario.id).is_some(),
        "its workers still hold slots"
    );
    assert!(scenario.cluster.job(&job("digits-4")).is_none());
    assert!(scenario.cluster.job(&job("digits-5")).is_some());
    scenario.cluster.check_indexes();
}
