//! Protobuf conversions for the stack traces of workers and their data loaders, which show where a
//! job is stuck.

use convoy_common::stacks::{ProcessStack, StackGroup, limited};
use convoy_proto::v1;

/// The heartbeat with which a worker reports its stacks. The stacks are truncated to their limits,
/// because an oversized message would end the worker's session with the coordinator.
#[must_use]
pub fn heartbeat(stacks: Vec<ProcessStack>) -> v1::Heartbeat {
    v1::Heartbeat {
        stacks: Some(process_stacks(stacks)),
        ..Default::default()
    }
}

/// Truncates the stacks to their limits.
#[must_use]
pub fn process_stacks(stacks: Vec<ProcessStack>) -> v1::ProcessStacks {
    let convert = |stack: ProcessStack| v1::ProcessStack {
        is_loader: stack.is_loader,
        activity: stack.activity,
        location: stack.location,
        frames: stack.frames,
    };
    let processes = limited(stacks).into_iter().map(convert).collect();
    v1::ProcessStacks { processes }
}

#[must_use]
pub fn parse_process_stacks(wire: v1::ProcessStacks) -> Vec<ProcessStack> {
    limited(wire.processes.into_iter().map(|stack| ProcessStack {
        is_loader: stack.is_loader,
        activity: stack.activity,
        location: stack.location,
        frames: stack.frames,
    }))
}

#[must_use]
pub fn stack_group(group: StackGroup) -> v1::StackGroup {
    v1::StackGroup {
        workers: group.workers,
        are_loaders: group.are_loaders,
        activities: group.activities,
        frames: group.frames,
    }
}

#[must_use]
pub fn parse_stack_group(wire: v1::StackGroup) -> StackGroup {
    StackGroup {
        workers: wire.workers,
        are_loaders: wire.are_loaders,
        activities: wire.activities,
        frames: wire.frames,
    }
}
