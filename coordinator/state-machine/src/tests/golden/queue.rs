//! Golden-file samples of the scheduler's commands and state.

use std::collections::BTreeMap;

use convoy_common::ids::{SlotIndex, UserName, WorkerId};
use convoy_common::scheduling::{InvalidRange, JobRequest, Priority};

use super::super::fixtures::*;
use crate::command::{Command, Resize};
use crate::{Cluster, Rejection};

pub(super) fn commands() -> Vec<Command> {
    let resize = |resize| Command::ResizeJob {
        job: job("digits-1"),
        resize,
    };
    vec![
        Command::ChangeJob {
            job: job("digits-1"),
            workers: "1:2".parse().ok(),
            priority: Some(Priority::High),
        },
        resize(Resize::Shrink {
            workers: vec![WorkerId(1)],
            reason: "job digits-2 needs its slots".to_owned(),
        }),
        resize(Resize::Grow {
            placements: vec![(WorkerId(1), node("a"), SlotIndex(1))],
        }),
        resize(Resize::Readmit { workers: 2 }),
        Command::SetQuota {
            user: UserName::try_from("member".to_owned()).unwrap(),
            slots: 8,
        },
        Command::SubmitJob {
            spec: spec(),
            workers: 2,
            request: JobRequest {
                min_workers: Some(1),
                priority: Priority::Low,
                required_labels: BTreeMap::from([("gpu".to_owned(), "h100".to_owned())]),
                time_limit_s: None,
            },
        },
    ]
}

pub(super) fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::Range(InvalidRange::Reversed { min: 3, max: 2 }),
        Rejection::TooManyRequirements { labels: 33 },
        Rejection::StaleResize {
            job: job("digits-1"),
            size: 2,
        },
    ]
}

/// A job that has a measured rate and was shrunk.
pub(super) fn state() -> Cluster {
    let mut scenario = Scenario {
        cluster: Cluster::for_single_run(1),
        id: job("digits-1"),
    };
    scenario.apply_ok(register("a", 1, 2));
    scenario.apply_ok(submit(1, 2));
    scenario.apply_ok(place_workers(&job("digits-1"), &[("a", 0), ("a", 1)]));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
    scenario.apply_ok(Command::GenerationStarted {
        by: worker0_fence(&job("digits-1"), 1),
        start: None,
    });
    scenario.apply_ok(Command::RecordProgress {
        by: worker0_fence(&job("digits-1"), 1),
        progress: progress(5),
    });
    for command in commands().into_iter().take(2) {
        scenario.apply_ok(command);
    }
    scenario.cluster
}
