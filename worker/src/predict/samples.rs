//! The samples that a trained model is run over, prepared as its test split was.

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
const BATCH: usize = 32;

pub(super) struct Sample {
    /// Normalised, channel by channel.
    pub(super) image: Vec<f32>,
    /// The values of the task's inputs, and in an evaluation then of its targets.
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
                table(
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
                let labelled = labelled(path, split, task, model, warnings)?.into_iter();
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

    /// Each sample with its index, or why it can't be read; decoded on all CPUs.
    pub(super) fn batches(&self) -> impl Iterator<Item = Vec<(usize, Result<Sample, String>)>> {
        let size = match self {
            Self::Images(..) => BATCH,
            // Their images and outputs may be large.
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
                    let lost = |_| Err("reading it panicked".to_owned());
                    reader
                        .join()
                        .unwrap_or_else(|_| Vec::from_iter(part.iter().map(lost)))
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
                let sample = table.get(index, None).map_err(reason)?;
                Ok(Sample {
                    image: table.normalised(&sample.pixels),
                    fields: sample.fields,
                })
            }
        }
    }
}

/// Without the cure for a broken file, which names a key of the job spec.
fn reason(error: DataError) -> String {
    if let DataError::Images(ImagesError::Broken { path, defect }) = &error {
        return format!("{path:?} can't be used: {defect}");
    }
    error.to_string()
}

/// With all samples at `train` in the training split.
fn undivided(spec: ImagesSpec) -> ImagesSpec {
    ImagesSpec {
        test_share: Some(0.0),
        validation_share: None,
        ..spec
    }
}

/// With the targets of `wanted`, or without any.
fn table(
    path: &Path,
    wanted: Option<Split>,
    mut task: Task,
    model: &TrainedModel,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Samples> {
    let Some(wanted) = wanted else {
        task.targets.clear();
        let table = TaskDataset::for_model(
            &undivided(ImagesSpec::new(path.into(), None)),
            Split::Train,
            task,
            model,
        )?;
        return Ok(Samples::Table(table.into()));
    };
    let (spec, split) = measured(path, wanted, &task, model)?;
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

/// Of a job spec or a dataset with splits, an evaluation takes the test split, so that no training
/// sample counts; a calibration wants the training split.
fn measured(
    path: &Path,
    wanted: Split,
    task: &Task,
    model: &TrainedModel,
) -> anyhow::Result<(ImagesSpec, Split)> {
    let shown = redacted_path(path);
    let shown = shown.display();
    if path.extension().is_some_and(|own| own == "toml") {
        let spec: JobSpec = convoy_documents::read(path)?;
        let DataFiles::Images(images) = spec.data.files else {
            bail!("{shown} has no data.format = \"images\": name a folder of images in --data");
        };
        return Ok((images, wanted));
    }
    let choices = LayoutChoices {
        is_exact: true,
        ..LayoutChoices::default()
    };
    let mut found = Files::default().recognise(path, task, &choices)?;
    // A palette that no label map names may number the classes otherwise than the model's.
    let is_named =
        found.images.labels.class_names.is_some() && !found.images.masks.palette.is_empty();
    if !is_named && ![&model.images.masks, &MasksSpec::default()].contains(&&*found.images.masks) {
        eprint_line(
            "warning: these masks look unlike those of training, and are read as those were; a job spec in --data can have its own [data.masks]",
        );
    }
    if !is_named {
        *found.images.masks = MasksSpec::default();
    }
    if wanted == Split::Train {
        return Ok((found.images, wanted));
    }
    let is_unused = |note: &&String| note.contains("data.masks.") || note.contains("data.pixels.");
    for note in found.notes.iter().filter(|note| !is_unused(note)) {
        eprint_line(format_args!("note: {note}"));
    }
    test_split(path, found)
}

fn test_split(path: &Path, found: RecognisedDataset) -> anyhow::Result<(ImagesSpec, Split)> {
    let shown = redacted_path(path);
    let shown = shown.display();
    let within =
        |split: &Path| redacted_path(found.images.root.as_deref().unwrap_or(path)).join(split);
    let Some(test) = &found.images.test else {
        ensure!(
            !found.is_training_split,
            "{shown} has a training split and no test split: to measure that, name {} in --data",
            within(&found.images.train).display()
        );
        return Ok((undivided(found.images), Split::Train));
    };
    // A split with a folder of its own goes by that.
    let folder = test
        .parent()
        .filter(|folder| Some(*folder) != found.images.train.parent());
    let test = folder
        .filter(|folder| *folder != Path::new(""))
        .unwrap_or(test);
    let subset = found.images.labels.test_subset.as_ref();
    let subset = subset.map(|name| format!(" ({name})")).unwrap_or_default();
    eprint_line(format_args!(
        "note: {shown} has splits: measuring {}{subset}; name another with --data",
        within(test).display()
    ));
    Ok((found.images, Split::Test))
}

/// Where the layout is not clear, folders that are named as the model's classes decide.
fn labelled(
    path: &Path,
    wanted: Split,
    task: &Task,
    model: &TrainedModel,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Vec<(PathBuf, u32)>> {
    let mut read = |spec: &ImagesSpec, split| {
        warnings.extend(Files::default().warnings(spec, task, split));
        labelled_images(spec, split, &model.classes)
    };
    match measured(path, wanted, task, model) {
        Ok((spec, split)) => Ok(read(&spec, split)?),
        Err(error) => {
            let implied = undivided(ImagesSpec::new(path.into(), None));
            read(&implied, Split::Train).map_err(|_| error)
        }
    }
}
