//! Datasets of image files of any size, with labels in any of the supported [`layouts`].
//!
//! Images are listed once when a split is opened, and decoded on demand. `view` crops and scales
//! them to the network's input size; [`Transform`](crate::Transform) does the rest, as for other
//! datasets.

mod cache;
pub mod class_list;
pub mod decode;
pub(crate) mod download;
pub mod downscale;
mod drawing;
pub mod error;
pub mod folders;
mod jpeg;
mod json;
pub mod layouts;
mod limits;
pub mod listing;
pub mod lookup;
pub mod names;
mod oriented_jpeg;
pub mod pixel_stats;
mod probe;
pub mod raster;
mod raw;
mod reader;
pub(crate) mod remote;
pub mod resolved;
pub mod samples;
mod selection;
pub(crate) mod shard_samples;
pub(crate) mod shares;
pub mod sheet;
pub mod sources;
pub mod tasks;
#[cfg(test)]
mod tests;
mod tiff;
pub mod unsupported;
mod view;

use std::path::Path;

use convoy_common::task::Task;

use self::listing::Listing;
use self::resolved::ResolvedSpec;
use self::samples::SampleList;
use self::samples::cells::Cell;
use self::sources::Source;
use crate::batch::Split;
use crate::files::Files;

pub(crate) use cache::CacheBudget;
pub use cache::MEMORY_VARIABLE;
pub use drawing::{Drawing, save_mask};
pub use error::{Defect, ImagesError};
pub use limits::lower_pixel_limit;
pub use probe::decoding_digest;
pub(crate) use raw::with_augmentation;
pub use reader::{ImageReader, image_files, image_input, labelled_images};
pub use selection::SelectedSplit;
pub use view::InverseTransform;

/// Whether a path or pattern from `[data]` matches anything on this machine.
pub(crate) fn path_exists(path: &Path) -> bool {
    let files = Files::default().with_archives(true);
    path.exists() || sources::find(&files, "data", path).is_ok()
}

/// Whether `folder` exists but is unlikely to be the dataset, because it is empty, or is the node's
/// working folder `base` or one of its ancestors (as `.` and `..` are).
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
pub fn read_classified(
    resolved: &ResolvedSpec,
    split: Split,
    known_names: Option<&[String]>,
) -> Result<(Listing, Vec<String>), ImagesError> {
    let (list, names) = read_classified_list(resolved, split, known_names)?;
    Ok((list.images, names))
}

/// Like [`read_classified`], but returns the whole sample list. Each image's label is its class
/// index.
fn read_classified_list(
    resolved: &ResolvedSpec,
    split: Split,
    known_names: Option<&[String]>,
) -> Result<(SampleList, Vec<String>), ImagesError> {
    // The input shape and the class count are placeholders: only the labels are read here.
    let task = Task::classifier([0; 3], 0);
    let mut list = resolved.read(split, &task)?;
    let names = samples::classes::assign(&mut list, &task, known_names)?;
    let labels = list.cells.iter().filter_map(Cell::class);
    list.images = list.images.with_labels(labels);
    Ok((list, names))
}
