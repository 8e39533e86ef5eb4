//! Which keys of `[training]` go together.

use super::super::{Balance, BestIs, Freeze, JobSpec, LossName, TrainingSpec};
use super::path;
use crate::document::Finding;
use crate::metrics::ACCURACY;

pub(super) fn check(job: &JobSpec) -> Vec<Finding> {
    let spec = &job.training;
    let findings = [
        best_is(spec),
        frozen_adversary(job),
        balanced_twice(spec),
        foreign(
            spec,
            "label_smoothing",
            spec.label_smoothing > 0.0,
            LossName::CrossEntropy,
        ),
        foreign(
            spec,
            "focal_gamma",
            spec.focal_gamma.is_some(),
            LossName::Focal,
        ),
        foreign(
            spec,
            "gce_q",
            spec.gce_q.is_some(),
            LossName::GeneralizedCrossEntropy,
        ),
    ];
    findings.into_iter().flatten().collect()
}

fn best_is(spec: &TrainingSpec) -> Option<Finding> {
    let name = spec.best_by.as_deref().unwrap_or(ACCURACY);
    (spec.best_is == BestIs::Lowest && name == ACCURACY).then(|| {
        let reason = "the highest accuracy is the best";
        Finding::value(path("training.best_is"), reason)
            .note("leave the key out, or name a metric of the network in training.best_by")
    })
}

fn frozen_adversary(job: &JobSpec) -> Option<Finding> {
    (job.training.adversarial_epsilon.is_some() && job.model.freeze == Freeze::Backbone).then(
        || {
            let reason = "no gradient reaches the images through a frozen backbone";
            Finding::value(path("training.adversarial_epsilon"), reason)
                .note("leave this key out, or model.freeze")
        },
    )
}

fn balanced_twice(spec: &TrainingSpec) -> Option<Finding> {
    let is_twice = spec.balance_classes == Balance::Weights && !spec.class_weights.is_empty();
    is_twice.then(|| {
        let reason = "training.class_weights says already how much each class counts";
        Finding::value(path("training.balance_classes"), reason).note("leave one of them out")
    })
}

/// A key that is set although it is for the loss `owner` alone.
fn foreign(spec: &TrainingSpec, key: &str, is_set: bool, owner: LossName) -> Option<Finding> {
    (is_set && spec.loss != owner).then(|| {
        let reason = format!("goes with training.loss = \"{}\" only", owner.name());
        Finding::value(path("training").key(key), reason).note("leave the key out, or set the loss")
    })
}
