//! What there is to see besides outcomes: events, moments, curves.

use convoy_common::ids::{NodeId, ReplicaId, SlotIndex, StepIndex, WorkerId};

use super::fixtures::*;
use crate::command::{Command, Envelope};
use crate::event::{Event, EventKind};
use crate::job::JobTimes;
use crate::node::{NodeOffer, Withheld};
use crate::version::ClusterVersion;
use crate::{Cluster, Outcome};

/// A cluster in which each command comes a second after the one before it.
struct Seen {
    cluster: Cluster,
    unix_ms: u64,
}

impl Seen {
    fn new() -> Self {
        Self {
            cluster: Cluster::at_version(ClusterVersion::OBSERVED),
            unix_ms: 0,
        }
    }

    fn ok(&mut self, command: impl Into<Envelope>) -> Outcome {
        self.unix_ms += 1_000;
        let command = Envelope {
            unix_ms: Some(self.unix_ms),
            ..command.into()
        };
        self.cluster.apply(command).unwrap()
    }

    /// Generation 1 of two workers trains.
    fn training() -> Self {
        let mut seen = Self::new();
        let id = job("digits-1");
        seen.ok(register("a", 1, 2));
        seen.ok(submit(1, 2));
        seen.ok(place(&id, &[("a", 0), ("a", 1)]));
        let first = formation(seen.cluster.job(&id).unwrap(), 1, 0);
        seen.ok(Command::FormGeneration(first));
        seen.ok(Command::GenerationStarted {
            by: by(&id, 1),
            start: None,
        });
        seen
    }

    fn events(&self) -> Vec<&Event> {
        let events = self.cluster.events().after(0);
        events.map(|(_, event)| event).collect()
    }

    fn texts(&self) -> Vec<String> {
        let events = self.events().into_iter();
        events.map(Event::text).collect()
    }

    fn last(&self) -> (EventKind, String) {
        let last = self.events().pop().unwrap();
        (last.kind, last.text())
    }
}

#[test]
fn life_of_a_job_is_told_with_its_moments() {
    let mut seen = Seen::training();
    assert_eq!(
        seen.texts(),
        [
            "node a is up at 127.0.0.1: 2 slots",
            "job digits-1 was submitted for 2 workers",
            "job digits-1 got 2 slots",
            "generation 1 formed after step 0: 2 of 2 workers",
            "generation 1 trains from step 0",
        ]
    );
    let moments: Vec<u64> = seen.events().iter().map(|event| event.unix_ms).collect();
    assert_eq!(moments, [1_000, 2_000, 3_000, 4_000, 5_000]);
    seen.ok(Command::CancelJob {
        job: job("digits-1"),
        reason: "no more".to_owned(),
    });
    let cancelled = seen.cluster.job(&job("digits-1")).unwrap();
    let times = JobTimes {
        submitted: Some(2_000),
        started: Some(4_000),
        ended: Some(6_000),
        ..JobTimes::default()
    };
    assert_eq!(cancelled.times, times);
    assert_eq!(
        seen.last(),
        (
            EventKind::JobCancelled,
            "job digits-1 was cancelled: no more".to_owned()
        )
    );
}

#[test]
fn loss_is_told_once_and_the_next_life_too() {
    let mut seen = Seen::training();
    let id = job("digits-1");
    seen.ok(ended(worker(&id, 0, 1)));
    assert_eq!(
        seen.last(),
        (
            EventKind::WorkerLost,
            "worker 0 on node a was lost: killed by signal 9 (SIGKILL)".to_owned()
        )
    );
    seen.ok(Command::EvictWorker {
        worker: worker(&id, 1, 2),
        reason: "no heartbeat for 3.0 s".to_owned(),
    });
    let (kind, text) = seen.last();
    assert_eq!(kind, EventKind::WorkerLost);
    assert!(
        text.starts_with("worker 1 on node a was lost: no heartbeat"),
        "{text}"
    );
    seen.ok(ended(worker(&id, 1, 2)));
    assert_eq!(seen.last().0, EventKind::WorkerEnded, "it was lost before");
    let places: Vec<(WorkerId, NodeId, SlotIndex)> = vec![(WorkerId(0), node("a"), SlotIndex(1))];
    seen.ok(Command::ReplaceWorkers { job: id, places });
    assert_eq!(
        seen.last(),
        (
            EventKind::WorkerPlaced,
            "worker 0 will be restarted on node a".to_owned()
        )
    );
}

#[test]
fn what_changes_nothing_or_comes_often_is_no_event() {
    let mut seen = Seen::training();
    let told = seen.events().len();
    seen.ok(register("a", 1, 2));
    seen.ok(annotate(&job("digits-1"), "best", Some("yes")));
    for step in [10, 20] {
        seen.ok(Command::RecordProgress {
            by: by(&job("digits-1"), 1),
            progress: progress(step),
        });
    }
    assert_eq!(seen.events().len(), told);
    let trained = seen.cluster.job(&job("digits-1")).unwrap();
    let steps = trained.curve.points().iter().map(|point| point.step);
    assert!(steps.eq([StepIndex(10), StepIndex(20)]));
}

#[test]
fn slots_that_are_withheld_are_told_once_all_coordinators_know_of_them() {
    let mut seen = Seen::new();
    let agent = agent("a", 1);
    let reason = "GPU 1: it fell off the bus".to_owned();
    let offer = NodeOffer {
        withheld: Withheld::of(1, reason),
        ..offer(2)
    };
    let register = Command::RegisterNode { agent, offer };
    seen.ok(register.clone());
    let as_before = "node a is up at 127.0.0.1: 2 slots";
    assert_eq!(seen.texts(), [as_before]);
    let version = ClusterVersion::RESUMABLE;
    seen.ok(Command::SetClusterVersion { version });
    seen.ok(register);
    let told = format!("{as_before}, 1 of them unusable: GPU 1: it fell off the bus");
    assert_eq!(seen.texts().pop(), Some(told));
}

#[test]
fn event_of_an_older_cluster_keeps_its_words() {
    let mut seen = Seen::new();
    seen.ok(register("a", 1, 2));
    let version = ClusterVersion::RESUMABLE;
    seen.ok(Command::SetClusterVersion { version });
    seen.ok(register("b", 1, 2));
    let kept = serde_json::to_value(seen.events()).unwrap();
    assert_eq!(kept[0]["text"], "node a is up at 127.0.0.1: 2 slots");
    assert_eq!(kept[2]["fact"]["NodeJoined"]["slots"], 2);
    assert_eq!(
        seen.last(),
        (
            EventKind::NodeJoined,
            "node b is up at 127.0.0.1: 2 slots".to_owned()
        )
    );
}

#[test]
fn nothing_is_kept_before_its_cluster_version() {
    let mut story = Story::training();
    let version = ClusterVersion::ELASTIC;
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::RecordProgress {
        by: by(&story.id, 1),
        progress: progress(10),
    });
    assert_eq!(story.cluster.events().newest(), 0);
    assert_eq!(story.job().times, JobTimes::default());
    assert!(story.job().curve.is_empty());
    let version = ClusterVersion::OBSERVED;
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::LeaderElected {
        replica: ReplicaId(2),
        term: 7,
    });
    assert_eq!(story.cluster.events().newest(), 1);
    // It is not known when this one was submitted or began.
    story.ok(ended(worker(&story.id.clone(), 0, 1)));
    assert_eq!(story.job().times, JobTimes::default());
}

#[test]
fn evaluation_is_told_by_its_own_metrics_from_version_5_on() {
    for (version, expected) in [
        (ClusterVersion::RESUMABLE, "evaluated after step 10"),
        (
            ClusterVersion::PORTABLE,
            "test loss 0.4000, map 0.2500 after step 10",
        ),
    ] {
        let mut seen = Seen::training();
        seen.ok(Command::SetClusterVersion { version });
        let mut evaluation = evaluation(10, 0);
        evaluation.without_accuracy = true;
        evaluation.metrics.push(crate::records::Metric {
            name: "map".to_owned(),
            value: 0.25,
            validation: None,
        });
        let by = by(&job("digits-1"), 1);
        seen.ok(Command::RecordEvaluation { by, evaluation });
        assert_eq!(seen.last().1, expected);
    }
}
