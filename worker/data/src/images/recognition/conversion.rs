//! The keys of `[data.pixels]` and `[data.masks]` that the files of a dataset need.

use std::path::PathBuf;

use convoy_common::spec::{ImagesSpec, PixelsSpec};
use convoy_common::task::{FieldKind, Task};

use crate::images::class_list::ClassList;
use crate::images::contents::{Contents, spread};
use crate::images::decode;
use crate::images::tasks::masks::{MaskFile, Tally};

const IMAGES_READ: usize = 32;
/// More, because a class may be rare.
const MASKS_READ: usize = 200;

/// Files from all over the training split; [`crate::files::read`] reads them.
pub(super) struct Examples<'a> {
    pub(super) images: Vec<PathBuf>,
    pub(super) masks: Vec<PathBuf>,
    pub(super) classes: Option<&'a ClassList>,
}

/// What mask files hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct MaskCount {
    pub(super) classes: usize,
    /// With two classes, whether the second is known to be 1, and not 255.
    pub(super) has_ones: bool,
}

/// Sets the keys, with a note for each guess. Returns how many classes the mask files have, if
/// the task has 0.
pub(super) fn suggest(
    examples: &Examples<'_>,
    task: &Task,
    spec: &mut ImagesSpec,
    notes: &mut Vec<String>,
) -> Option<MaskCount> {
    if !task.without_image {
        let contents = Contents::new(read_some(&examples.images, IMAGES_READ));
        // The built-in networks' weights are for RGB.
        let channels = Some(task.images[0]).filter(|channels| *channels > 0);
        *spec.pixels = pixels(&contents, channels.unwrap_or(3), notes);
    }
    let ignore = task.fields().find_map(|field| {
        let FieldKind::Mask { ignore } = field.kind else {
            return None;
        };
        Some(ignore)
    })?;
    let files = read_some(&examples.masks, MASKS_READ);
    let tally = Tally::new(files.filter_map(|bytes| MaskFile::decode(&bytes).ok()));
    let named = examples.classes.map_or(&[][..], |list| &list.colours);
    let is_unknown = task.classes == 0 && !examples.masks.is_empty();
    let counted = is_unknown.then(|| tally.classes(examples.classes, ignore));
    let classes = counted.unwrap_or(task.classes as usize);
    if let Some((masks, sentence)) = tally.guess(classes, ignore, named) {
        *spec.masks = masks;
        notes.push(sentence);
    }
    counted.map(|classes| MaskCount {
        classes,
        has_ones: tally.has(1),
    })
}

fn read_some(files: &[PathBuf], count: usize) -> impl Iterator<Item = Vec<u8>> {
    // Each beginning of this order is spread too, for readers that stop early.
    let mut indexes = Vec::from_iter(spread(files.len(), count).enumerate());
    indexes.sort_by_key(|(rank, _)| rank.reverse_bits());
    indexes
        .into_iter()
        .map(|(_, index)| index)
        .filter_map(|index| decode::read(&files[index]).ok())
}

fn pixels(contents: &Contents, channels: usize, notes: &mut Vec<String>) -> PixelsSpec {
    let mut spec = PixelsSpec {
        value_range: contents.value_range(),
        ..PixelsSpec::default()
    };
    if let Some([black, white]) = spec.value_range {
        notes.push(format!(
            "{}: {black} is taken to be black and {white} white (data.pixels.value_range)",
            contents.levels()
        ));
    }
    let has_more = contents.has_further_bands() && contents.bands > channels;
    if has_more || ![1, 3].contains(&channels) {
        spec.bands = (1..).take(channels).collect();
        notes.push(match has_more {
            true => contents.unused_bands(channels),
            false => format!("the network gets the bands 1 to {channels} (data.pixels.bands)"),
        });
    }
    // A network may take alpha as a channel.
    if spec.bands.len() < contents.all_bands {
        spec.background = contents.background();
    }
    if let Some(colour) = &spec.background {
        notes.push(format!(
            "images have transparent parts, which become {colour} (data.pixels.background)"
        ));
    }
    spec
}
