//! Checks that a job spec's `[model]` keys are compatible with `model.task`.

use super::path;
use crate::document::Finding;
use crate::spec::{DataFiles, Freeze, JobSpec, ModelName, ModelSpec, Stem, TaskName};

pub(super) fn check(spec: &JobSpec) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_prerequisites(spec));
    findings.extend(check_class_count(&spec.model));
    // With a script, `python::check` rejects `model.freeze` altogether.
    findings.extend(check_freeze(&spec.model).filter(|_| spec.python.is_none()));
    findings.extend(check_task_specific_keys(&spec.model));
    findings
}

/// A task other than classification needs a built-in ResNet, image data and `model.classes`.
fn check_prerequisites(JobSpec { model, data, .. }: &JobSpec) -> Option<Finding> {
    let (reason, hint) = match () {
        () if model.task == TaskName::Classification => return None,
        () if model.file.is_some() => (
            "only applies to built-in models",
            "remove the key: a custom model defines its own task",
        ),
        () if model.name == Some(ModelName::SmallCnn) => (
            "needs a ResNet",
            "set model.name = \"resnet18\", for example",
        ),
        // The `?` ends the check if there is no `[data]`, which other rules report.
        () if !matches!(data.as_ref()?.files, DataFiles::Images(_)) => (
            "needs data.format = \"images\"",
            "remove the key: this data has one class per image",
        ),
        () if model.classes.is_none() => (
            "needs model.classes",
            "set model.classes to the number of classes, or have `convoy new` count them",
        ),
        () => return None,
    };
    Some(Finding::value(path("model.task"), reason).note(hint))
}

fn check_class_count(model: &ModelSpec) -> Option<Finding> {
    let has_exclusive_classes =
        [TaskName::Classification, TaskName::Segmentation].contains(&model.task);
    (has_exclusive_classes && model.classes == Some(1)).then(|| {
        let hint = match model.file {
            Some(_) => "remove the key: a custom model defines this itself",
            None => "count the background as a class",
        };
        Finding::value(path("model.classes"), "must be at least 2 (got 1)").note(hint)
    })
}

fn check_freeze(model: &ModelSpec) -> Option<Finding> {
    let is_resnet = model.name.is_some_and(|name| name != ModelName::SmallCnn);
    let (reason, alternative) = match model.freeze {
        Freeze::Backbone if model.task.is_dense() => (
            "only applies to models that end in one linear layer",
            "first_stage",
        ),
        Freeze::FirstStage if !is_resnet => ("only applies to built-in ResNets", "backbone"),
        Freeze::None | Freeze::Backbone | Freeze::FirstStage => return None,
    };
    let hint = format!("set model.freeze = \"{alternative}\", or remove the key");
    Some(Finding::value(path("model.freeze"), reason).note(hint))
}

fn check_task_specific_keys(model: &ModelSpec) -> Vec<Finding> {
    let task = model.task;
    // Each key, and whether it is set although the task does not support it.
    let keys = [
        (
            "input_shape",
            model.input_shape.is_some() && task == TaskName::Classification,
        ),
        (
            "max_boxes",
            model.max_boxes.is_some() && task != TaskName::Detection,
        ),
        (
            "ignore_index",
            model.ignore_index.is_some() && task != TaskName::Segmentation,
        ),
        ("stem", model.stem != Stem::default() && task.is_dense()),
        ("dropout", model.dropout > 0.0 && task.is_dense()),
    ];
    let finding = |(key, _)| {
        let reason = match model.file {
            Some(_) => "only applies to built-in models".to_owned(),
            None => format!("can't be used with model.task = \"{task}\""),
        };
        Finding::value(path("model").key(key), reason).note("remove the key")
    };
    let misplaced = keys.into_iter().filter(|(_, is_misplaced)| *is_misplaced);
    misplaced.map(finding).collect()
}
