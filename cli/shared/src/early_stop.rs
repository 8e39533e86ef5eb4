//! Explains why a job finished before its last step.

use std::time::Duration;

use convoy_common::spec::{BestIs, JobSpec};
use convoy_proto::v1;
use convoy_status::Evaluation;

use crate::formatting::{count, printable};
use crate::summary::{Outcome, summarise};

/// Returns a line such as `stopped early: val_loss did not fall for 2 epochs`, or `None` if the job
/// did not stop early. `spec` is `None` if this build can't read it.
#[must_use]
pub fn reason(view: &v1::JobView, spec: Option<&JobSpec>) -> Option<String> {
    if view.state() != v1::JobState::Finished {
        return None;
    }
    let summary = summarise(None, Outcome::Finished, String::new(), view, Duration::ZERO);
    let planned_steps = view.progress.as_ref()?.steps;
    if summary.steps >= planned_steps {
        return None;
    }
    let plateau = Plateau::find(view);
    if let Some(spec) = spec.filter(|spec| spec.runs_trainer_loop()) {
        let epochs = plateau.as_ref().map_or(0, |plateau| plateau.epochs);
        let patience = spec.training.patience;
        if patience.is_none_or(|patience| epochs < u64::from(patience)) {
            let steps = summary.steps;
            return Some(format!(
                "stopped early: the script ended the training after step {steps} of {planned_steps}"
            ));
        }
    }
    let Plateau {
        metric,
        is_lowest_best,
        epochs,
    } = plateau?;
    let direction = if is_lowest_best { "fall" } else { "rise" };
    let period = match epochs {
        // This can happen in a forked job, whose best epoch may belong to its parent.
        0 => "any further".to_owned(),
        epochs => format!("for {}", count(epochs, "epoch")),
    };
    Some(format!(
        "stopped early: {metric} did not {direction} {period}"
    ))
}

/// The evaluations at the end of a job that did not improve on the best one.
struct Plateau {
    metric: String,
    is_lowest_best: bool,
    epochs: u64,
}

impl Plateau {
    fn find(view: &v1::JobView) -> Option<Self> {
        // An epoch may have ended without a validation.
        let measured = view.evaluations.iter().filter(|entry| entry.samples > 0);
        let evaluations = Vec::from_iter(measured.cloned().map(Evaluation::from));
        let last = evaluations.last()?;
        // If several evaluations tie, `best_step` may be any of them, but only the first was an
        // improvement. So count the epochs since the first.
        let best = evaluations
            .iter()
            .find(|entry| Some(entry.step) == view.best_step)?;
        let is_best = |entry: &Evaluation| ranked_value(entry) == ranked_value(best);
        let first_best = evaluations.iter().position(is_best)?;
        Some(Self {
            metric: printable(last.best_by.as_deref()?),
            is_lowest_best: last.best_is.as_deref() == Some(BestIs::Lowest.name()),
            epochs: (evaluations.len() - 1 - first_best) as u64,
        })
    }
}

/// The value by which evaluations are ranked: the first metric, on the validation split if there is
/// one.
fn ranked_value(evaluation: &Evaluation) -> Option<f64> {
    let metric = evaluation.results.first()?;
    metric.validation.or(metric.test)
}
