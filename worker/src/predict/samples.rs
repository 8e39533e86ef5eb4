//! The samples that a trained model is run over, prepared as its test split was.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{bail, ensure};
use convoy_common::task::Task;
use convoy_common::trained::TrainedModel;
use convoy_data::{
    DataError, Dataset, Drawing, FoundSplits, ImageReader, ImagesError, TaskDataset,
    find_task_splits, image_files, labelled_images,
};
use convoy_output::notice;

use super::PredictArguments;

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
    ) -> anyhow::Result<Vec<Self>> {
        let PredictArguments { data, evaluate, .. } = arguments;
        if !task.is_classifier {
            let table = |path: &PathBuf| table(path, *evaluate, task.clone(), model);
            return data.iter().map(table).collect();
        }
        let mut files = Vec::new();
        for path in data {
            if *evaluate {
                let labelled = labelled_images("--data", path, &model.classes)?.into_iter();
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
            Self::Table(table) => table.path(index),
        }
    }

    pub(super) fn label(&self, index: usize) -> Option<u32> {
        match self {
            Self::Images(_, files) => files[index].1,
            Self::Table(_) => None,
        }
    }

    /// The image at the size of its file, to draw masks and boxes on.
    pub(super) fn drawing(&self, index: usize) -> anyhow::Result<Drawing> {
        match self {
            Self::Images(..) => bail!("a classifier has no masks or boxes to draw"),
            Self::Table(table) => Ok(Drawing::of_sample(table, index)?),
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

    fn read(&self, index: usize) -> Result<Sample, String> {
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

/// An evaluation of a dataset with splits takes its test split, so that no training sample counts.
fn table(
    path: &Path,
    evaluate: bool,
    mut task: Task,
    model: &TrainedModel,
) -> anyhow::Result<Samples> {
    if !evaluate {
        task.targets.clear();
        let table = TaskDataset::for_model("IMAGE", path, task, model)?;
        return Ok(Samples::Table(table.into()));
    }
    let FoundSplits { train, test, .. } = find_task_splits(path);
    ensure!(
        test.is_some() || train == path,
        "{} has a training split and no test split: to measure that, name {} in --data",
        path.display(),
        train.display()
    );
    if let Some(test) = &test {
        let (path, test) = (path.display(), test.display());
        notice(format_args!(
            "note: {path} has splits: measuring {test}; name another with --data"
        ));
    }
    let table = TaskDataset::for_model("--data", test.as_deref().unwrap_or(path), task, model)?;
    for note in table.notes() {
        notice(format_args!("note: {note}"));
    }
    Ok(Samples::Table(table.into()))
}
