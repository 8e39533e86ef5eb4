//! Converts worker exit causes to and from protobuf.

use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_proto::v1;

#[must_use]
pub fn exit_cause(cause: ExitCause) -> v1::ExitCause {
    match cause {
        ExitCause::Completed => v1::ExitCause::Completed,
        ExitCause::NotStarted => v1::ExitCause::NotStarted,
        ExitCause::DiskUnusable => v1::ExitCause::DiskUnusable,
        ExitCause::Failed => v1::ExitCause::Failed,
        ExitCause::Crashed => v1::ExitCause::Crashed,
        ExitCause::Killed => v1::ExitCause::Killed,
        ExitCause::OverLimit => v1::ExitCause::OverLimit,
        ExitCause::OutOfMemory(MemoryLimit::Kernel) => v1::ExitCause::OutOfMemoryKernel,
        ExitCause::OutOfMemory(MemoryLimit::Agent) => v1::ExitCause::OutOfMemoryAgent,
        ExitCause::OutOfMemory(MemoryLimit::Allocation) => v1::ExitCause::OutOfMemoryAllocation,
        ExitCause::OutOfMemory(MemoryLimit::Gpu) => v1::ExitCause::OutOfMemoryGpu,
    }
}

/// `None` if the agent reports no cause, or one that this build doesn't know.
#[must_use]
pub fn parse_exit_cause(wire: i32) -> Option<ExitCause> {
    Some(match v1::ExitCause::try_from(wire).ok()? {
        v1::ExitCause::Unspecified => return None,
        v1::ExitCause::Completed => ExitCause::Completed,
        v1::ExitCause::NotStarted => ExitCause::NotStarted,
        v1::ExitCause::DiskUnusable => ExitCause::DiskUnusable,
        v1::ExitCause::Failed => ExitCause::Failed,
        v1::ExitCause::Crashed => ExitCause::Crashed,
        v1::ExitCause::Killed => ExitCause::Killed,
        v1::ExitCause::OverLimit => ExitCause::OverLimit,
        v1::ExitCause::OutOfMemoryKernel => ExitCause::OutOfMemory(MemoryLimit::Kernel),
        v1::ExitCause::OutOfMemoryAgent => ExitCause::OutOfMemory(MemoryLimit::Agent),
        v1::ExitCause::OutOfMemoryAllocation => ExitCause::OutOfMemory(MemoryLimit::Allocation),
        v1::ExitCause::OutOfMemoryGpu => ExitCause::OutOfMemory(MemoryLimit::Gpu),
    })
}
