//! Loads the samples for `convoy predict` and `convoy evaluate`, preprocessed like the model's test
//! split.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{bail, ensure};
use convoy_common::redaction::redacted_path;
use convoy_common::spec::{DataFiles, ImagesSpec, JobSpec, MasksSpec};
use convoy_common::task::Task;
use convoy_common::trained::TrainedModel;
use convoy_data::{
    DataError, Dataset, Files, ImageReader, ImagesError, LayoutChoices, RecognisedDataset, Split,
    TaskDataset, image_files, labelled_images,
};
use convoy_output::eprint_line;

use super::{Exchange, PredictArguments};

/// Larger batches are no faster on CPUs.
const BATCH_SIZE: usize = 32;

pub(super) struct Sample {
    /// Normalised, channel by channel.
    pub(super) image: Vec<f32>,
    /// The values of the task's inputs, followed in an evaluation by its targets.
    pub(super) fields: Vec<Vec<f32>>,
}

pub(super) enum Samples {
    /// Files for a classifier, in an evaluation with their labels.
    Images(Box<ImageReader>, Vec<(PathBuf, Option<u32>)>),
    /// A table with the fields that a network declares.
    Table(Box<TaskDataset>),
}

impl Samples {
    pub(super) fn open(
        arguments: &PredictArguments,
        task: &Task,
        model: &TrainedModel,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Vec<Self>> {
        let PredictArguments { data, evaluate, .. } = arguments;
        let split = match arguments.exchange == Some(Exchange::Calibration) {
            true => Split::Train,
            false => Split::Test,
        };
        if !task.is_classifier {
            let table = |path: &PathBuf| {
                open_table(
                    path,
                    evaluate.then_some(split),
                    task.clone(),
                    model,
                    warnings,
                )
            };
            return data.iter().map(table).collect();
        }
        let mut files = Vec::new();
        for path in data {
            if *evaluate {
                let labelled = labelled_files(path, split, task, model, warnings)?.into_iter();
                files.extend(labelled.map(|(file, label)| (file, Some(label))));
            } else {
                files.extend(image_files(path)?.into_iter().map(|file| (file, None)));
            }
        }
        ensure!(!files.is_empty(), "there are no images in these folders");
        let reader = ImageReader::new(&model.images)?;
        Ok(vec![Self::Images(reader.into(), files)])
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Images(_, files) => files.len(),
            Self::Table(table) => table.len(),
        }
    }

    pub(super) fn path(&self, index: usize) -> PathBuf {
        match self {
            Self::Images(_, files) => files[index].0.clone(),
            Self::Table(table) => table.file(index),
        }
    }

    pub(super) fn label(&self, index: usize) -> Option<u32> {
        match self {
            Self::Images(_, files) => files[index].1,
            Self::Table(_) => None,
        }
    }

    /// None for a classifier.
    pub(super) fn table(&self) -> Option<&TaskDataset> {
        match self {
            Self::Images(..) => None,
            Self::Table(table) => Some(table),
        }
    }

    /// Yields batches of (index, sample or read error), decoded on all CPUs.
    pub(super) fn batches(&self) -> impl Iterator<Item = Vec<(usize, Result<Sample, String>)>> {
        let size = match self {
            Self::Images(..) => BATCH_SIZE,
            // The images and outputs of other tasks may be large.
            Self::Table(_) => 1,
        };
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        (0..self.len()).step_by(size).map(move |start| {
            let indexes = Vec::from_iter(start..self.len().min(start + size));
            let read = |part: &[usize]| Vec::from_iter(part.iter().map(|index| self.read(*index)));
            if let [index] = indexes[..] {
                return vec![(index, self.read(index))];
            }
            let samples: Vec<_> = thread::scope(|scope| {
                let parts = indexes.chunks(size.div_ceil(threads));
                let readers =
                    Vec::from_iter(parts.map(|part| (part, scope.spawn(move || read(part)))));
                let join = |(part, reader): (&[usize], thread::ScopedJoinHandle<'_, _>)| {
                    let panicked = |_| Err("reading it panicked".to_owned());
                    reader
                        .join()
                        .unwrap_or_else(|_| Vec::from_iter(part.iter().map(panicked)))
                };
                readers.into_iter().flat_map(join).collect()
            });
            indexes.into_iter().zip(samples).collect()
        })
    }

    pub(super) fn read(&self, index: usize) -> Result<Sample, String> {
        match self {
            Self::Images(reader, files) => {
                let (file, label) = &files[index];
                Ok(Sample {
                    image: reader.read(file)?,
                    fields: Vec::from_iter(label.map(|label| vec![label as f32])),
                })
            }
            Self::Table(table) => {
                let sample = table.get(index, None).map_err(error_message)?;
                Ok(Sample {
                    image: table.normalised(&sample.pixels),
                    fields: sample.fields,
                })
            }
        }
    }
}

/// Omits the hint for a broken file, which refers to a job spec key.
fn error_message(error: DataError) -> String {
    if let DataError::Images(ImagesError::Broken { path, defect }) = &error {
        return format!("{path:?} can't be used: {defect}");
    }
    error.to_string()
}

/// Puts all samples under `spec.train` in the training split.
fn unsplit(spec: ImagesSpec) -> ImagesSpec {
    ImagesSpec {
        test_share: Some(0.0),
        validation_share: None,
        ..spec
    }
}

/// Opens the `requested` split with its targets, or all samples without targets if it is `None`.
fn open_table(
    path: &Path,
    requested: Option<Split>,
    mut task: Task,
    model: &TrainedModel,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Samples> {
    let Some(requested) = requested else {
        task.targets.clear();
        let table = TaskDataset::for_model(
            &unsplit(ImagesSpec::new(path.into(), None)),
            Split::Train,
            task,
            model,
        )?;
        return Ok(Samples::Table(table.into()));
    };
    let (spec, split) = select_split(path, requested, &task, model)?;
    if ![&MasksSpec::default(), &model.images.masks].contains(&&*spec.masks) {
        eprint_line(
            "note: masks are read by [data.masks] of this spec, which is not that of the model's training",
        );
    }
    warnings.extend(Files::default().warnings(&spec, &task, split));
    let table = TaskDataset::for_model(&spec, split, task, model)?;
    warnings.extend(table.notes().iter().map(|note| format!("note: {note}")));
    Ok(Samples::Table(table.into()))
}

/// Resolves `path`, a job spec or a dataset, to the split to read. Evaluation requests the test
/// split, to exclude training samples; calibration requests the training split.
fn select_split(
    path: &Path,
    requested: Split,
    task: &Task,
    model: &TrainedModel,
) -> anyhow::Result<(ImagesSpec, Split)> {
    let display_path = redacted_path(path);
    let display_path = display_path.display();
    if path
        .extension()
        .is_some_and(|extension| extension == "toml")
    {
        let spec: JobSpec = convoy_documents::read(path)?;
        let DataFiles::Images(images) = spec.data.files else {
            bail!(
                "{display_path} has no data.format = \"images\": name a folder of images in --data"
            );
        };
        return Ok((images, requested));
    }
    let choices = LayoutChoices {
        is_exact: true,
        ..LayoutChoices::default()
    };
    let mut dataset = Files::default().recognise(path, task, &choices)?;
    // Without a label map, a palette may number the classes differently from the model.
    let is_named =
        dataset.images.labels.class_names.is_some() && !dataset.images.masks.palette.is_empty();
    if !is_named && ![&model.images.masks, &MasksSpec::default()].contains(&&*dataset.images.masks)
    {
        eprint_line(
            "warning: these masks look unlike those of training, and are read as those were; a job spec in --data can have its own [data.masks]",
        );
    }
    if !is_named {
        *dataset.images.masks = MasksSpec::default();
    }
    if requested == Split::Train {
        return Ok((dataset.images, requested));
    }
    let is_unused = |note: &&String| note.contains("data.masks.") || note.contains("data.pixels.");
    for note in dataset.notes.iter().filter(|note| !is_unused(note)) {
        eprint_line(format_args!("note: {note}"));
    }
    test_split(path, dataset)
}

fn test_split(path: &Path, dataset: RecognisedDataset) -> anyhow::Result<(ImagesSpec, Split)> {
    let display_path = redacted_path(path);
    let display_path = display_path.display();
    let split_path =
        |split: &Path| redacted_path(dataset.images.root.as_deref().unwrap_or(path)).join(split);
    let Some(test) = &dataset.images.test else {
        ensure!(
            !dataset.is_training_split,
            "{display_path} has a training split and no test split: to measure that, name {} in --data",
            split_path(&dataset.images.train).display()
        );
        return Ok((unsplit(dataset.images), Split::Train));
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
    eprint_line(format_args!(
        "note: {display_path} has splits: measuring {}{subset}; name another with --data",
        split_path(test).display()
    ));
    Ok((dataset.images, Split::Test))
}

/// Lists a classifier's images with their labels. If the layout is not recognised, falls back to
/// folders named after the model's classes.
fn labelled_files(
    path: &Path,
    requested: Split,
    task: &Task,
    model: &TrainedModel,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Vec<(PathBuf, u32)>> {
    let mut read = |spec: &ImagesSpec, split| {
        warnings.extend(Files::default().warnings(spec, task, split));
        labelled_images(spec, split, &model.classes)
    };
    match select_split(path, requested, task, model) {
        Ok((spec, split)) => Ok(read(&spec, split)?),
        Err(error) => {
            let implied = unsplit(ImagesSpec::new(path.into(), None));
            read(&implied, Split::Train).map_err(|_| error)
        }
    }
}
