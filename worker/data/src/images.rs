//! Datasets of image files of any size, with labels in any of the supported [`layouts`].
//!
//! Images are listed once when a split is opened, and decoded on demand. [`view`] crops and scales
//! them to the network's input size; [`Transform`](crate::Transform) does the rest, as for other
//! datasets.

mod cache;
mod class_list;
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

use std::path::Path;

use convoy_common::spec::{DataSpec, ImagesSpec};
use convoy_common::task::Task;

use crate::batch::Split;
use crate::error::DataError;
use crate::files::Files;
use crate::splits::Splits;

use listing::Listing;
use resolved::ResolvedSpec;
use samples::cells::Cell;
use sources::Source;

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
