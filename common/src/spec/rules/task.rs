//! Which keys of `[model]` go with `model.task`.

use super::path;
use crate::document::Finding;
use crate::spec::{DataFiles, Freeze, JobSpec, ModelName, ModelSpec, Stem, TaskName};

pub(super) fn check(spec: &JobSpec) -> Vec<Finding> {
    let mut findings = Vec::from_iter(prerequisites(spec));
    findings.extend(one_class(&spec.model));
    findings.extend(freeze(&spec.model));
    findings.extend(foreign_keys(&spec.model));
    findings
}

fn prerequisites(JobSpec { model, data, .. }: &JobSpec) -> Option<Finding> {
    let (reason, cure) = match () {
        () if model.task == TaskName::Classification => return None,
        () if model.file.is_some() => (
            "is for built-in networks",
            "remove the key: a network of your own declares its targets",
        ),
        () if model.name == Some(ModelName::SmallCnn) => (
            "needs a ResNet",
            "set model.name = \"resnet18\", for example",
        ),
        () if !matches!(data.files, DataFiles::Images(_)) => (
            "needs data.format = \"images\"",
            "remove the key: these data have one class for each image",
        ),
        () if model.classes.is_none() => (
            "needs model.classes",
            "set that to the number of classes, or have `convoy new` count them",
        ),
        () => return None,
    };
    Some(Finding::value(path("model.task"), reason).note(cure))
}

fn one_class(model: &ModelSpec) -> Option<Finding> {
    let is_exclusive = [TaskName::Classification, TaskName::Segmentation].contains(&model.task);
    (is_exclusive && model.classes == Some(1)).then(|| {
        let cure = match model.file {
            Some(_) => "leave the key out: a network of your own says it",
            None => "count the background as a class",
        };
        Finding::value(path("model.classes"), "must be at least 2, is 1").note(cure)
    })
}

fn freeze(model: &ModelSpec) -> Option<Finding> {
    let is_resnet = model.name.is_some_and(|name| name != ModelName::SmallCnn);
    let (reason, other) = match model.freeze {
        Freeze::Backbone if model.task.is_dense() => (
            "is for networks that end in one linear layer",
            "first_stage",
        ),
        Freeze::FirstStage if !is_resnet => ("is for built-in ResNets", "backbone"),
        Freeze::None | Freeze::Backbone | Freeze::FirstStage => return None,
    };
    let cure = format!("set model.freeze = \"{other}\", or remove the key");
    Some(Finding::value(path("model.freeze"), reason).note(cure))
}

fn foreign_keys(model: &ModelSpec) -> Vec<Finding> {
    let task = model.task;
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
            Some(_) => "is for built-in networks".to_owned(),
            None => format!("does not go with model.task = \"{task}\""),
        };
        Finding::value(path("model").key(key), reason).note("remove the key")
    };
    let foreign = keys.into_iter().filter(|(_, is_foreign)| *is_foreign);
    foreign.map(finding).collect()
}
