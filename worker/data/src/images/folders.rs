//! Lists the images in folders, skipping the junk that archives, cameras and file managers leave.

use std::path::{Path, PathBuf};

use super::error::{ImagesError, invalid};
use super::sources;
use crate::files::Files;

/// Extensions that mark a file as an image. The actual format is detected from the content.
const IMAGE_EXTENSIONS: [&str; 14] = [
    "bmp", "gif", "jfif", "jpe", "jpeg", "jpg", "png", "tif", "tiff", "webp", "dib",
    // Unsupported phone formats, listed so that users get an error for them.
    "avif", "heic", "heif",
];
/// The extensions of files that may hold labels.
pub const LABEL_EXTENSIONS: [&str; 14] = [
    "csv", "tsv", "json", "jsonl", "ndjson", "xml", "txt", "yaml", "yml", "parquet", "xlsx", "mat",
    "cls", "names",
];

/// Folders that tools leave behind.
const JUNK_FOLDERS: [&str; 2] = ["__MACOSX", "@eaDir"];
/// Folders with these names are treated as splits, even if the spec has no layout.
const SPLIT_NAMES: [&str; 7] = [
    "train",
    "training",
    "test",
    "testing",
    "val",
    "valid",
    "validation",
];
/// A folder with one of these files holds a job's checkpoints, a Python environment or a cache.
const NON_DATA_MARKERS: [&str; 3] = ["convoy-owner", "pyvenv.cfg", "CACHEDIR.TAG"];
/// Limit on the files listed to recognise a dataset; ImageNet-21k has 14 million.
const MAX_FILES: usize = 30_000_000;
/// Maximum folder depth; deeper nesting indicates a symlink cycle.
pub(crate) const MAX_LEVELS: usize = 16;

/// The names in one folder, by kind.
#[derive(Default)]
pub struct Entries {
    pub(crate) images: Vec<PathBuf>,
    pub(crate) folders: Vec<PathBuf>,
    /// Tar archives and Parquet files, which hold many images each.
    pub packed: Vec<PathBuf>,
}

/// All images under `folder`, recursively, as sorted relative paths.
pub(crate) fn images_within(files: &Files, folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let mut images = Vec::new();
    add_images(files, folder, Path::new(""), 0, &mut images)?;
    images.sort_unstable();
    Ok(images)
}

pub(crate) fn is_split(name: &Path) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    SPLIT_NAMES.contains(&&*name)
}

/// Recursively adds the images under `root/name`, as paths relative to `root`.
fn add_images(
    files: &Files,
    root: &Path,
    name: &Path,
    level: usize,
    images: &mut Vec<PathBuf>,
) -> Result<(), ImagesError> {
    let path = root.join(name);
    if level > MAX_LEVELS {
        return Err(ImagesError::too_deep(&path, MAX_LEVELS));
    }
    let children = entries(files, &path)?;
    images.extend(children.images.iter().map(|image| name.join(image)));
    for folder in children.folders {
        add_images(files, root, &name.join(folder), level + 1, images)?;
    }
    Ok(())
}

/// Lists one folder, skipping junk and files that contain no images.
pub fn entries(files: &Files, folder: &Path) -> Result<Entries, ImagesError> {
    let mut children = Entries::default();
    let keep = |name: &Path, is_folder| {
        let text = name.to_string_lossy();
        !is_junk_name(&text) && (is_folder || is_image(name) || sources::is_packed(&text))
    };
    for (name, is_folder) in files
        .entries(folder, keep)
        .map_err(ImagesError::io(folder))?
    {
        if is_folder {
            children.folders.push(name);
        } else if is_image(&name) {
            children.images.push(name);
        } else {
            children.packed.push(name);
        }
    }
    children.folders.sort_unstable();
    children.packed.sort_unstable();
    Ok(children)
}

/// Whether the name is hidden or was created by a tool, and so is not part of the dataset.
pub(crate) fn is_junk_name(name: &str) -> bool {
    (name.starts_with('.') && name != ".") || JUNK_FOLDERS.contains(&name)
}

pub fn is_image(name: &Path) -> bool {
    has_extension(name, &IMAGE_EXTENSIONS)
}

pub fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    let actual = path.extension().unwrap_or_default();
    extensions
        .iter()
        .any(|extension| actual.eq_ignore_ascii_case(extension))
}

/// All files under `folder`, recursively, as sorted relative paths. Dangling symlinks count as
/// files.
pub fn all_files(files: &Files, folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let (mut paths, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(name) = pending.pop() {
        let path = folder.join(&name);
        if name.iter().count() > MAX_LEVELS {
            return Err(ImagesError::too_deep(&path, MAX_LEVELS));
        }
        let keep = |name: &Path, _| !is_junk_name(&name.to_string_lossy());
        let entries = match files.entries(&path, keep) {
            // Skip unreadable subfolders such as `lost+found`. If a split needs one, reading it
            // fails later.
            Err(error)
                if error.kind() == std::io::ErrorKind::PermissionDenied && path != folder =>
            {
                continue;
            }
            entries => entries.map_err(ImagesError::io(&path))?,
        };
        if entries.iter().any(|(child, _)| {
            NON_DATA_MARKERS
                .iter()
                .any(|marker| child == Path::new(marker))
        }) {
            continue;
        }
        for (child, is_folder) in entries {
            match is_folder {
                true => pending.push(name.join(child)),
                false => paths.push(name.join(child)),
            }
        }
        if paths.len() > MAX_FILES {
            let reason = invalid(format!("it has more than {MAX_FILES} files"))
                .hint("use a folder that contains only the dataset");
            return Err(super::error::unusable(folder, reason));
        }
    }
    paths.sort_unstable();
    Ok(paths)
}
