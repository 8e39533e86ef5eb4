//! Cross-field validation of a job spec's `[schedule]`, also against the number of epochs.

use super::super::{JobSpec, ScheduleName};
use super::{check_only_for, path};
use crate::document::Finding;

pub(super) fn check(spec: &JobSpec) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_warmup(spec));
    findings.extend(check_milestones(spec));
    let schedule = &spec.schedule;
    let only_for =
        |key, is_set, required| check_only_for("schedule", key, is_set, schedule.name, required);
    let (cosine, step) = (ScheduleName::Cosine, ScheduleName::Step);
    let has_final_factor = schedule.final_factor > 0.0;
    findings.extend(only_for("final_factor", has_final_factor, cosine));
    let has_milestones = !schedule.milestones.is_empty();
    findings.extend(only_for("milestones", has_milestones, step));
    findings.extend(only_for("gamma", schedule.gamma.is_some(), step));
    findings
}

fn check_warmup(spec: &JobSpec) -> Option<Finding> {
    let (warmup, epochs) = (spec.schedule.warmup_epochs, spec.training.epochs);
    let key_path = path("schedule.warmup_epochs");
    if warmup >= f64::from(epochs) {
        let reason =
            format!("the warm-up ({warmup}) must be shorter than training.epochs ({epochs})");
        let finding = Finding::value(key_path, reason).or_at(path("training.epochs"));
        return Some(finding.note("lower schedule.warmup_epochs, or raise training.epochs"));
    }
    match spec.schedule.name {
        ScheduleName::OneCycle => (warmup > 0.0).then(|| {
            Finding::value(key_path, "\"one_cycle\" has its own warm-up")
                .note("remove the key: the learning rate rises during the first 30% of the job")
        }),
        ScheduleName::Cosine | ScheduleName::Step | ScheduleName::Constant => None,
    }
}

fn check_milestones(spec: &JobSpec) -> Option<Finding> {
    match spec.schedule.name {
        ScheduleName::Step => {}
        ScheduleName::Cosine | ScheduleName::OneCycle | ScheduleName::Constant => return None,
    }
    let milestones = &spec.schedule.milestones;
    let key_path = || path("schedule.milestones");
    let (Some(first), Some(last)) = (milestones.first(), milestones.last()) else {
        return Some(
            Finding::value(key_path(), "\"step\" needs at least one milestone")
                .or_at(path("schedule.name"))
                .note("list the epochs after which the learning rate drops, such as [30, 60]"),
        );
    };
    if let Some(pair) = milestones.windows(2).find(|pair| pair[0] >= pair[1]) {
        let reason = format!(
            "must be in ascending order, but {} follows {}",
            pair[1], pair[0]
        );
        return Some(Finding::value(key_path(), reason));
    }
    let epochs = spec.training.epochs;
    if *last >= f64::from(epochs) {
        let reason = format!("milestone {last} must be less than training.epochs ({epochs})");
        let finding = Finding::value(key_path(), reason).or_at(path("training.epochs"));
        return Some(finding.note("lower schedule.milestones, or raise training.epochs"));
    }
    let warmup = spec.schedule.warmup_epochs;
    (*first <= 0.0 || *first < warmup).then(|| {
        let reason = format!(
            "milestone {first} must be above 0 and at least schedule.warmup_epochs ({warmup})"
        );
        Finding::value(key_path(), reason)
    })
}
