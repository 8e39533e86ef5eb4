//! Resolves `--data` to the dataset split on which a model is evaluated or calibrated. Workers do
//! not detect dataset layouts, so the CLI does that and passes the result to the worker in a file.

use std::path::Path;

use anyhow::bail;
use convoy_checkpoint::WeightsFile;
use convoy_cli::failure::{diagnose, emit};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::redaction::redacted_path;
use convoy_common::spec::{DataFiles, ImagesSpec, JobSpec, MasksSpec};
use convoy_common::task::Task;
use convoy_common::trained::TrainedModel;
use convoy_data::{Files, ImageReader, SelectedSplit, Split, labelled_images};
use convoy_datasets::{LayoutChoices, RecognisedDataset};

/// Writes the `requested` split of `data` to `file`, for `convoy-worker predict --evaluate`.
/// Returns the warnings about unused files and rows.
pub(super) fn write_split(
    model: &Path,
    data: &Path,
    requested: Split,
    file: &Path,
) -> anyhow::Result<Vec<Diagnostic>> {
    let trained = WeightsFile::open(model)?.trained_model()?;
    let task = model_task(&trained, model)?;
    let selected = select_split(data, requested, &task, &trained).or_else(|error| {
        // Layout detection failed, but a classifier's images may still be readable as one folder
        // per class.
        let implied = SelectedSplit::whole(ImagesSpec::new(data.into(), None));
        let read = || labelled_images(&implied.spec, implied.split, &trained.classes);
        match task.is_classifier && read().is_ok() {
            true => Ok(implied),
            // Drop the error's type, so that an invalid spec gives the same exit code as any other
            // unusable data.
            false => Err(diagnose(&error)),
        }
    })?;
    let SelectedSplit { spec, split } = &selected;
    // True if the mask settings are neither the defaults nor those used in training.
    let overrides_masks = ![&MasksSpec::default(), &trained.images.masks].contains(&&*spec.masks);
    if !task.is_classifier && overrides_masks {
        emit(&Diagnostic::note(
            "masks are read with this spec's [data.masks] settings, which differ from those used \
             in training",
        ));
    }
    let warnings = match spec.stream {
        // Finding unused files would require indexing all splits, which streaming avoids.
        true => Vec::new(),
        false => convoy_datasets::warnings(&Files::default(), spec, &task, *split),
    };
    // The file is private because the spec may contain signed URLs.
    let json = selected.into_json()?;
    convoy_files::replace_private(file, |writer| writer.write_all(json.as_bytes()))?;
    Ok(warnings)
}

fn model_task(trained: &TrainedModel, file: &Path) -> anyhow::Result<Task> {
    let spec = trained.model_spec(file);
    if let Some(task) = convoy_network::model_task(&spec)? {
        return Ok(task);
    }
    let shape = ImageReader::new(&trained.images)?.shape();
    let images = [shape.channels, shape.height, shape.width];
    Ok(Task::classifier(images, spec.outputs()))
}

/// Resolves `path`, a job spec or a dataset, to the split to read. Evaluation requests the test
/// split, to exclude training samples; calibration requests the training split.
fn select_split(
    path: &Path,
    requested: Split,
    task: &Task,
    model: &TrainedModel,
) -> anyhow::Result<SelectedSplit> {
    let display_path = redacted_path(path);
    let display_path = display_path.display();
    if path
        .extension()
        .is_some_and(|extension| extension == "toml")
    {
        let spec: JobSpec = convoy_toml_files::read(path)?;
        let Some(DataFiles::Images(images)) = spec.data_files().cloned() else {
            let headline = format!("{display_path} does not set data.format = \"images\"");
            let error = Diagnostic::error(Code::INVALID_DATA, headline);
            bail!(error.hint("pass a folder of images to --data"));
        };
        return Ok(SelectedSplit::new(images, requested));
    }
    let choices = LayoutChoices {
        is_exact: true,
        ..LayoutChoices::default()
    };
    let mut dataset = convoy_datasets::recognise(&Files::default(), path, task, &choices)?;
    dataset.keep_classes(&model.classes);
    // Keep the detected mask settings only if the dataset names the class of each colour. Otherwise
    // its palette may number the classes differently from the model.
    let has_label_map =
        dataset.images.labels.class_names.is_some() && !dataset.images.masks.palette.is_empty();
    if !has_label_map
        && ![&model.images.masks, &MasksSpec::default()].contains(&&*dataset.images.masks)
    {
        let headline = "these masks look different from the training masks, but are read with the \
                        training job's mask settings";
        emit(&Diagnostic::warning(Code::DATA_QUALITY, headline).hint(
            "to use other settings, put them under [data.masks] in a job spec and pass that spec \
             to --data",
        ));
    }
    if !has_label_map {
        *dataset.images.masks = MasksSpec::default();
    }
    if requested == Split::Train {
        return Ok(SelectedSplit::new(dataset.images, requested));
    }
    // Pixels and masks are converted as in training, so `conversion_notes` don't apply.
    for note in &dataset.notes {
        emit(&Diagnostic::note(note));
    }
    test_split(path, dataset)
}

fn test_split(path: &Path, dataset: RecognisedDataset) -> anyhow::Result<SelectedSplit> {
    let display_path = redacted_path(path);
    let display_path = display_path.display();
    let split_path =
        |split: &Path| redacted_path(dataset.images.root.as_deref().unwrap_or(path)).join(split);
    let Some(test) = &dataset.images.test else {
        if dataset.is_training_split {
            let headline = format!("{display_path} has a training split but no test split");
            bail!(
                Diagnostic::error(Code::INVALID_DATA, headline).hint(format!(
                    "to evaluate on the training split, pass --data {}",
                    split_path(&dataset.images.train).display()
                ))
            );
        }
        return Ok(SelectedSplit::whole(dataset.images));
    };
    // If the split has its own folder, name that folder in the note.
    let folder = test
        .parent()
        .filter(|folder| Some(*folder) != dataset.images.train.parent());
    let test = folder
        .filter(|folder| *folder != Path::new(""))
        .unwrap_or(test);
    let subset = dataset.images.labels.test_subset.as_ref();
    let subset = subset.map(|name| format!(" ({name})")).unwrap_or_default();
    let note = Diagnostic::note(format!(
        "{display_path} has several splits: evaluating {}{subset}",
        split_path(test).display()
    ));
    emit(&note.hint("select another with --data"));
    Ok(SelectedSplit::new(dataset.images, Split::Test))
}
