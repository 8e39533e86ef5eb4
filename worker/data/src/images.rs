//! Photographs and other images of any size, with their labels in any of the [`layouts`].
//!
//! Images are listed once, when a split is opened, and decoded whenever a sample is wanted. What is done to an image up to the size that
//! the network gets happens here ([`view`]); the rest is done by [`Transform`](crate::Transform), as for every other dataset.

mod cache;
mod class_list;
mod contents;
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
mod located;
mod lookup;
mod pack;
mod photo;
mod probe;
mod raster;
mod raw;
mod reader;
mod recognition;
mod remote;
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
use crate::files::{Files, audit};
use crate::splits::Splits;

use dataset::ImagesDataset;
use listing::Listing;
use located::Located;
use samples::cells::Cell;
use sources::Source;
use view::View;

pub(crate) use cache::Budget;
pub use cache::MEMORY_VARIABLE;
pub use drawing::{Drawing, save_mask};
pub use error::{Defect, ImagesError};
pub use limits::lower_pixel_limit;
pub use pack::{PackedSplit, Packing, pack, spec_lines};
pub use probe::decoding_digest;
pub(crate) use raw::augmented;
pub use reader::{ImageReader, image_files, image_input, labelled_images};
pub use recognition::{Choices, LabelKind, Recognised, TaskData};
pub use remote::{RemoteFiles, remote_files, remote_files_with};
pub use view::Frame;

/// The samples of each split.
struct Listed<S> {
    train: S,
    test: S,
    validation: Option<S>,
}

impl<S> Listed<S> {
    fn into_datasets<D: Dataset + 'static>(self, dataset: impl Fn(S) -> D) -> Splits {
        let shared = |samples| Arc::new(dataset(samples)) as Arc<dyn Dataset>;
        Splits {
            train: shared(self.train),
            test: shared(self.test),
            validation: self.validation.map(shared),
        }
    }
}

/// Opens all splits.
pub(crate) fn open(
    spec: &ImagesSpec,
    data: &DataSpec,
    classes: Option<u32>,
) -> Result<Splits, ImagesError> {
    let located = Located::new(spec)?;
    let (files, names) = classified(&located, Split::Train, None)?;
    let classes = checked_classes(&located.spec.train, &names, classes)?;
    located
        .files
        .scope(|| contents::note_losses(&files, &spec.pixels));
    let read = |split| Ok(classified(&located, split, Some(&names))?.0);
    let splits = split(&located, files, read, Listing::split, Listing::len)?;
    check_several_labels(&located.spec.train, &splits.train, &names)?;
    let names = all_names(names, classes);
    let dataset = |files| ImagesDataset {
        files,
        source: located.files.clone().unaudited(),
        names: Arc::clone(&names),
        classes,
        view: View::of(spec, data),
        cache: cache::ImageCache::new(&located.files),
        on_broken: spec.on_broken,
    };
    Ok(splits.into_datasets(dataset))
}

/// Of a class without images nothing is known but its number.
fn all_names(names: Vec<String>, classes: u32) -> Arc<[String]> {
    let numbers = (names.len()..classes as usize).map(|class| class.to_string());
    names.into_iter().chain(numbers).collect()
}

/// Training, test and validation samples: from paths of their own, or as shares that are taken from the first.
fn split<S>(
    located: &Located,
    mut train: S,
    read: impl Fn(Split) -> Result<S, ImagesError>,
    take: impl Fn(&S, Range<f64>) -> (S, S),
    count: impl Fn(&S) -> usize,
) -> Result<Listed<S>, ImagesError> {
    let spec = &located.spec;
    let filled = |split, samples| match count(&samples) {
        0 => Err(ImagesError::EmptySplit {
            path: spec.train.clone(),
            split,
        }),
        _ => Ok(samples),
    };
    let mut taken = 0.0;
    let mut held_out = |own, split, from| match from {
        HeldOutSplit::Files(_) => filled(split, read(own)?),
        HeldOutSplit::Share(share) => {
            let (others, samples) = take(&train, taken..taken + share);
            (train, taken) = (others, taken + share);
            filled(split, samples)
        }
    };
    let test = held_out(Split::Test, "test", spec.test_split())?;
    let validation = spec
        .validation_split()
        .map(|from| held_out(Split::Validation, "validation", from))
        .transpose()?;
    if audit::is_active() {
        located.files.scope(|| unused::count(located));
    }
    Ok(Listed {
        train: filled("training", train)?,
        test,
        validation,
    })
}

/// How many classes there are, if these images can be told apart by a network that has so many.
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

/// Data may list several classes, and have images of only one. `train` is not empty.
fn check_several_labels(path: &Path, train: &Listing, names: &[String]) -> Result<(), ImagesError> {
    let (count, first) = (train.len(), train.label(0));
    if (1..count).any(|index| train.label(index) != first) {
        return Ok(());
    }
    let reason = format!(
        "all {count} training images are of the class {}, so nothing can be learned; add images of other classes, or choose other labels with --column or data.labels.columns",
        error::cut(&names[first as usize])
    );
    audit::refuse_new_job(error::unusable(path, reason))
}

/// Whether a path of `[data]`, or a pattern, names anything on this machine.
pub(crate) fn is_there(path: &Path) -> bool {
    let files = Files::default().with_archives(true);
    path.exists() || files.scope(|| sources::find("data", path).is_ok())
}

/// Whether a folder is there only by chance: it is empty, or it is where a node works, `base`, or
/// lies above that, as `.` and `..` do.
pub(crate) fn is_hollow(folder: &Path, base: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    let holds_base = real(base)
        .zip(real(folder))
        .is_some_and(|(base, folder)| base.starts_with(folder));
    let is_empty = folder
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_none());
    is_empty || (holds_base && matches!(sources::find("data", folder), Ok(Source::Folders(_))))
}

/// The images of a split with their classes, and the names of these: the `known` ones, or its own.
fn classified(
    located: &Located,
    split: Split,
    known: Option<&[String]>,
) -> Result<(Listing, Vec<String>), ImagesError> {
    let task = Task::classifier([0; 3], 0);
    let mut list = located.read(split, &task)?;
    let names = samples::classes::assign(&mut list, &task, known)?;
    let labels = list.cells.iter().filter_map(Cell::class);
    Ok((list.files.with_labels(labels), names))
}

impl Files {
    /// As [`Files::open`], for a command that checks the data. It also returns a sentence for each
    /// kind of file or row that is not used. If `is_new`, no job has begun with the spec, and data
    /// that would be misread are refused.
    ///
    /// # Errors
    /// As there.
    pub fn inspect(
        &self,
        spec: &DataSpec,
        classes: Option<u32>,
        task: Option<&Task>,
        is_new: bool,
    ) -> Result<(Splits, Vec<String>), DataError> {
        let files = self.audited(is_new).strict(is_new);
        let splits = files.open(spec, classes, task)?;
        Ok((splits, files.take_notes()))
    }

    /// The notes of [`Files::inspect`] about files and rows, for a command that reads the split
    /// `wanted` itself, and so meets its errors. Other splits may be unreadable.
    #[must_use]
    pub fn warnings(&self, spec: &ImagesSpec, task: &Task, wanted: Split) -> Vec<String> {
        let files = self.audited(false);
        let _ = files.scope(|| read_all_splits(spec, task, wanted));
        files.take_notes()
    }
}

/// Which files are unused is known only once every split is read.
fn read_all_splits(spec: &ImagesSpec, task: &Task, wanted: Split) -> Result<(), ImagesError> {
    let located = Located::new(spec)?;
    if spec.test.is_some() {
        located.read(Split::Test, task)?;
        // An evaluation must not unpack the training split for this.
        if wanted == Split::Test
            && matches!(
                sources::find("data.train", &located.spec.train)?,
                Source::Tables(_)
            )
        {
            return Ok(());
        }
    }
    located.read(Split::Train, task)?;
    if spec.validation.is_some() {
        located.read(Split::Validation, task)?;
    }
    located.files.scope(|| unused::count(&located));
    Ok(())
}
