//! Renders a sample's picture for the HTML reports, overlaid with its masks and bounding boxes.
//! Classes have the same colours as in `convoy data show`.

use std::collections::BTreeMap;

use convoy_data::Drawing;
use convoy_replay::picture::{LabelledBox, Picture};

use super::escape;

/// With more boxes than this, their class names are not drawn, since they would hide the picture.
/// The legend and the tooltips still show them.
const MAX_NAMED_BOXES: usize = 8;
/// Limits the legend, since an integer depth map may be mistaken for a mask with thousands of
/// classes.
const MAX_LEGEND_CLASSES: usize = 100;

pub(super) fn has_targets(picture: &Picture) -> bool {
    !picture.boxes().is_empty() || picture.mask_urls().next().is_some()
}

pub(super) fn render(picture: &Picture, sample: u64, class_names: &[String]) -> Option<String> {
    let url = picture.data_url()?;
    let mut layers = format!("<img alt=\"Sample {sample}\" src=\"{url}\">");
    for url in picture.mask_urls() {
        layers += &format!("<img class=\"mask\" alt=\"\" src=\"{url}\">");
    }
    let is_named = picture.boxes().len() <= MAX_NAMED_BOXES;
    for labelled in picture.boxes() {
        layers += &render_box(labelled, class_names, is_named);
    }
    let ratio = picture.aspect_ratio();
    Some(format!(
        "<div class=\"frame\"><div class=\"picture\" style=\"--ratio: {ratio:.4}\">{layers}</div></div>"
    ))
}

fn render_box(labelled: &LabelledBox, class_names: &[String], is_named: bool) -> String {
    let [left, top, right, bottom] = labelled.edges.map(|share| 100.0 * share);
    let style = format!(
        "inset: {top:.1}% {:.1}% {:.1}% {left:.1}%; --colour: {}",
        100.0 - right,
        100.0 - bottom,
        colour(labelled.class)
    );
    let name = class_name(labelled.class, class_names);
    let tag = is_named.then(|| format!("<span>{name}</span>"));
    let tag = tag.unwrap_or_default();
    format!("<div class=\"box\" style=\"{style}\" title=\"{name}\">{tag}</div>")
}

/// The colour and name of each class in the picture, with its number of boxes.
pub(super) fn legend(picture: &Picture, class_names: &[String]) -> String {
    let mut box_counts = BTreeMap::from_iter(picture.mask_classes().map(|class| (class, 0_usize)));
    for labelled in picture.boxes() {
        *box_counts.entry(labelled.class).or_default() += 1;
    }
    if box_counts.is_empty() {
        return String::new();
    }
    let entry = |(class, boxes): (usize, usize)| {
        let times = (boxes > 1).then(|| format!(" × {boxes}"));
        format!(
            "<span class=\"label\"><span class=\"swatch\" style=\"background: {}\"></span>{}{}</span>",
            colour(class),
            class_name(class, class_names),
            times.unwrap_or_default()
        )
    };
    let others = box_counts.len().saturating_sub(MAX_LEGEND_CLASSES);
    let others = (others > 0).then(|| format!(" and {others} more"));
    let entries = String::from_iter(box_counts.into_iter().take(MAX_LEGEND_CLASSES).map(entry));
    format!("<p>{entries}{}</p>", others.unwrap_or_default())
}

fn colour(class: usize) -> String {
    let [red, green, blue] = Drawing::colour(class);
    format!("rgb({red} {green} {blue})")
}

fn class_name(class: usize, class_names: &[String]) -> String {
    let name = class_names.get(class);
    name.map_or_else(|| format!("class {class}"), |name| escape(name))
}
