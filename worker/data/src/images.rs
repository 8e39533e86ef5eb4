//! Datasets of image files of any size, with labels in any of the supported [`layouts`].
//!
//! Images are listed once when a split is opened, and decoded on demand. [`view`] crops and scales
//! them to the network's input size; [`Transform`](crate::Transform) does the rest, as for other
//! datasets.

mod cache;
mod class_list;
mod dataset;
mod decode;
pub(crate) mod download;
mod drawing;
mod error;
mod folders;
mod jpeg;
mod layouts;
mod limits;
mod listing;
mod lookup;
mod oriented_jpeg;
mod pack;
mod pixel_stats;
mod probe;
mod raster;
mod raw;
mod reader;
mod recognition;
mod remote;
mod resolved;
mod samples;
mod shards;
mod sheet;
mod sources;
mod stray_masks;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod tiff;
mod unsupported;
mod unused;
mod view;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use convoy_common::spec::{DataSpec, HeldOutSplit, ImagesSpec};
use convoy_common::task::Task;

use crate::batch::Split;
use crate::dataset::Dataset;
use crate::error::DataError;
use crate::files::{Audit, Files};
use crate::splits::Splits;

use dataset::ImagesDataset;
use listing::Listing;
use resolved::ResolvedSpec;
use samples::cells::Cell;
use sources::Source;
use view::View;

pub(crate) use cache::CacheBudget;
pub use cache::MEMORY_VARIABLE;
pub use drawing::{Drawing, save_mask};
pub use error::{Defect, ImagesError};
pub use limits::lower_pixel_limit;
pub use pack::{PackOptions, PackedSplit, pack, spec_lines};
pub use probe::decoding_digest;
pub(crate) use raw::with_augmentation;
pub use reader::{ImageReader, image_files, image_input, labelled_images};
pub use recognition::{LabelKind, LayoutChoices, RecognisedDataset, TaskStats};
pub use view::InverseTransform;

/// The samples of each split.
struct SplitSamples<S> {
    train: S,
    test: S,
    validation: Option<S>,
}

impl<S> SplitSamples<S> {
    fn into_datasets<D: Dataset + 'static>(self, dataset: impl Fn(S) -> D) -> Splits {
        let shared = |samples| Arc::new(dataset(samples)) as Arc<dyn Dataset>;
        Splits {
            train: shared(self.train),
            test: shared(self.test),
            validation: self.validation.map(shared),
        }
    }
}

/// Opens all splits of a classification dataset.
pub(crate) fn open(
    files: &Files,
    spec: &ImagesSpec,
    data: &DataSpec,
    classes: Option<u32>,
) -> Result<Splits, ImagesError> {
    let resolved = ResolvedSpec::new(files, spec)?;
    let (train, names) = read_classified(&resolved, Split::Train, None)?;
    let classes = checked_classes(&resolved.spec.train, &names, classes)?;
    pixel_stats::warn_about_lost_data(&resolved.files, &train, &spec.pixels);
    let read = |split| Ok(read_classified(&resolved, split, Some(&names))?.0);
    let splits = build_splits(&resolved, train, read, Listing::split, Listing::len)?;
    check_several_labels(&files.audit, &resolved.spec.train, &splits.train, &names)?;
    let names = pad_class_names(names, classes);
    let dataset = |files| ImagesDataset {
        files,
        source: resolved.files.unaudited(),
        names: Arc::clone(&names),
        classes,
        view: View::from_spec(spec, data),
        cache: cache::ImageCache::new(&resolved.files),
        on_broken: spec.on_broken,
    };
    Ok(splits.into_datasets(dataset))
}

/// Classes without images have no known name, so they are named by their index.
fn pad_class_names(names: Vec<String>, classes: u32) -> Arc<[String]> {
    let numbers = (names.len()..classes as usize).map(|class| class.to_string());
    names.into_iter().chain(numbers).collect()
}

/// Builds the three splits. Test and validation samples are either `read` from their own paths, or
/// split off the training samples by `take`.
fn build_splits<S>(
    resolved: &ResolvedSpec,
    mut train: S,
    read: impl Fn(Split) -> Result<S, ImagesError>,
    take: impl Fn(&S, Range<f64>) -> (S, S),
    count: impl Fn(&S) -> usize,
) -> Result<SplitSamples<S>, ImagesError> {
    let spec = &resolved.spec;
    let require_samples = |split_name, samples| match count(&samples) {
        0 => Err(ImagesError::EmptySplit {
            path: spec.train.clone(),
            split: split_name,
        }),
        _ => Ok(samples),
    };
    let mut taken = 0.0;
    let mut held_out = |split, split_name, source| match source {
        HeldOutSplit::Files(_) => require_samples(split_name, read(split)?),
        HeldOutSplit::Share(share) => {
            let (remaining, samples) = take(&train, taken..taken + share);
            (train, taken) = (remaining, taken + share);
            require_samples(split_name, samples)
        }
    };
    let test = held_out(Split::Test, "test", spec.test_split())?;
    let validation = spec
        .validation_split()
        .map(|source| held_out(Split::Validation, "validation", source))
        .transpose()?;
    if resolved.files.audit.is_active() {
        unused::count(resolved);
    }
    Ok(SplitSamples {
        train: require_samples("training", train)?,
        test,
        validation,
    })
}

/// Checks that the data has more than one class and no more than the network's `classes`. Returns
/// the class count to use.
fn checked_classes(
    path: &Path,
    names: &[String],
    classes: Option<u32>,
) -> Result<u32, ImagesError> {
    let path = path.to_path_buf();
    if let [only] = names {
        let class = only.clone();
        return Err(ImagesError::OneClass { path, class });
    }
    let found = u32::try_from(names.len()).unwrap_or(u32::MAX);
    match classes {
        Some(classes) if found > classes => Err(ImagesError::TooManyClasses {
            path,
            found,
            classes,
        }),
        classes => Ok(classes.unwrap_or(found)),
    }
}

/// Catches data that lists several classes but has images of only one. `train` must not be empty.
fn check_several_labels(
    audit: &Audit,
    path: &Path,
    train: &Listing,
    names: &[String],
) -> Result<(), ImagesError> {
    let (count, first) = (train.len(), train.label(0));
    if (1..count).any(|index| train.label(index) != first) {
        return Ok(());
    }
    let reason = format!(
        "all {count} training images are of the class {}, so nothing can be learned; add images of other classes, or choose other labels with --column or data.labels.columns",
        error::quote_truncated(&names[first as usize])
    );
    audit.reject_if_new_job(error::unusable(path, reason))
}

/// Whether a path or pattern from `[data]` matches anything on this machine.
pub(crate) fn path_exists(path: &Path) -> bool {
    let files = Files::default().with_archives(true);
    path.exists() || sources::find(&files, "data", path).is_ok()
}

/// Whether `folder` exists but is unlikely to be the dataset: it is empty, or it is the node's
/// working folder `base` or an ancestor (as `.` and `..` are).
pub(crate) fn is_incidental_folder(folder: &Path, base: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    let holds_base = real(base)
        .zip(real(folder))
        .is_some_and(|(base, folder)| base.starts_with(folder));
    let is_empty = folder
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none());
    is_empty
        || (holds_base
            && matches!(
                sources::find(&Files::default(), "data", folder),
                Ok(Source::Folders(_))
            ))
}

/// Reads a split's labelled images. Also returns the class names: `known_names` if given, otherwise
/// those found in the split.
fn read_classified(
    resolved: &ResolvedSpec,
    split: Split,
    known_names: Option<&[String]>,
) -> Result<(Listing, Vec<String>), ImagesError> {
    let task = Task::classifier([0; 3], 0);
    let mut list = resolved.read(split, &task)?;
    let names = samples::classes::assign(&mut list, &task, known_names)?;
    let labels = list.cells.iter().filter_map(Cell::class);
    Ok((list.images.with_labels(labels), names))
}

impl Files {
    /// Like [`Files::open`], for commands that check data. Also returns a message for each kind of
    /// unused file or row. With `is_new_job`, data that would be misread is rejected.
    ///
    /// # Errors
    /// See [`Files::open`].
    pub fn inspect(
        &self,
        spec: &DataSpec,
        classes: Option<u32>,
        task: Option<&Task>,
        is_new_job: bool,
    ) -> Result<(Splits, Vec<String>), DataError> {
        let files = self.audited(is_new_job).strict(is_new_job);
        let splits = files.open(spec, classes, task)?;
        Ok((splits, files.take_notes()))
    }

    /// The messages of [`Files::inspect`] about unused files and rows. Errors are ignored: the
    /// caller reads `split` itself and sees its errors then, and other splits may be unreadable.
    #[must_use]
    pub fn warnings(&self, spec: &ImagesSpec, task: &Task, split: Split) -> Vec<String> {
        let files = self.audited(false);
        let _ = read_all_splits(&files, spec, task, split);
        files.take_notes()
    }
}

/// Reads every split, since only then is it known which files are unused.
fn read_all_splits(
    files: &Files,
    spec: &ImagesSpec,
    task: &Task,
    split: Split,
) -> Result<(), ImagesError> {
    let resolved = ResolvedSpec::new(files, spec)?;
    if spec.test.is_some() {
        resolved.read(Split::Test, task)?;
        // Don't make an evaluation unpack a Parquet training split just for warnings.
        if split == Split::Test
            && matches!(
                sources::find(files, "data.train", &resolved.spec.train)?,
                Source::Tables(_)
            )
        {
            return Ok(());
        }
    }
    resolved.read(Split::Train, task)?;
    if spec.validation.is_some() {
        resolved.read(Split::Validation, task)?;
    }
    unused::count(&resolved);
    Ok(())
}
