//! Adds the step and the samples being processed to a script's error.

use convoy_common::diagnostic::{Code, Diagnostic, FailedStep};
use convoy_common::ids::StepIndex;
use convoy_engine::EngineError;

use crate::batches::Batch;

/// The errors that a step or its samples may have caused. Those of Convoy's comparisons name their
/// step themselves.
const LOCATED_CODES: [Code; 5] = [
    Code::SCRIPT_EXCEPTION,
    Code::MISSING_MODULE,
    Code::SCRIPT_CONTRACT,
    Code::UNSUPPORTED_FEATURE,
    Code::INTERNAL_ERROR,
];

/// `completed` is the number of steps before the one that failed.
pub(crate) fn in_step(
    error: EngineError,
    completed: StepIndex,
    batch: Option<&Batch>,
) -> EngineError {
    let failed = FailedStep {
        step: completed.next(),
        shard: batch.map(|batch| batch.request.shard),
    };
    let samples = batch.map(Batch::list_samples);
    locate(error, |error| error.in_step(failed, samples.as_deref()))
}

pub(crate) fn in_evaluation(
    error: EngineError,
    completed: StepIndex,
    batch: &Batch,
) -> EngineError {
    let samples = batch.list_samples();
    let line = format!("In the evaluation after step {completed}, with {samples}.");
    locate(error, |mut error| {
        error.place_mut().context.insert(0, line);
        error
    })
}

fn locate(error: EngineError, add: impl FnOnce(Diagnostic) -> Diagnostic) -> EngineError {
    match error {
        EngineError::Script(error) if needs_location(&error) => EngineError::Script(add(error)),
        EngineError::Fatal(error) if needs_location(&error) => EngineError::Fatal(add(error)),
        EngineError::Script(_)
        | EngineError::Fatal(_)
        | EngineError::Reduce(_)
        | EngineError::Group(_)
        | EngineError::Step(_)
        | EngineError::Restore(_) => error,
    }
}

fn needs_location(error: &Diagnostic) -> bool {
    // An exception may have a more specific code, such as that for running out of memory.
    let has_traceback = error
        .place
        .as_ref()
        .is_some_and(|place| place.trace.is_some());
    has_traceback || LOCATED_CODES.contains(&error.code)
}
