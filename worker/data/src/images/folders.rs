//! A folder of images for each class, as torchvision's `ImageFolder` has them, and as they come out of archives, cameras and file managers.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use super::classes::Classes;
use super::error::{ImagesError, listed};
use super::listing::{Found, Listing};
use super::sources;
use crate::files::{self, Files};

/// What files with these endings hold is decided by their bytes.
const IMAGES: [&str; 14] = [
    "bmp", "gif", "jfif", "jpe", "jpeg", "jpg", "png", "tif", "tiff", "webp", "dib",
    // Phones make them: who has some is told that they can't be read.
    "avif", "heic", "heif",
];
/// Folders that tools leave behind.
const LEFT_BEHIND: [&str; 2] = ["__MACOSX", "@eaDir"];
/// What people call what is trained on, and what is tested with.
const TRAINING: [&str; 2] = ["train", "training"];
const TEST: [&str; 5] = ["test", "testing", "val", "valid", "validation"];
/// So many of these are no names of validation splits.
const OF_TESTS: usize = 2;
/// Folders that are read at a time: a file server takes its time for each.
const THREADS: usize = 8;
/// Folders within folders; more come from links in a circle.
const MOST_LEVELS: usize = 16;

/// What a folder holds, by name.
#[derive(Default)]
pub(super) struct Entries {
    pub(super) images: Vec<PathBuf>,
    pub(super) folders: Vec<PathBuf>,
    /// Files with many images each.
    pub(super) packed: Vec<PathBuf>,
}

/// All images below `folder`. The classes are the names of its folders, sorted, if they are not known.
pub(super) fn read(
    key: &'static str,
    folder: &Path,
    known: Option<&[String]>,
) -> Result<Found, ImagesError> {
    let (root, classes) = find_classes(key, folder)?;
    let mut files = BTreeMap::new();
    for (class, images) in classes.iter().zip(images_of(&root, &classes)?) {
        // A folder without images is no class.
        if !images.is_empty() {
            files.insert(class.to_string_lossy().into_owned(), images);
        }
    }
    if files.is_empty() {
        let path = folder.to_path_buf();
        return Err(ImagesError::NoImages { key, path });
    }
    let own: Vec<String> = files.keys().cloned().collect();
    let classes = Classes::named(known.map_or(own, <[String]>::to_vec));
    let mut listing = Listing::of(&root);
    for (class, images) in files {
        let label = classes.number(folder, &class)?;
        images.iter().for_each(|image| listing.push(image, label));
    }
    Ok(Found {
        files: listing,
        classes: classes.into_names(),
    })
}

/// Of each class, by name.
fn images_of(root: &Path, classes: &[PathBuf]) -> Result<Vec<Vec<PathBuf>>, ImagesError> {
    let at_a_time = classes.len().div_ceil(THREADS).max(1);
    let source = &Files::current();
    thread::scope(|scope| {
        let parts = classes.chunks(at_a_time);
        let threads: Vec<_> = parts
            .map(|part| scope.spawn(move || source.scope(|| images_in_turn(root, part))))
            .collect();
        let mut all = Vec::with_capacity(classes.len());
        for thread in threads {
            let images = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            all.append(&mut images?);
        }
        Ok(all)
    })
}

fn images_in_turn(root: &Path, classes: &[PathBuf]) -> Result<Vec<Vec<PathBuf>>, ImagesError> {
    let of_class = |class: &PathBuf| {
        let mut images = Vec::new();
        add_images(root, class, 1, &mut images)?;
        images.sort_unstable();
        Ok(images)
    };
    classes.iter().map(of_class).collect()
}

/// Where the splits of a dataset lie.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundSplits {
    /// The folder itself if it holds no splits.
    pub train: PathBuf,
    /// A validation split, if there is no other.
    pub test: Option<PathBuf>,
    /// Where there is a test split too.
    pub validation: Option<PathBuf>,
}

/// The splits in a folder, by what people call them.
#[must_use]
pub fn find_splits(folder: &Path) -> FoundSplits {
    splits_below(folder, 0).unwrap_or_else(|| FoundSplits {
        train: folder.to_path_buf(),
        test: None,
        validation: None,
    })
}

/// An archive, or a download, may have put folders around them.
fn splits_below(folder: &Path, level: usize) -> Option<FoundSplits> {
    let Entries {
        images,
        folders,
        packed,
    } = entries(folder).ok()?;
    if folders.is_empty() {
        let splits = sources::splits(&packed);
        return FoundSplits::of(|names| {
            let is_of = |split: &&String| {
                let split = split.to_lowercase();
                names.iter().any(|name| split.starts_with(name))
            };
            splits.iter().find(is_of).map(|split| folder.join(split))
        });
    }
    // There are classes that are called so.
    if folders.iter().all(|name| is_split(name)) {
        return FoundSplits::of(|names| {
            let mut wanted = names.iter();
            wanted.find_map(|wanted| {
                let is_wanted = |name: &&PathBuf| name.to_string_lossy().to_lowercase() == *wanted;
                Some(folder.join(folders.iter().find(is_wanted)?))
            })
        });
    }
    match &folders[..] {
        [only] if images.is_empty() && packed.is_empty() && level < MOST_LEVELS => {
            splits_below(&folder.join(only), level + 1)
        }
        _ => None,
    }
}

impl FoundSplits {
    /// Those that `find` finds by one of their names; none without training images.
    pub(super) fn of(find: impl Fn(&[&str]) -> Option<PathBuf>) -> Option<Self> {
        let (test, validation) = (find(&TEST[..OF_TESTS]), find(&TEST[OF_TESTS..]));
        let is_both = test.is_some();
        Some(Self {
            train: find(&TRAINING)?,
            validation: validation.clone().filter(|_| is_both),
            test: test.or(validation),
        })
    }
}

/// All images in `folder` and below it, each with its whole path.
pub(super) fn images_below(folder: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let mut images = Vec::new();
    add_images(folder, Path::new(""), 0, &mut images)?;
    images.sort_unstable();
    Ok(images.iter().map(|image| folder.join(image)).collect())
}

/// The folder that holds the folders of the classes, and their names: an archive may have put one around them.
fn find_classes(key: &'static str, folder: &Path) -> Result<(PathBuf, Vec<PathBuf>), ImagesError> {
    let mut root = folder.to_path_buf();
    let mut found = entries(&root)?;
    while let ([only], true) = (&found.folders[..], found.images.is_empty()) {
        let inner = root.join(only);
        let within = entries(&inner)?;
        if within.folders.is_empty() {
            break;
        }
        (root, found) = (inner, within);
    }
    let Entries {
        images, folders, ..
    } = found;
    let path = folder.to_path_buf();
    if folders.is_empty() {
        return Err(match images.is_empty() {
            true => ImagesError::NoImages { key, path },
            false => ImagesError::NoClasses { key, path },
        });
    }
    if folders.len() > 1 && folders.iter().all(|name| is_split(name)) {
        let names = folders.iter().map(|name| name.display().to_string());
        let splits = listed(&names.collect::<Vec<_>>());
        return Err(ImagesError::Splits { key, path, splits });
    }
    Ok((root, folders))
}

pub(super) fn is_split(name: &Path) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    TRAINING.iter().chain(&TEST).any(|split| *split == name)
}

/// Adds the images in the folder `name` of `root` and below it, each with its path from `root`.
fn add_images(
    root: &Path,
    name: &Path,
    level: usize,
    images: &mut Vec<PathBuf>,
) -> Result<(), ImagesError> {
    let path = root.join(name);
    if level > MOST_LEVELS {
        let levels = MOST_LEVELS;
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
pub(super) fn entries(folder: &Path) -> Result<Entries, ImagesError> {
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
pub(super) fn is_left_behind(name: &str) -> bool {
    (name.starts_with('.') && name != ".") || LEFT_BEHIND.contains(&name)
}

pub(super) fn is_image(name: &Path) -> bool {
    let ending = name.extension().unwrap_or_default().to_string_lossy();
    IMAGES.contains(&ending.to_lowercase().as_str())
}
