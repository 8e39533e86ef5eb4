//! The warnings of `convoy validate` about samples that can be read, and may be wrong.

use std::fmt::Write;

use convoy_cli::formatting::{count, grouped};
use convoy_common::spec::{BoxFormat, DataFiles, DataLayout};
use convoy_data::{ContentFindings, Dataset, Occurrences, SampleId, similar_classes};

/// Pairs of class names that are shown.
const MAX_PAIRS: usize = 10;

/// A paragraph for each finding: what and how many, the cure, and examples.
pub(super) fn warnings(
    found: &ContentFindings,
    splits: &[(&str, &dyn Dataset)],
    files: &DataFiles,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut warn = |samples: &Occurrences, sentence: String| {
        if samples.count > 0 {
            warnings.push(sentence + &examples(samples, splits));
        }
    };
    let share =
        |samples: &Occurrences, all: u64| format!("{} of {}", grouped(samples.count), grouped(all));
    for (copies, (name, split)) in found.duplicates.iter().zip(splits) {
        let share = share(copies, split.len() as u64);
        warn(
            copies,
            format!(
                "warning: {share} {name} samples are copies of training samples, so the {name} metrics will be too good; remove them from one of the splits"
            ),
        );
    }
    let conflicts = count(found.conflicts.count, "sample");
    let cure = "keep one label for each; for several classes in an image, use a network with a \"classes\" target";
    warn(
        &found.conflicts,
        format!("warning: conflicting labels for {conflicts} with the same content; {cure}"),
    );
    let blank = share(&found.blank, found.samples);
    let cure = "remove them, or look at what the network gets with `convoy data show`";
    warn(
        &found.blank,
        format!("warning: {blank} images are blank, of one colour; {cure}"),
    );
    let cut = share(&found.truncated, found.samples);
    let sentence =
        format!("warning: {cut} images are cut off, and their end is made up; replace them");
    warn(&found.truncated, sentence);
    let masks = share(&found.uniform_masks, found.with_mask);
    warn(&found.uniform_masks, uniform_masks(found, &masks));
    let (boxes, images) = (
        grouped(found.clipped_boxes),
        count(found.clipped.count, "image"),
    );
    let cure = clipping_cure(files);
    warn(
        &found.clipped,
        format!(
            "warning: boxes reach beyond the image and are clipped, {boxes} in {images}; {cure}"
        ),
    );
    let names = splits
        .first()
        .map_or(&[][..], |(_, train)| train.class_names());
    warnings.extend(similar_names(names, &found.class_counts));
    warnings
}

fn uniform_masks(found: &ContentFindings, masks: &str) -> String {
    match found.uniform_masks.count == found.with_mask {
        true => format!(
            "warning: {masks} masks hold one value, so there is no outline to learn; a mask needs the class of each pixel as its grey value or palette index"
        ),
        false => format!(
            "note: {masks} masks hold one value; that is right for images without an object"
        ),
    }
}

fn clipping_cure(files: &DataFiles) -> &'static str {
    let may_be_corners = matches!(files, DataFiles::Images(images)
        if images.labels.box_format.unwrap_or_default() == BoxFormat::Xywh
            && matches!(images.layout, None | Some(DataLayout::Coco | DataLayout::Table | DataLayout::Parquet)));
    match may_be_corners {
        true => {
            "look at them with `convoy data show`; if a table or COCO's bbox holds corners, not width and height, set data.labels.box_format = \"xyxy\""
        }
        false => {
            "look at them with `convoy data show`, and check their units and the size of the images"
        }
    }
}

fn examples(samples: &Occurrences, splits: &[(&str, &dyn Dataset)]) -> String {
    let name = |SampleId { split, index }| {
        let (name, split) = splits[usize::from(split)];
        let path = split.path(index as usize);
        path.map_or_else(
            || format!("{name} sample {index}"),
            |path| format!("{path:?}"),
        )
    };
    let line =
        |&(sample, other): &(SampleId, Option<SampleId>)| match (name(sample), other.map(name)) {
            (sample, None) => format!("\n    {sample}"),
            (sample, Some(other)) if other == sample => {
                format!("\n    {sample}, listed more than once")
            }
            (sample, Some(other)) => format!("\n    {sample} and {other}"),
        };
    samples.examples.iter().map(line).collect()
}

fn similar_names(names: &[String], counts: &[u64]) -> Option<String> {
    let pairs = similar_classes(names, counts);
    let mut text = format!(
        "warning: nearly equal names for {} of classes; if they mean one class, spell them alike",
        count(pairs.len() as u64, "pair")
    );
    for pair in pairs.iter().take(MAX_PAIRS) {
        let [rare, common] =
            pair.map(|class| format!("{:?} ({})", names[class], count(counts[class], "sample")));
        // Writing to a String can't fail.
        let _ = write!(text, "\n    {rare} and {common}");
    }
    (!pairs.is_empty()).then_some(text)
}
