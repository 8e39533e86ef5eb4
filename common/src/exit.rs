//! Classifies why a worker process exited. The agent on the worker's node determines the cause, and
//! the coordinator acts on it.

use serde::{Deserialize, Serialize};

/// Why a worker's process ended.
///
/// **Boundary:** stored in the Raft log. Names and meanings must not change, and a new variant
/// needs a new cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitCause {
    /// Exit code 0.
    Completed,
    /// The process failed to start.
    NotStarted,
    /// A non-zero exit code.
    Failed,
    /// An unhandled signal, such as `SIGSEGV` or `SIGABRT`.
    Crashed,
    /// An external `SIGKILL` or `SIGTERM`, or the agent exited.
    Killed,
    OutOfMemory(MemoryLimit),
    /// The worker had too many processes, or was filling a disk. This fails its job.
    OverLimit,
    /// The process failed to start, since a disk of its node is full, over its quota or read-only.
    DiskUnusable,
}

/// The limit that a worker ran into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryLimit {
    /// The kernel's OOM killer, at the host's or a cgroup's limit.
    Kernel,
    /// The agent's `worker_memory_limit_mib`, or the share of the worker's slots.
    Agent,
    /// An allocation on the host failed, as under `ulimit -v` or without overcommit.
    Allocation,
    /// An allocation on its GPU failed.
    Gpu,
}

/// Messages with which libtorch, CUDA and its libraries, C++, Rust and libc report a failed
/// allocation. No typed error reaches us from any of them.
const ALLOCATION_ERRORS: [(&str, MemoryLimit); 12] = [
    ("CUDA out of memory", MemoryLimit::Gpu),
    ("CUDA error: out of memory", MemoryLimit::Gpu),
    ("CUDA_ERROR_OUT_OF_MEMORY", MemoryLimit::Gpu),
    ("CUBLAS_STATUS_ALLOC_FAILED", MemoryLimit::Gpu),
    ("CUDNN_STATUS_ALLOC_FAILED", MemoryLimit::Gpu),
    ("DEVICE_ALLOCATION_FAILED", MemoryLimit::Gpu),
    ("DefaultCPUAllocator: ", MemoryLimit::Allocation),
    ("std::bad_alloc", MemoryLimit::Allocation),
    ("memory allocation of ", MemoryLimit::Allocation),
    ("Cannot allocate memory", MemoryLimit::Allocation),
    ("cannot allocate memory", MemoryLimit::Allocation),
    ("HOST_ALLOCATION_FAILED", MemoryLimit::Allocation),
];

/// Exit codes with which a worker reports a failed allocation. They avoid the ranges of
/// `sysexits.h` and of shells.
const EXIT_CODES: [(u8, MemoryLimit); 2] = [(80, MemoryLimit::Allocation), (81, MemoryLimit::Gpu)];

impl MemoryLimit {
    /// Recognises a failed allocation in a library's error message.
    #[must_use]
    pub fn from_error(message: &str) -> Option<Self> {
        let mut known = ALLOCATION_ERRORS.into_iter();
        known.find_map(|(text, limit)| message.contains(text).then_some(limit))
    }

    /// The limit that a worker reports by this exit code.
    #[must_use]
    pub fn from_exit_code(code: i32) -> Option<Self> {
        let mut known = EXIT_CODES.into_iter();
        known.find_map(|(candidate, limit)| (i32::from(candidate) == code).then_some(limit))
    }

    /// The exit code with which a worker reports this limit; `None` for limits that kill the worker
    /// from outside.
    #[must_use]
    pub fn exit_code(self) -> Option<u8> {
        let mut known = EXIT_CODES.into_iter();
        known.find_map(|(code, limit)| (limit == self).then_some(code))
    }
}

impl ExitCause {
    /// Whether the worker never had a process.
    #[must_use]
    pub fn is_not_started(self) -> bool {
        matches!(self, Self::NotStarted | Self::DiskUnusable)
    }

    /// Whether the process failed on its own, in which case its replacement may fail on the same
    /// data.
    #[must_use]
    pub fn is_crash(self) -> bool {
        match self {
            Self::Failed | Self::Crashed => true,
            Self::Completed
            | Self::NotStarted
            | Self::DiskUnusable
            | Self::Killed
            | Self::OutOfMemory(_)
            | Self::OverLimit => false,
        }
    }

    /// The limit that the worker hit, if it ran out of memory.
    #[must_use]
    pub fn memory_limit(self) -> Option<MemoryLimit> {
        match self {
            Self::OutOfMemory(limit) => Some(limit),
            Self::Completed
            | Self::NotStarted
            | Self::DiskUnusable
            | Self::Failed
            | Self::Crashed
            | Self::Killed
            | Self::OverLimit => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_allocations_are_recognised_and_round_trip_through_exit_codes() {
        let messages = [
            (
                "CUDA out of memory. Tried to allocate 2.00 GiB",
                MemoryLimit::Gpu,
            ),
            (
                "DefaultCPUAllocator: can't allocate memory",
                MemoryLimit::Allocation,
            ),
            (
                "memory allocation of 4096 bytes failed",
                MemoryLimit::Allocation,
            ),
        ];
        for (message, limit) in messages {
            assert_eq!(MemoryLimit::from_error(message), Some(limit));
            let code = limit.exit_code().unwrap().into();
            assert_eq!(MemoryLimit::from_exit_code(code), Some(limit));
        }
        let other = "CUDA error: an illegal memory access was encountered";
        assert_eq!(MemoryLimit::from_error(other), None);
        assert_eq!(MemoryLimit::from_exit_code(1), None);
    }
}
