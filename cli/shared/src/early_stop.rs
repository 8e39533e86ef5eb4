//! Explains why a job finished before its last epoch.

use std::time::Duration;

use convoy_common::spec::BestIs;
use convoy_proto::v1;
use convoy_status::Evaluation;

use crate::formatting::{count, printable};
use crate::summary::{Outcome, summarise};

/// Returns a line such as `stopped early: val_loss did not fall for 2 epochs`, or `None` if the job
/// did not stop early.
#[must_use]
pub fn reason(view: &v1::JobView) -> Option<String> {
    if view.state() != v1::JobState::Finished {
        return None;
    }
    let summary = summarise(None, Outcome::Finished, String::new(), view, Duration::ZERO);
    if summary.epochs >= summary.max_epochs {
        return None;
    }
    let evaluations = Vec::from_iter(view.evaluations.iter().cloned().map(Evaluation::from));
    let last = evaluations.last()?;
    let metric = printable(last.best_by.as_deref()?);
    let is_lowest_best = last.best_is.as_deref() == Some(BestIs::Lowest.name());
    let direction = if is_lowest_best { "fall" } else { "rise" };
    // If several evaluations tie, `best_step` may be any of them, but only the first was an
    // improvement. So count the epochs since the first.
    let best = evaluations
        .iter()
        .find(|entry| Some(entry.step) == view.best_step)?;
    let is_best = |entry: &Evaluation| ranked_value(entry) == ranked_value(best);
    let period = match evaluations.len() - 1 - evaluations.iter().position(is_best)? {
        // This can happen in a forked job, whose best epoch may belong to its parent.
        0 => "any further".to_owned(),
        epochs => format!("for {}", count(epochs as u64, "epoch")),
    };
    Some(format!(
        "stopped early: {metric} did not {direction} {period}"
    ))
}

/// The value by which evaluations are ranked: the first metric, on the validation split if there is
/// one.
fn ranked_value(evaluation: &Evaluation) -> Option<f64> {
    let metric = evaluation.results.first()?;
    metric.validation.or(metric.test)
}
