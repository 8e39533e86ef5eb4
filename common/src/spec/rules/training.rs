//! Cross-field validation of a job spec's `[training]`.

use super::super::training::MAX_EPOCHS;
use super::super::{Balance, BestIs, Freeze, JobSpec, LossName, Precision, TrainingSpec};
use super::path;
use crate::document::Finding;
use crate::metrics::ACCURACY;

pub(super) fn check(job: &JobSpec) -> Vec<Finding> {
    let spec = &job.training;
    let findings = [
        check_evaluation_interval(spec),
        check_best_is(spec),
        check_adversarial_training(job),
        check_class_balancing(spec),
        check_precision(job),
        check_only_for(
            spec,
            "label_smoothing",
            spec.label_smoothing > 0.0,
            LossName::CrossEntropy,
        ),
        check_only_for(
            spec,
            "focal_gamma",
            spec.focal_gamma.is_some(),
            LossName::Focal,
        ),
        check_only_for(
            spec,
            "gce_q",
            spec.gce_q.is_some(),
            LossName::GeneralizedCrossEntropy,
        ),
    ];
    findings.into_iter().flatten().collect()
}

fn check_evaluation_interval(spec: &TrainingSpec) -> Option<Finding> {
    let interval = spec.evaluate_every_steps?;
    let key_path = path("training.evaluate_every_steps");
    let Some(steps) = spec.steps else {
        let note = "set training.steps, or remove the key to evaluate after each epoch";
        return Some(Finding::key(key_path, "only applies to jobs that train by steps").note(note));
    };
    let min_interval = steps.div_ceil(MAX_EPOCHS);
    // An interval of 0 is left to the field's range check.
    (1..min_interval).contains(&interval).then(|| {
        let reason = format!("is too small: a job can have at most {MAX_EPOCHS} evaluations");
        Finding::value(key_path, reason).note(format!("set it to {min_interval} or more"))
    })
}

fn check_best_is(spec: &TrainingSpec) -> Option<Finding> {
    let name = spec.best_by.as_deref().unwrap_or(ACCURACY);
    (spec.best_is == BestIs::Lowest && name == ACCURACY).then(|| {
        let reason = "can't be \"lowest\" when the best epoch is chosen by accuracy";
        Finding::value(path("training.best_is"), reason)
            .note("remove the key, or name one of the model's metrics in training.best_by")
    })
}

fn check_adversarial_training(job: &JobSpec) -> Option<Finding> {
    (job.training.adversarial_epsilon.is_some() && job.model.freeze == Freeze::Backbone).then(
        || {
            let reason = "needs gradients for the input images, which a frozen backbone blocks";
            Finding::value(path("training.adversarial_epsilon"), reason)
                .note("remove this key or model.freeze")
        },
    )
}

fn check_precision(job: &JobSpec) -> Option<Finding> {
    (job.training.precision == Precision::Pytorch && job.python.is_none()).then(|| {
        Finding::value(
            path("training.precision"),
            "this value only applies to jobs with [python]",
        )
        .note("\"tf32\" is the closest to PyTorch's defaults")
    })
}

fn check_class_balancing(spec: &TrainingSpec) -> Option<Finding> {
    let has_conflict = spec.balance_classes == Balance::Weights && !spec.class_weights.is_empty();
    has_conflict.then(|| {
        let reason = "training.class_weights already sets the weight of each class";
        Finding::value(path("training.balance_classes"), reason).note("remove one of them")
    })
}

/// Reports `key` if it is set but the loss is not `required`.
fn check_only_for(
    spec: &TrainingSpec,
    key: &str,
    is_set: bool,
    required: LossName,
) -> Option<Finding> {
    (is_set && spec.loss != required).then(|| {
        let reason = format!("only applies to training.loss = \"{required}\"");
        Finding::value(path("training").key(key), reason)
            .note("remove the key, or change training.loss")
    })
}
