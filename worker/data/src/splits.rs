//! Opens and validates the training, test and optional validation splits of a job's dataset.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{DataFiles, DataSpec, IdxPaths};
use convoy_common::task::Task;

use crate::cifar::{CifarDataset, CifarVersion};
use crate::dataset::Dataset;
use crate::error::DataError;
use crate::files::Files;
use crate::idx::IdxDataset;
use crate::images::error::invalid;
use crate::images::{self, tasks};
use crate::normalisation;
use crate::storage::NamedFile;

/// The dataset of a job.
#[derive(Clone)]
pub struct Splits {
    pub train: Arc<dyn Dataset>,
    pub test: Arc<dyn Dataset>,
    /// Present only if the spec has a validation split in addition to the test split.
    pub validation: Option<Arc<dyn Dataset>>,
}

/// Identifies a dataset. All workers of a job must agree on it before they train together.
///
/// It covers labels, headers and lengths (for individual image files, only names and labels), but
/// not pixels. That detects a wrong dataset, a wrong version or a truncated file in milliseconds.
/// The content is verified separately, against the file hashes that the job recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub train_samples: u64,
    pub test_samples: u64,
    /// BLAKE3 over the [`Dataset::index_hash`] of all splits.
    pub index_hash: [u8; 32],
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hash = blake3::Hash::from_bytes(self.index_hash).to_hex();
        write!(
            f,
            "{} training and {} test samples, index {hash}",
            self.train_samples, self.test_samples
        )
    }
}

impl Splits {
    /// The splits, each with its name for use in messages.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, &dyn Dataset)> {
        let validation = self
            .validation
            .as_deref()
            .map(|split| ("validation", split));
        [("training", &*self.train), ("test", &*self.test)]
            .into_iter()
            .chain(validation)
    }

    /// The size of the test or validation split, whichever is larger.
    #[must_use]
    pub fn largest_evaluation(&self) -> usize {
        let validation = self.validation.as_ref().map_or(0, |split| split.len());
        validation.max(self.test.len())
    }

    /// The same on every machine that has the same files, whether or not they are compressed.
    ///
    /// # Errors
    /// See [`Dataset::index_hash`].
    pub fn fingerprint(&self) -> Result<Fingerprint, DataError> {
        let mut hasher = blake3::Hasher::new_derive_key("convoy 2026 dataset fingerprint v1");
        for (_, split) in self.named() {
            hasher.update(&split.index_hash()?);
        }
        Ok(Fingerprint {
            train_samples: self.train.len() as u64,
            test_samples: self.test.len() as u64,
            index_hash: *hasher.finalize().as_bytes(),
        })
    }
}

/// Opens the splits of `spec` and validates everything except the pixels. If `classes` is `None`,
/// the number comes from the data.
///
/// A `.gz` file is decompressed once, next to the original, or into memory if its folder is not
/// writable.
///
/// # Errors
/// If a file is missing, damaged or in the wrong format, related files disagree, a label has no
/// class, or `mean` and `std` don't fit the images. The error names the file and values, and
/// suggests a fix.
pub fn open(spec: &DataSpec, classes: Option<u32>) -> Result<Splits, DataError> {
    open_for(spec, classes, None)
}

pub(crate) fn open_in(
    files: &Files,
    spec: &DataSpec,
    classes: Option<u32>,
    task: Option<&Task>,
) -> Result<Splits, DataError> {
    let is_letterboxed = matches!(&spec.files, DataFiles::Images(images) if images.letterbox);
    if task.is_none() && (is_letterboxed || spec.augment.has_random_placement()) {
        return Err(not_for_classifiers().into());
    }
    let cifar = |version, folder| open_cifar(files, version, folder, classes);
    let mut splits = match &spec.files {
        DataFiles::Images(images) => return tasks::open(files, spec, images, classes, task),
        DataFiles::Raw(_) => return Err(raw_needs_script().into()),
        _ if task.is_some() => return Err(task_needs_images().into()),
        DataFiles::Idx(paths) => open_idx(files, paths, classes)?,
        DataFiles::Cifar10 { folder } => cifar(CifarVersion::Cifar10, folder)?,
        DataFiles::Cifar100 { folder } => cifar(CifarVersion::Cifar100, folder)?,
    };
    splits.train = images::with_augmentation(splits.train, &spec.augment);
    // Only to validate `mean` and `std` against the images.
    normalisation::tables(splits.train.shape(), &spec.mean, &spec.std)?;
    Ok(splits)
}

/// Opens a job's data with the inputs and targets of `task`. Without a task, this is [`open`].
///
/// # Errors
/// As [`open`], and if the data lacks an input or target.
pub fn open_for(
    spec: &DataSpec,
    classes: Option<u32>,
    task: Option<&Task>,
) -> Result<Splits, DataError> {
    open_in(&Files::default(), spec, classes, task)
}

fn open_idx(files: &Files, paths: &IdxPaths, classes: Option<u32>) -> Result<Splits, DataError> {
    let named = |key, path| NamedFile { key, path };
    let train = IdxDataset::open(
        files,
        &named("data.train_images", &paths.train_images),
        &named("data.train_labels", &paths.train_labels),
        classes,
    )?;
    let test = IdxDataset::open(
        files,
        &named("data.test_images", &paths.test_images),
        &named("data.test_labels", &paths.test_labels),
        Some(train.classes()),
    )?;
    if train.shape() != test.shape() {
        let error = invalid(format!(
            "the training images in {:?} are {}, but the test images in {:?} are {}: the shapes \
             must match",
            paths.train_images,
            train.shape(),
            paths.test_images,
            test.shape()
        ));
        return Err(error.hint("check the paths under [data]").into());
    }
    Ok(Splits {
        train: Arc::new(train),
        test: Arc::new(test),
        validation: None,
    })
}

fn open_cifar(
    files: &Files,
    version: CifarVersion,
    folder: &Path,
    classes: Option<u32>,
) -> Result<Splits, DataError> {
    let folder = &version.find_folder(files, folder)?;
    let classes = classes.unwrap_or_else(|| version.class_count());
    let split = |names| CifarDataset::open(files, version, folder, names, classes);
    Ok(Splits {
        train: Arc::new(split(version.train_files())?),
        test: Arc::new(split(version.test_files())?),
        validation: None,
    })
}

fn not_for_classifiers() -> Diagnostic {
    let headline = "data.letterbox, data.augment.scale_jitter and data.augment.mosaic are for \
                    boxes, masks and other targets, but this model is a classifier";
    Diagnostic::error(Code::INVALID_VALUE, headline)
        .hint("remove these keys and use data.augment.random_resized_crop")
}

fn task_needs_images() -> Diagnostic {
    let headline = "a model that declares its own inputs or targets, such as boxes or masks, \
                    needs data.format = \"images\"";
    Diagnostic::error(Code::INVALID_VALUE, headline)
}

fn raw_needs_script() -> Diagnostic {
    let headline = "this command reads images, but only the job's script can decode data with \
                    data.format = \"raw\"";
    Diagnostic::error(Code::INVALID_VALUE, headline)
        .hint("to check the data with the script, run `convoy validate`")
}
