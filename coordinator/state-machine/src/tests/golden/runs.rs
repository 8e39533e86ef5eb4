//! Samples of the commands for jobs without steps, limits and usage.

use convoy_common::ids::JobId;
use convoy_common::scheduling::Priority;
use convoy_common::user_limits::UserLimits;

use crate::command::{Command, RunChange};
use crate::rejection::{LimitSource, Rejection, Resource, StorageLimit};
use crate::usage_history::GpuSamples;

pub(super) fn commands() -> Vec<Command> {
    let job = JobId::try_from("train-1".to_owned()).unwrap();
    let limits = UserLimits {
        max_slots: Some(8),
        max_priority: Some(Priority::Normal),
        command_time_limit_s: Some(3_600),
        ..UserLimits::default()
    };
    let storage_limits = UserLimits {
        max_jobs: Some(100),
        max_stored_bytes: Some(5_000_000),
        ..UserLimits::default()
    };
    let samples = GpuSamples {
        count: 2,
        percent_sum: 150,
    };
    let change = RunChange::Fail {
        reason: "rank 3 failed".to_owned(),
        exit_code: Some(1),
        diagnostic: None,
    };
    vec![
        Command::SetLimits {
            user: None,
            limits: Some(limits),
        },
        Command::SetLimits {
            user: None,
            limits: Some(storage_limits),
        },
        Command::RecordUsage {
            gpus: vec![(job.clone(), samples)],
        },
        Command::ChangeRun {
            job,
            run: 1,
            change,
        },
    ]
}

pub(super) fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::CommandNotResizable,
        Rejection::CommandNotResumable {
            job: "train-1".to_owned().try_into().unwrap(),
        },
        Rejection::PriorityNotAllowed {
            user: "a".to_owned().try_into().unwrap(),
            max: Priority::Normal,
        },
        Rejection::Storage(StorageLimit {
            resource: Resource::Jobs,
            source: LimitSource::Reserve,
            used: 3,
            added: 1,
            limit: 3,
        }),
    ]
}
