//! Formats the warnings of `convoy validate` about readable but suspicious samples, such as
//! duplicates, blank images and clipped boxes.

use convoy_cli::formatting::{count, grouped};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{BoxFormat, DataFiles, DataLayout};
use convoy_data::Dataset;
use convoy_datasets::{ContentFindings, Occurrences, SampleId, similar_classes};

/// The limit on listed pairs of similar class names.
const MAX_PAIRS: usize = 10;

/// One diagnostic per finding, with a count, a hint and examples.
pub(super) fn warnings(
    findings: &ContentFindings,
    splits: &[(&str, &dyn Dataset)],
    files: &DataFiles,
) -> Vec<Diagnostic> {
    let mut warnings = Vec::new();
    let mut warn = |samples: &Occurrences, mut diagnostic: Diagnostic| {
        if samples.count > 0 {
            diagnostic.place_mut().context = format_examples(samples, splits);
            warnings.push(diagnostic);
        }
    };
    let share = |samples: &Occurrences, total: u64| {
        format!("{} of {}", grouped(samples.count), grouped(total))
    };
    for (copies, (name, split)) in findings.duplicates.iter().zip(splits) {
        let duplicates = share(copies, split.len() as u64);
        let headline = format!(
            "{duplicates} {name} samples are copies of training samples, so the {name} metrics \
             will be too optimistic"
        );
        warn(
            copies,
            warning(headline, "remove them from one of the splits"),
        );
    }
    let conflicts = count(findings.conflicts.count, "sample");
    let headline = format!("conflicting labels for {conflicts} with the same content");
    let hint = "keep one label per image; for multi-label classification, use a model with a \
                \"classes\" target";
    warn(&findings.conflicts, warning(headline, hint));
    let blank = share(&findings.blank, findings.samples);
    let headline = format!("{blank} images are blank (a single colour)");
    let hint = "remove them, or inspect the model's input with `convoy data show`";
    warn(&findings.blank, warning(headline, hint));
    let truncated = share(&findings.truncated, findings.samples);
    let headline =
        format!("{truncated} images are truncated, so their missing pixels are filled in");
    warn(&findings.truncated, warning(headline, "replace them"));
    let masks = share(&findings.uniform_masks, findings.with_mask);
    warn(
        &findings.uniform_masks,
        uniform_masks_warning(findings, &masks),
    );
    let (boxes, images) = (
        grouped(findings.clipped_boxes),
        count(findings.clipped.count, "image"),
    );
    let headline = format!("boxes extend beyond the image and are clipped ({boxes} in {images})");
    warn(&findings.clipped, warning(headline, clipping_hint(files)));
    let names = splits
        .first()
        .map_or(&[][..], |(_, train)| train.class_names());
    warnings.extend(similar_names_warning(names, &findings.class_counts));
    warnings
}

fn warning(headline: String, hint: &str) -> Diagnostic {
    Diagnostic::warning(Code::DATA_QUALITY, headline).hint(hint)
}

fn uniform_masks_warning(findings: &ContentFindings, masks: &str) -> Diagnostic {
    match findings.uniform_masks.count == findings.with_mask {
        true => warning(
            format!(
                "{masks} masks have a single value in every pixel, so there is no outline to learn"
            ),
            "each pixel's grey value or palette index must be its class",
        ),
        false => Diagnostic::note(format!(
            "{masks} masks have a single value, which is expected for images without an object"
        )),
    }
}

fn clipping_hint(files: &DataFiles) -> &'static str {
    let may_be_corners = matches!(files, DataFiles::Images(images)
        if images.labels.box_format.unwrap_or_default() == BoxFormat::Xywh
            && matches!(images.layout, None | Some(DataLayout::Coco | DataLayout::Table | DataLayout::Parquet)));
    match may_be_corners {
        true => {
            "look at them with `convoy data show`; if the table or COCO bbox values are corner \
             coordinates rather than width and height, set data.labels.box_format = \"xyxy\""
        }
        false => {
            "look at them with `convoy data show`, and check their units and the size of the images"
        }
    }
}

fn format_examples(samples: &Occurrences, splits: &[(&str, &dyn Dataset)]) -> Vec<String> {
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
            (sample, None) => format!("  {sample}"),
            (sample, Some(other)) if other == sample => {
                format!("  {sample}, listed more than once")
            }
            (sample, Some(other)) => format!("  {sample} and {other}"),
        };
    samples.examples.iter().map(line).collect()
}

fn similar_names_warning(names: &[String], counts: &[u64]) -> Option<Diagnostic> {
    let pairs = similar_classes(names, counts);
    let headline = format!(
        "nearly identical names for {} of classes",
        count(pairs.len() as u64, "pair")
    );
    let hint = "if two names mean the same class, use the same spelling";
    let mut diagnostic = warning(headline, hint);
    for pair in pairs.iter().take(MAX_PAIRS) {
        let [rare, common] =
            pair.map(|class| format!("{:?} ({})", names[class], count(counts[class], "sample")));
        let line = format!("  {rare} and {common}");
        diagnostic.place_mut().context.push(line);
    }
    (!pairs.is_empty()).then_some(diagnostic)
}
