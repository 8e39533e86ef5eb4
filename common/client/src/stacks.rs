//! Asks the leader for the stack traces of a job's workers, for `convoy stack`.

use convoy_common::ids::JobId;
use convoy_common::stacks::StackGroup;
use convoy_proto::v1;
use convoy_wire::stacks::parse_stack_group;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient, stub};

/// The stack traces of a job's live workers and their data loaders, grouped by identical stack.
#[derive(Clone, Debug)]
pub struct JobStacks {
    pub groups: Vec<StackGroup>,
    /// The number of groups that were left out because they don't fit in one message.
    pub omitted_groups: u64,
}

impl JobsClient {
    /// Collects the stack traces. This takes a few seconds if a worker doesn't respond.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn stacks(&self, job: &JobId) -> Result<JobStacks, ClientError> {
        let request = v1::StacksRequest {
            job_id: job.to_string(),
        };
        let read = |connection| async { stub(connection).stacks(request.clone()).await };
        let operation = "read the stack traces";
        let reply = self.caller.query(operation, CALL_TIMEOUT, read).await?;
        Ok(JobStacks {
            groups: reply.groups.into_iter().map(parse_stack_group).collect(),
            omitted_groups: reply.omitted_groups,
        })
    }
}
