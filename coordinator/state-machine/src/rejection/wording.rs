//! Formats the parts of rejection messages that need more than a placeholder.

use convoy_common::ids::StepIndex;

use crate::text::{pluralize, saturating_u32};

pub(super) fn count_workers(workers: usize) -> String {
    pluralize(saturating_u32(workers), "worker")
}

pub(super) fn describe_end(end: Option<StepIndex>) -> String {
    end.map_or_else(
        || "has not ended".to_owned(),
        |end| format!("reaches step {end}"),
    )
}

pub(super) fn step_or_none(step: Option<StepIndex>) -> String {
    step.map_or_else(|| "(none)".to_owned(), |step| step.to_string())
}
