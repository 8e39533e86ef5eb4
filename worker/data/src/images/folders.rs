//! The images in folders, as they come out of archives, cameras and file managers.

use std::path::{Path, PathBuf};

use super::error::ImagesError;
use super::sources;
use crate::files;

/// What files with these endings hold is decided by their bytes.
const IMAGES: [&str; 14] = [
    "bmp", "gif", "jfif", "jpe", "jpeg", "jpg", "png", "tif", "tiff", "webp", "dib",
    // Phones make them: who has some is told that they can't be read.
    "avif", "heic", "heif",
];
/// Folders that tools leave behind.
const LEFT_BEHIND: [&str; 2] = ["__MACOSX", "@eaDir"];
/// Folders of these names hold splits even in a spec without a layout.
const SPLITS: [&str; 7] = [
    "train",
    "training",
    "test",
    "testing",
    "val",
    "valid",
    "validation",
];
/// A folder with one of these files holds a job's checkpoints, a Python environment or a cache.
const NOT_DATA: [&str; 3] = ["convoy-owner", "pyvenv.cfg", "CACHEDIR.TAG"];
/// That are listed to recognise a dataset; ImageNet-21k has 14 million.
const MAX_FILES: usize = 30_000_000;
/// Folders within folders; more come from links in a circle.
const MAX_LEVELS: usize = 16;

/// What a folder holds, by name.
#[derive(Default)]
pub(crate) struct Entries {
    pub(crate) images: Vec<PathBuf>,
    pub(crate) folders: Vec<PathBuf>,
    /// Files with many images each.
    pub(crate) packed: Vec<PathBuf>,
}

/// All images in `folder` and below it, sorted, by their paths from it.
pub(crate) fn images_within(folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let mut images = Vec::new();
    add_images(folder, Path::new(""), 0, &mut images)?;
    images.sort_unstable();
    Ok(images)
}

pub(crate) fn is_split(name: &Path) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    SPLITS.contains(&&*name)
}

/// Adds the images in the folder `name` of `root` and below it, each with its path from `root`.
fn add_images(
    root: &Path,
    name: &Path,
    level: usize,
    images: &mut Vec<PathBuf>,
) -> Result<(), ImagesError> {
    let path = root.join(name);
    if level > MAX_LEVELS {
        let levels = MAX_LEVELS;
        return Err(ImagesError::TooDeep { path, levels });
    }
    let found = entries(&path)?;
    images.extend(found.images.iter().map(|image| name.join(image)));
    for folder in found.folders {
        add_images(root, &name.join(folder), level + 1, images)?;
    }
    Ok(())
}

/// What file managers and archives leave behind is left out, and so is everything that is no image.
pub(crate) fn entries(folder: &Path) -> Result<Entries, ImagesError> {
    let failed = |source| ImagesError::Io {
        path: folder.to_path_buf(),
        source,
    };
    let mut found = Entries::default();
    let keep = |name: &Path, is_folder| {
        let text = name.to_string_lossy();
        !is_left_behind(&text) && (is_folder || is_image(name) || sources::is_packed(&text))
    };
    for (name, is_folder) in files::entries(folder, keep).map_err(failed)? {
        if is_folder {
            found.folders.push(name);
        } else if is_image(&name) {
            found.images.push(name);
        } else {
            found.packed.push(name);
        }
    }
    found.folders.sort_unstable();
    found.packed.sort_unstable();
    Ok(found)
}

/// By tools and systems, not by whoever made the images.
pub(crate) fn is_left_behind(name: &str) -> bool {
    (name.starts_with('.') && name != ".") || LEFT_BEHIND.contains(&name)
}

pub(crate) fn is_image(name: &Path) -> bool {
    has_extension(name, &IMAGES)
}

pub(crate) fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    let own = path.extension().unwrap_or_default();
    extensions.iter().any(|one| own.eq_ignore_ascii_case(one))
}

/// All files in `folder` and below it, sorted, by their paths from it. Links that lead nowhere
/// count as files.
pub(crate) fn all_files(folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let (mut found, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(name) = pending.pop() {
        let path = folder.join(&name);
        if name.iter().count() > MAX_LEVELS {
            let levels = MAX_LEVELS;
            return Err(ImagesError::TooDeep { path, levels });
        }
        let keep = |name: &Path, _| !is_left_behind(&name.to_string_lossy());
        let entries = match files::entries(&path, keep) {
            // As `lost+found`. Reading a split that needs it fails.
            Err(error)
                if error.kind() == std::io::ErrorKind::PermissionDenied && path != folder =>
            {
                continue;
            }
            entries => entries.map_err(ImagesError::io(&path))?,
        };
        if entries
            .iter()
            .any(|(own, _)| NOT_DATA.iter().any(|mark| own == Path::new(mark)))
        {
            continue;
        }
        for (own, is_folder) in entries {
            if is_folder { &mut pending } else { &mut found }.push(name.join(own));
        }
        if found.len() > MAX_FILES {
            let reason =
                format!("it has more than {MAX_FILES} files; name the folder of the dataset");
            return Err(super::error::unusable(folder, reason));
        }
    }
    found.sort_unstable();
    Ok(found)
}
