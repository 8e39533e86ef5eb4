//! Samples of the scheduler's commands and state.

use std::collections::BTreeMap;

use convoy_common::ids::{SlotIndex, UserName, WorkerId};
use convoy_common::scheduling::{InvalidRange, JobRequest, Priority};

use super::super::fixtures::*;
use crate::command::{Command, Resize};
use crate::{Cluster, Refusal};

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
            places: vec![(WorkerId(1), node("a"), SlotIndex(1))],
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
            },
        },
    ]
}

pub(super) fn refusals() -> Vec<Refusal> {
    vec![
        Refusal::Range(InvalidRange::Reversed { min: 3, max: 2 }),
        Refusal::TooManyRequirements { labels: 33 },
        Refusal::StaleResize {
            job: job("digits-1"),
            size: 2,
        },
    ]
}

/// A job that has a rate, and was shrunk.
pub(super) fn state() -> Cluster {
    let mut story = Story {
        cluster: Cluster::of_one_command(1),
        id: job("digits-1"),
    };
    story.ok(register("a", 1, 2));
    story.ok(submit(1, 2));
    story.ok(place(&job("digits-1"), &[("a", 0), ("a", 1)]));
    story.ok(Command::FormGeneration(formation(story.job(), 1, 0)));
    story.ok(Command::GenerationStarted {
        by: by(&job("digits-1"), 1),
        start: None,
    });
    story.ok(Command::RecordProgress {
        by: by(&job("digits-1"), 1),
        progress: progress(5),
    });
    for command in commands().into_iter().take(2) {
        story.ok(command);
    }
    story.cluster
}
