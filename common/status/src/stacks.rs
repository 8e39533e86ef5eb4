//! The status API types for the stack traces of a job's workers.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a job's workers and their data loader processes are executing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stacks {
    /// Empty if the job has no running worker.
    pub groups: Vec<StackGroup>,
    /// The number of further groups, which are not listed.
    pub omitted_groups: u64,
}

/// Processes with equal stacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StackGroup {
    /// The workers that these processes are, or whose data loaders they are.
    pub workers: Vec<u32>,
    pub are_loaders: bool,
    /// What the first few are doing, such as "in step 9, waiting for a batch".
    pub activities: Vec<String>,
    /// One line for each Python call, innermost first. Empty without Python.
    pub frames: String,
}

impl From<v1::StacksReply> for Stacks {
    fn from(reply: v1::StacksReply) -> Self {
        let convert = |group: v1::StackGroup| StackGroup {
            workers: group.workers,
            are_loaders: group.are_loaders,
            activities: group.activities,
            frames: group.frames,
        };
        Self {
            groups: reply.groups.into_iter().map(convert).collect(),
            omitted_groups: reply.omitted_groups,
        }
    }
}
