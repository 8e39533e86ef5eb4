//! Why a worker's process ended. Its agent finds that out; coordinators decide by it.

use serde::{Deserialize, Serialize};

/// Why a worker's process ended.
///
/// **Boundary:** kept in logs. Names and meaning stay; a new case needs a cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitCause {
    /// Exit code 0.
    Completed,
    /// There never was a process.
    NotStarted,
    /// Any other exit code.
    Failed,
    /// A signal that it did not handle, such as `SIGSEGV` or `SIGABRT`.
    Crashed,
    /// `SIGKILL` or `SIGTERM` from outside, or the end of its agent.
    Killed,
    /// It needed more memory than it could get.
    OutOfMemory(MemoryLimit),
}

/// The limit that a worker ran into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryLimit {
    /// That of the host or of a cgroup: the kernel's OOM killer ended it.
    Kernel,
    /// `worker_memory_limit_mib`: its agent ended it.
    Agent,
    /// An allocation on the host failed, as under `ulimit -v` or without overcommit.
    Allocation,
    /// An allocation on its GPU failed.
    Gpu,
}

/// How libtorch, CUDA and its libraries, C++, Rust and libc report a failed allocation. None of
/// them has a type for it that would reach us.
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

/// Exit codes by which a worker reports a failed allocation to its agent. They lie between those of
/// `sysexits.h` and those of shells.
const EXIT_CODES: [(u8, MemoryLimit); 2] = [(80, MemoryLimit::Allocation), (81, MemoryLimit::Gpu)];

impl MemoryLimit {
    /// The limit that a library's error message is about, if it reports a failed allocation.
    #[must_use]
    pub fn from_error(message: &str) -> Option<Self> {
        let mut known = ALLOCATION_ERRORS.into_iter();
        known.find_map(|(text, limit)| message.contains(text).then_some(limit))
    }

    /// The limit that a worker reports by this exit code.
    #[must_use]
    pub fn from_exit_code(code: i32) -> Option<Self> {
        let mut known = EXIT_CODES.into_iter();
        known.find_map(|(known, limit)| (i32::from(known) == code).then_some(limit))
    }

    /// The exit code that reports it; none for limits at which a worker is killed.
    #[must_use]
    pub fn exit_code(self) -> Option<u8> {
        let mut known = EXIT_CODES.into_iter();
        known.find_map(|(code, limit)| (limit == self).then_some(code))
    }
}

impl ExitCause {
    /// Whether the process ended on its own account, so that the same data may end the next one.
    #[must_use]
    pub fn is_crash(self) -> bool {
        match self {
            Self::Failed | Self::Crashed => true,
            Self::Completed | Self::NotStarted | Self::Killed | Self::OutOfMemory(_) => false,
        }
    }

    /// The limit that it ran into, if it ran out of memory.
    #[must_use]
    pub fn memory_limit(self) -> Option<MemoryLimit> {
        match self {
            Self::OutOfMemory(limit) => Some(limit),
            Self::Completed | Self::NotStarted | Self::Failed | Self::Crashed | Self::Killed => {
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_allocations_are_recognised_and_survive_the_exit_code() {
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
