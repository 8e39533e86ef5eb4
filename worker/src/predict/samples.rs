//! Loads the samples for `convoy predict` and `convoy evaluate`, preprocessed like the model's test
//! split.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, ensure};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::ImagesSpec;
use convoy_common::task::Task;
use convoy_common::trained::TrainedModel;
use convoy_data::{
    DataError, Dataset, ImageReader, ImagesError, SelectedSplit, TaskDataset, image_files,
};

use super::PredictArguments;

/// The batch size for classifiers. Larger batches are no faster on CPUs.
const BATCH_SIZE: usize = 32;

pub(super) struct Sample {
    /// Normalised, channel by channel.
    pub(super) image: Vec<f32>,
    /// The values of the task's inputs, followed in an evaluation by its targets.
    pub(super) fields: Vec<Vec<f32>>,
}

pub(super) enum Samples {
    /// A classifier's image files. In an evaluation, each has its label.
    Images(Box<ImageReader>, Vec<(PathBuf, Option<u32>)>),
    /// A dataset, in any layout, with the fields that a network declares.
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
        if !task.is_classifier {
            let table = |path: &PathBuf| open_table(path, *evaluate, task.clone(), model, warnings);
            return data.iter().map(table).collect();
        }
        let (mut reader, mut files) = (ImageReader::new(&model.images)?, Vec::new());
        for path in data {
            if *evaluate {
                let SelectedSplit { spec, split } = read_selection(path)?;
                let labelled = reader.open_split(&spec, split, &model.classes)?.into_iter();
                files.extend(labelled.map(|(file, label)| (file, Some(label))));
            } else {
                files.extend(image_files(path)?.into_iter().map(|file| (file, None)));
            }
        }
        ensure!(!files.is_empty(), "no images found in the given folders");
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

    /// The dataset, or `None` for a classifier.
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
            // Read other tasks one sample at a time, since their images and outputs may be large.
            Self::Table(_) => 1,
        };
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        (0..self.len()).step_by(size).map(move |start| {
            let indexes = Vec::from_iter(start..self.len().min(start + size));
            let read = |part: &[usize]| Vec::from_iter(part.iter().map(|index| self.read(*index)));
            // A single sample needs no threads.
            if let [index] = indexes[..] {
                return vec![(index, self.read(index))];
            }
            // Each thread reads one contiguous part. If a thread panics, all samples of its part
            // get an error, so that the results still match `indexes`.
            let samples: Vec<_> = thread::scope(|scope| {
                let parts = indexes.chunks(size.div_ceil(threads));
                let readers =
                    Vec::from_iter(parts.map(|part| (part, scope.spawn(move || read(part)))));
                let join = |(part, reader): (&[usize], thread::ScopedJoinHandle<'_, _>)| {
                    let panicked =
                        |_| Err(Diagnostic::bug("panicked while reading the sample").to_string());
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

/// Formats a read error. For a broken file it omits the usual hint, which names a job spec key that
/// does not apply here.
fn error_message(error: DataError) -> String {
    if let DataError::Images(ImagesError::Broken { path, defect }) = &error {
        return format!("{path:?} can't be used: {defect}");
    }
    error.to_string()
}

/// Reads the JSON file in which the CLI has described the dataset split to evaluate.
fn read_selection(file: &Path) -> anyhow::Result<SelectedSplit> {
    let json = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(SelectedSplit::from_json(&json)?)
}

/// Opens the selected split with its targets for an evaluation, or else all samples without them.
fn open_table(
    path: &Path,
    is_evaluation: bool,
    mut task: Task,
    model: &TrainedModel,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Samples> {
    let SelectedSplit { spec, split } = if is_evaluation {
        read_selection(path)?
    } else {
        task.targets.clear();
        SelectedSplit::whole(ImagesSpec::new(path.into(), None))
    };
    let table = TaskDataset::for_model(&spec, split, task, model)?;
    if is_evaluation {
        warnings.extend(
            table
                .notes()
                .iter()
                .map(|note| Diagnostic::note(note).render()),
        );
    }
    Ok(Samples::Table(table.into()))
}
