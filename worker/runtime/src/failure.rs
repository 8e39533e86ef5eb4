//! Turns the error or the panic that ends a worker into a diagnostic and an exit code.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::exit::MemoryLimit;
use convoy_common::panics::panic_message;
use convoy_output::eprint_line;

use crate::out_of_memory;

/// libtorch's message for a failure of the GPU or its libraries contains one of these.
const GPU_ERRORS: [&str; 5] = ["CUDA", "CUBLAS", "CUDNN", "cuDNN", "NCCL"];

/// Runs all of a process's `work`.
///
/// # Errors
/// If it fails or panics.
pub fn catch_failure(work: impl FnOnce() -> anyhow::Result<()>) -> Result<(), Diagnostic> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| diagnose_error(&error)),
        Err(panic) => Err(diagnose_panic(&*panic)),
    }
}

/// Prints the failure with which the process ends, and returns its exit code.
#[must_use]
pub fn report_failure(failure: &Diagnostic) -> u8 {
    // The agent reports only the last lines of output, so they must contain the whole error.
    eprint_line(failure.render());
    exit_code(failure)
}

/// The exit code of a worker that ends with this failure.
#[must_use]
pub fn exit_code(failure: &Diagnostic) -> u8 {
    out_of_memory::exit_code(&failure.to_string())
}

/// The error with its causes and hints.
#[must_use]
pub fn diagnose_error(error: &anyhow::Error) -> Diagnostic {
    let mut diagnostic = Diagnostic::from_error(error.as_ref());
    if MemoryLimit::from_error(&diagnostic.summary()).is_some() {
        diagnostic.code = Code::OUT_OF_MEMORY;
    }
    diagnostic
}

/// A panic is a bug, unless it comes from one of tch's calls that panic when an allocation or the
/// GPU fails.
pub(crate) fn diagnose_panic(panic: &(dyn Any + Send)) -> Diagnostic {
    let message = panic_message(panic);
    if MemoryLimit::from_error(&message).is_some() {
        return Diagnostic::error(Code::OUT_OF_MEMORY, message);
    }
    if GPU_ERRORS.iter().any(|error| message.contains(error)) {
        return Diagnostic::error(Code::WORKER_FAILED, message);
    }
    Diagnostic::bug("the worker panicked").cause(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_is_a_bug_unless_the_memory_or_the_gpu_failed() {
        for (message, code) in [
            ("index out of bounds", Code::INTERNAL_ERROR),
            ("Torch(\"CUDA out of memory\")", Code::OUT_OF_MEMORY),
            ("Torch(\"CUDA error: launch failure\")", Code::WORKER_FAILED),
        ] {
            assert_eq!(diagnose_panic(&message).code, code);
        }
    }
}
