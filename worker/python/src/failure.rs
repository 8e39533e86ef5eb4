//! Adds the step and the samples being processed to a script's error message.

use convoy_common::ids::StepIndex;
use convoy_common::script_failure::{FailedStep, with_second_line};
use convoy_engine::EngineError;

use crate::batches::Batch;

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
    map_message(error, |message| {
        failed.added_to(message, samples.as_deref())
    })
}

pub(crate) fn in_evaluation(
    error: EngineError,
    completed: StepIndex,
    batch: &Batch,
) -> EngineError {
    let samples = batch.list_samples();
    let line = format!("In the evaluation after step {completed}, with {samples}");
    map_message(error, |message| with_second_line(message, &line))
}

fn map_message(error: EngineError, change: impl FnOnce(String) -> String) -> EngineError {
    match error {
        EngineError::Script(message) => EngineError::Script(change(message)),
        EngineError::Fatal(message) => EngineError::Fatal(change(message)),
        EngineError::Reduce(_)
        | EngineError::Group(_)
        | EngineError::Step(_)
        | EngineError::Restore(_) => error,
    }
}
