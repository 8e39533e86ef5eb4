//! Opens and validates the data and network file that a job spec names, and checks whether two
//! specs describe the same run.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::{DataSpec, JobSpec, ModelSpec, NetworkSource, is_remote};
use convoy_common::task::Task;
use convoy_data::{Files, ImageShape, Splits, Transform};
use convoy_datasets::{LayoutChoices, RecognisedDataset};
use convoy_inputs::{ContentId, Store, hash_with_sha256};
use convoy_network::{BuiltInNetwork, NetworkFile};

use crate::display::TransferBar;
use crate::failure::UsageError;
use crate::formatting::{grouped, printable};

/// The size and shape of a spec's data, as found by [`check_data`].
#[derive(Clone, Debug)]
pub struct Workload {
    /// How the job is cut into epochs and steps.
    pub plan: SamplePlan,
    /// Samples of the training split.
    pub train_samples: u64,
    /// Samples of the test split.
    pub test_samples: u64,
    /// Samples of the validation split; 0 without one.
    pub validation_samples: u64,
    /// Shape of all images.
    pub images: ImageShape,
    /// The model spec with the dataset's number of classes.
    pub model: ModelSpec,
    /// See [`uses_batch_statistics`].
    pub uses_batch_statistics: bool,
    /// Names of the classes, if the data has any.
    pub class_names: Vec<String>,
    /// Equal for datasets with the same samples and labels.
    pub fingerprint: convoy_data::Fingerprint,
    /// The inputs and targets that the network declares.
    pub task: Option<Task>,
    /// Possible mistakes in the data.
    pub notes: Vec<Diagnostic>,
    /// Whether only some shards were read. Sizes are then estimates, and classes may be missing.
    pub is_sampled: bool,
    /// See [`crate::streaming::needs_lazy_index`].
    pub needs_lazy_index: bool,
}

impl Workload {
    /// For example, `60,000 training and 10,000 test`.
    #[must_use]
    pub fn describe_splits(&self) -> String {
        let about = if self.is_sampled { "about " } else { "" };
        let train = format!("{about}{}", grouped(self.train_samples));
        let test = grouped(self.test_samples);
        match self.validation_samples {
            0 => format!("{train} training and {test} test"),
            validation => format!(
                "{train} training, {test} test and {} validation",
                grouped(validation)
            ),
        }
    }
}

/// Whether a run that started with the spec `json` can resume with `spec`, whose paths were
/// resolved against `folder`. The folder may have been renamed since. The number of spares and the
/// time between checkpoints may differ, as they do not affect the result.
#[must_use]
pub fn is_same_spec(json: &str, spec: &JobSpec, folder: &Path) -> bool {
    JobSpec::from_json(json).is_ok_and(|mut original| {
        original.resolve_paths(folder);
        original.elastic.spares = spec.elastic.spares;
        original.checkpoints.every_minutes = spec.checkpoints.every_minutes;
        original == *spec
    })
}

/// A custom network file that must be sent with a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedNetwork {
    /// The path on this machine.
    pub path: PathBuf,
    /// The content hash, by which the spec refers to the file.
    pub sha256: String,
    /// What identifies the file in an input store.
    pub content: ContentId,
}

/// Makes `spec` refer to its custom network file by content hash, so that a changed file means a
/// different run. Relative paths are resolved against `folder`.
///
/// # Errors
/// If the file can't be read.
pub fn pin_network(spec: &mut JobSpec, folder: &Path) -> anyhow::Result<Option<PinnedNetwork>> {
    let is_pinned = spec.model.network_sha256().is_some();
    let Some(file) = spec.model.file.as_ref().filter(|_| !is_pinned) else {
        return Ok(None);
    };
    let path = folder.join(file);
    let (content, sha256) = hash_with_sha256(&path).context("model.file can't be used")?;
    spec.model.set_network_sha256(&sha256);
    Ok(Some(PinnedNetwork {
        path,
        sha256,
        content,
    }))
}

/// The folder that [`open_data`] downloads into, or `None` if all data of `spec` is local.
#[must_use]
pub fn download_store(spec: &JobSpec) -> Option<PathBuf> {
    let is_downloaded = spec.data_locations().iter().any(|path| is_remote(path));
    is_downloaded.then(|| Store::for_user().folder().to_path_buf())
}

/// The `[data]` table, for commands that need Convoy's readers.
pub fn data_table(spec: &JobSpec) -> Result<&DataSpec, UsageError> {
    if spec.has_decode() {
        let error = UsageError::new("only the spec's script can decode its data");
        return Err(error.hint("to see decoded samples, use `convoy replay` with --report"));
    }
    spec.data.as_ref().ok_or_else(|| {
        UsageError::new("the spec has no [data] section, because its script loads the data")
            .hint("to inspect samples, call the script's dataset() in Python")
    })
}

/// Opens the data with the inputs and targets that the network declares.
pub fn open_data(source: &Files, data: &DataSpec, model: &ModelSpec) -> anyhow::Result<Splits> {
    let task = convoy_network::model_task(model).context("model.file can't be used")?;
    Ok(with_files(source, |files| {
        files.open(data, model.classes, task.as_ref())
    })?)
}

/// The source from which to check the data of `spec`. Streamed data is indexed first.
pub fn data_source(spec: &JobSpec) -> anyhow::Result<Files> {
    Ok(with_files(&Files::default(), |disk| {
        disk.for_checking(spec)
    })?)
}

/// Calls `read` with `source` if that streams its data. Otherwise `read` gets a source that shows a
/// progress bar for any downloads.
pub fn with_files<T>(source: &Files, read: impl FnOnce(&Files) -> T) -> T {
    if source.is_streamed() {
        return read(source);
    }
    let bar = TransferBar::start(false);
    let mut files = Files::new(None, Arc::clone(bar.progress()));
    files.audit.clone_from(&source.audit);
    read(&files)
}

/// Whether the network is known to normalise with per-shard batch statistics. `file` is the opened
/// `model.file`, if available.
#[must_use]
pub fn uses_batch_statistics(model: &ModelSpec, file: Option<&NetworkFile>) -> bool {
    match model.network() {
        _ if model.freeze_batch_norm => false,
        // A script's `[model]` names no network.
        NetworkSource::BuiltIn(_) => model.name.is_some(),
        NetworkSource::File(_) => file.is_some_and(|file| {
            let mut calls = file.network.training.calls.iter();
            calls.any(|call| call.operator.contains("batch_norm"))
        }),
    }
}

/// The task that the built-in network or `file` declares. `None` for a classifier, or if the file
/// was not opened.
#[must_use]
pub fn declared_task(model: &ModelSpec, file: Option<&NetworkFile>) -> Option<Task> {
    match model.network() {
        NetworkSource::BuiltIn(_) => BuiltInNetwork::task(model),
        NetworkSource::File(_) => file?.network.task.clone(),
    }
}

/// Finds the layout of the data at `path`, for a network with this task or for a classifier.
pub fn recognise(
    source: &Files,
    path: &Path,
    task: Option<&Task>,
    choices: &LayoutChoices,
) -> anyhow::Result<RecognisedDataset> {
    // The image size and the number of classes are not known yet, so they are given as 0.
    let classifier = Task::classifier([3, 0, 0], 0);
    Ok(with_files(source, |files| {
        convoy_datasets::recognise(files, path, task.unwrap_or(&classifier), choices)
    })?)
}

/// Opens the data as [`convoy_datasets::inspect`] does, with a message for each kind of file or
/// row that is not used.
pub fn inspect_data(
    source: &Files,
    data: &DataSpec,
    classes: Option<u32>,
    task: Option<&Task>,
    is_new: bool,
) -> anyhow::Result<(Splits, Vec<Diagnostic>)> {
    let (splits, mut notes) = with_files(source, |files| {
        convoy_datasets::inspect(files, data, classes, task, is_new)
    })?;
    if source.is_sampled() {
        let note = Diagnostic::note(
            "only some shards were read, so the numbers of images are estimates, and classes may \
             be missing",
        );
        notes.push(note);
    }
    for note in &mut notes {
        note.headline = printable(&note.headline);
    }
    Ok((splits, notes))
}

/// Opens the splits, validates everything but the pixels (also against the network), and divides
/// the epochs into steps. `is_new` is false for a job that may have started already.
pub fn check_data(spec: &JobSpec, is_new: bool) -> anyhow::Result<Workload> {
    check_data_in(&data_source(spec)?, spec, is_new)
}

/// [`check_data`] for a spec that is about to be written, and that the user can then complete.
pub fn check_draft(spec: &JobSpec) -> anyhow::Result<Workload> {
    check_data_in(&data_source(spec)?.for_draft(), spec, true)
}

/// [`check_data`] with a [`data_source`] that is open already.
pub fn check_data_in(source: &Files, spec: &JobSpec, is_new: bool) -> anyhow::Result<Workload> {
    let (data, seed) = (data_table(spec)?, spec.training.seed);
    let file = spec.model.file.as_deref().map(NetworkFile::open);
    let file = file.transpose().context("model.file can't be used")?;
    let task = declared_task(&spec.model, file.as_ref());
    let task = task.as_ref();
    let (splits, unused_notes) = inspect_data(source, data, spec.model.classes, task, is_new)?;
    let shape = splits.train.shape();
    if spec.python.is_none() {
        spec.model.check_images(shape.height, shape.width)?;
    }
    // Built only to check the normalisation and augmentation against the images' shape.
    Transform::training(shape, &data.mean, &data.std, &data.augment, seed)?;
    let samples = splits.train.estimated_len();
    let plan = SamplePlan::from_spec(spec, samples)?;
    let named_splits = [("training", &splits.train), ("test", &splits.test)]
        .into_iter()
        .chain(splits.validation.iter().map(|split| ("validation", split)));
    let mut classes = splits.train.classes();
    if source.is_sampled() && spec.model.classes.is_none() {
        // Only some shards were read, so assume that the others have the remaining classes.
        let outputs = file.as_ref().map_or(0, |file| file.network.classes);
        classes = classes
            .max(outputs)
            .max(spec.training.class_weights.len() as u32);
    }
    Ok(Workload {
        is_sampled: source.is_sampled(),
        needs_lazy_index: crate::streaming::needs_lazy_index(spec, &*splits.train),
        notes: named_splits
            .flat_map(|(name, split)| {
                split
                    .notes()
                    .into_iter()
                    .map(move |note| Diagnostic::note(format!("{name} split: {note}")))
            })
            .chain(unused_notes)
            .collect(),
        plan,
        train_samples: samples,
        fingerprint: splits.fingerprint()?,
        task: task.cloned(),
        test_samples: splits.test.estimated_len(),
        validation_samples: splits.validation.map_or(0, |split| split.estimated_len()),
        images: shape,
        model: spec.model_for(classes)?,
        uses_batch_statistics: uses_batch_statistics(&spec.model, file.as_ref()),
        class_names: splits.train.class_names().to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use convoy_common::spec::ModelSpec;

    use super::*;

    const SPEC: &str = include_str!("../../../deploy/examples/fashion-mnist.toml");

    #[test]
    fn other_number_of_spares_is_the_same_run() {
        let mut spec = JobSpec::parse(SPEC, "job.toml").unwrap();
        let (json, folder) = (spec.to_json().unwrap(), Path::new("/ada"));
        spec.resolve_paths(folder);
        spec.elastic.spares = 2;
        assert!(is_same_spec(&json, &spec, folder));
    }

    #[test]
    fn changed_network_file_makes_it_a_different_run() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("net.graph");
        let spec_with = |content: &str| {
            fs::write(&file, content).unwrap();
            let mut spec = JobSpec::parse(SPEC, "job.toml").unwrap();
            spec.model = ModelSpec::from_file("net.graph".into(), 10);
            let network = pin_network(&mut spec, folder.path()).unwrap().unwrap();
            assert_eq!(network.path, file);
            assert_eq!(
                network.content.digest,
                convoy_inputs::digest_of(content.as_bytes())
            );
            assert_eq!(pin_network(&mut spec, folder.path()).unwrap(), None);
            spec
        };
        let json = spec_with("one").to_json().unwrap();
        let is_same_run = |mut spec: JobSpec| {
            spec.resolve_paths(folder.path());
            is_same_spec(&json, &spec, folder.path())
        };
        assert!(is_same_run(spec_with("one")));
        assert!(!is_same_run(spec_with("another")));
    }
}
