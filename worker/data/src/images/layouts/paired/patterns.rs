//! The patterns in `data.labels.image_name` and `label_name`, which tell images from label files
//! and pair them by name.
//!
//! With `image_name = "*_sat"` and `label_name = "*_mask"`, the image `12_sat.jpg` pairs with
//! `12_mask.png`. The text that `*` matches, here `12`, is their *shared name*.

use std::path::{Path, PathBuf};

use crate::images::folders::is_image;
use crate::images::lookup::{file_name, stem};
use crate::images::names::SplitRole;
use crate::images::sources::wildcard_match;

/// The part of a label file's name that matches the `*` in `data.labels.label_name`. The pattern
/// may end in an image extension.
pub fn label_stem(pattern: &str, file: &Path) -> Option<String> {
    let (stem, name) = (stem(file), file_name(file));
    let by_extension = || wildcard_match(pattern, &name).filter(|_| is_image(Path::new(pattern)));
    wildcard_match(pattern, &stem)
        .or_else(by_extension)
        .map(str::to_owned)
}

/// Removes the mask files that match `pattern` from a list of images.
pub(crate) fn remove_masks(pattern: &str, images: &mut Vec<PathBuf>) {
    // First remove the files whose name matches without its extension.
    images.retain(|file| !is_label_file(pattern, file));
    // Then remove those that match with their extension, unless no image would be left. If a
    // pattern like `*.png` matches every image, it refers to label files such as `a.png.txt`.
    let is_input_image = |file: &PathBuf| label_stem(pattern, file).is_none();
    if images.iter().any(is_input_image) {
        images.retain(is_input_image);
    }
}

/// Whether the name marks the file as a mask. A trailing number is ignored: `a_mask_1` is another
/// mask of `a`.
fn is_label_file(pattern: &str, file: &Path) -> bool {
    let name = stem(file);
    let unnumbered = name
        .trim_end_matches(char::is_numeric)
        .trim_end_matches(['_', '-']);
    [&*name, unnumbered]
        .iter()
        .any(|name| wildcard_match(pattern, name).is_some())
}

/// The part of an image's name that its label files share. A pattern that names a split also
/// matches other splits: `*_training` gives `21` for both `21_training` and `21_test`.
pub(super) fn shared_name<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    let strip_split_suffix = || {
        let (shared, suffix) = name.rsplit_once(['_', '-'])?;
        let both_name_splits =
            SplitRole::from_name(pattern).is_some() && SplitRole::from_name(suffix).is_some();
        both_name_splits.then_some(shared)
    };
    wildcard_match(pattern, name).or_else(strip_split_suffix)
}
