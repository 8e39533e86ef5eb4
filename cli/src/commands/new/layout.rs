//! Detects the layout and the task of a dataset for `convoy new`, and picks a built-in network.

use std::path::Path;

use anyhow::{bail, ensure};
use convoy_cli::failure::diagnose;
use convoy_cli::spec_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{MasksSpec, OnBroken, TaskName};
use convoy_data::Files;
use convoy_datasets::{LayoutChoices, RecognisedDataset, TaskStats};

use super::network::NetworkTemplate;
use crate::arguments::NewArguments;

/// Detects the layout of `data`, as read through `source`. Without `exported`, picks a network.
pub(super) fn detect_layout(
    source: &Files,
    data: &Path,
    exported: Option<NetworkTemplate>,
    arguments: &NewArguments,
) -> anyhow::Result<(RecognisedDataset, NetworkTemplate)> {
    let choices = layout_choices(arguments);
    let (mut dataset, network) = match exported {
        Some(network) => (
            spec_file::recognise(source, data, network.task.as_ref(), &choices)?,
            network,
        ),
        None => detect_built_in_task(source, data, arguments)?,
    };
    check_box_format(&dataset)?;
    if arguments.skip_broken {
        dataset.images.on_broken = OnBroken::Skip;
        dataset.images.labels.skip_missing = true;
    }
    Ok((dataset, network))
}

fn layout_choices(arguments: &NewArguments) -> LayoutChoices {
    LayoutChoices {
        box_format: arguments.box_format,
        ..arguments.reading.choices()
    }
}

/// Boxes in the wrong format would train without any error.
fn check_box_format(dataset: &RecognisedDataset) -> anyhow::Result<()> {
    let Some(other) = dataset.other_box_formats.first() else {
        return Ok(());
    };
    let headline = format!(
        "the format of the boxes is ambiguous: they fit both {} and {}",
        serde_json::json!(dataset.images.labels.box_format),
        serde_json::json!(other)
    );
    let hint = "add --box-format with xywh (left, top, width, height), xyxy (left, top, right, \
                bottom) or cxcywh (centre, width, height)";
    bail!(Diagnostic::error(Code::INVALID_DATA, headline).hint(hint))
}

/// Detects the layout and task, and picks its built-in network. Classification has no `stats`.
fn detect_built_in_task(
    source: &Files,
    data: &Path,
    arguments: &NewArguments,
) -> anyhow::Result<(RecognisedDataset, NetworkTemplate)> {
    let NewArguments {
        task,
        ignore_index,
        gpus,
        ..
    } = *arguments;
    let choices = layout_choices(arguments);
    let result = spec_file::with_files(source, |files| {
        convoy_datasets::recognise_task(files, data, task, ignore_index, &choices)
    });
    let (mut dataset, stats) = match task {
        Some(name) => result.map_err(|error| {
            diagnose(&error.into())
                .context(format!("the data can't be read for --task {name}"))
                .hint("omit --task to detect the task from the labels")
        })?,
        None => result?,
    };
    let name = stats.as_ref().map(|stats| stats.task).unwrap_or_default();
    if ignore_index.is_some() && name != TaskName::Segmentation {
        let headline = format!("--ignore-index is for segmentation masks, but the task is {name}");
        bail!(Diagnostic::error(Code::INVALID_USAGE, headline).hint("remove the flag"));
    }
    let Some(stats) = stats else {
        return Ok((dataset, NetworkTemplate::classifier(arguments.all_layers)));
    };
    check_enough_classes(&stats, &dataset.images.masks, ignore_index)?;
    let images = &dataset.images;
    let network_template = NetworkTemplate::built_in(&stats, arguments.all_layers, gpus)?;
    let has_numeric_masks =
        stats.has_mask_files && images.masks.palette.is_empty() && images.masks.threshold.is_none();
    ensure!(
        ignore_index.is_none() || has_numeric_masks,
        Diagnostic::error(
            Code::INVALID_USAGE,
            "--ignore-index only applies to masks of class indexes or grey levels"
        )
        .hint("remove the flag, and list unlabelled colours in data.masks.ignore in the spec")
    );
    let has_plain_masks = stats.has_mask_files && *images.masks == MasksSpec::default();
    if has_plain_masks
        && stats.classes > 2
        && ignore_index.is_none()
        && images.labels.class_names.is_none()
    {
        let last = stats.classes - 1;
        dataset.notes.push(format!(
            "the mask values 0 to {last} are read as classes; if one of them marks \
             unlabelled pixels, exclude it with a flag such as --ignore-index {last}"
        ));
    }
    dataset.evidence += &format!("; task: {name}");
    Ok((dataset, network_template))
}

fn check_enough_classes(
    data: &TaskStats,
    masks: &MasksSpec,
    ignore_index: Option<u16>,
) -> anyhow::Result<()> {
    let TaskStats { task, classes, .. } = *data;
    let min_classes = if task == TaskName::Segmentation { 2 } else { 1 };
    // The ignored value reduces the number of classes only if the masks hold class indexes. A list
    // of grey levels already excludes it.
    let is_class = |value: u16| u32::from(value) < classes && masks.levels.is_empty();
    let usable_classes = classes - u32::from(ignore_index.is_some_and(is_class));
    let hint = match ignore_index {
        Some(_) => "remove --ignore-index, since the background is a class too",
        None => "label more classes, or choose another --task",
    };
    if usable_classes < min_classes {
        let headline = format!(
            "{task} needs {min_classes} or more classes, but the training images have \
             {usable_classes}"
        );
        bail!(Diagnostic::error(Code::INVALID_DATA, headline).hint(hint));
    }
    Ok(())
}
