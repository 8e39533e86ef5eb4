//! Renders one sample as a tile of `convoy data show`: its images, with masks and boxes, and
//! captions.

use std::collections::BTreeSet;

use convoy_cli::formatting::printable;
use convoy_common::spec::DataSpec;
use convoy_common::task::{self, Field, FieldKind, MISSING, Task};
use convoy_data::{Batch, Dataset, Drawing, mean_and_std};

/// Small images are upscaled by an integer factor, to at most this longer side.
const ENLARGED_SIDE_PX: u32 = 256;
/// Larger images are reduced to this longer side, so that a sheet fits into memory.
const MAX_SIDE_PX: u32 = 640;
const IGNORED_PIXEL_COLOUR: [u8; 3] = [255; 3];

/// A sample on the sheet.
pub(super) struct Tile {
    /// Side by side, all of one size.
    pub(super) images: Vec<Drawing>,
    /// The sample's targets and other inputs, as text.
    pub(super) lines: Vec<String>,
    /// The sample's file path or index.
    pub(super) source: String,
}

/// Renders tiles and tracks the classes that appear in them.
pub(super) struct TilePainter<'a> {
    task: Task,
    dataset: &'a dyn Dataset,
    mean: Vec<f32>,
    std: Vec<f32>,
    /// The classes of the masks and boxes drawn so far.
    legend_classes: BTreeSet<usize>,
    has_ignored: bool,
    /// Classes whose names have characters that the font lacks.
    unrenderable_classes: BTreeSet<usize>,
}

impl<'a> TilePainter<'a> {
    /// For a classifier, `task` has no fields.
    pub(super) fn new(data: &DataSpec, task: Task, dataset: &'a dyn Dataset) -> Self {
        let (mean, std) = mean_and_std(dataset.shape(), &data.mean, &data.std);
        Self {
            task,
            dataset,
            mean,
            std,
            legend_classes: BTreeSet::new(),
            has_ignored: false,
            unrenderable_classes: BTreeSet::new(),
        }
    }

    /// Renders a batch that holds a single sample.
    pub(super) fn tile(&mut self, batch: &Batch) -> Tile {
        let index = batch.samples[0] as usize;
        let path = self.dataset.path(index);
        let mut tile = Tile {
            images: Vec::from_iter(
                (!self.task.without_image).then(|| self.draw_image(&batch.images)),
            ),
            lines: Vec::new(),
            source: path.map_or_else(
                || format!("sample {index}"),
                |path| path.display().to_string(),
            ),
        };
        if batch.skipped > 0 {
            tile.lines.push("broken, skipped".to_owned());
            return tile;
        }
        // A classifier's batch has no fields, only a label.
        if batch.fields.is_empty() && batch.labels[0] >= 0 {
            tile.lines.push(self.class_label(batch.labels[0] as usize));
        }
        let fields = Vec::from_iter(self.task.fields().cloned());
        for (field, values) in fields.iter().zip(&batch.fields) {
            self.add_field(field, values, &batch.images, &mut tile);
        }
        tile
    }

    fn add_field(&mut self, field: &Field, values: &[f32], image: &[f32], tile: &mut Tile) {
        // Fields that are pictures add an image and return. All others add a line of text.
        let text = match &field.kind {
            FieldKind::Image | FieldKind::View => return tile.images.push(self.draw_image(values)),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } => {
                // Draw the mask on a second copy, because its colours hide the image.
                let mut drawing = self.draw_image(image);
                self.draw_mask(&field.kind, values, &mut drawing);
                return tile.images.push(drawing);
            }
            FieldKind::Boxes { .. } => {
                // Draw the boxes on the tile's first image; the text is their number.
                let box_count = tile
                    .images
                    .first_mut()
                    .map(|drawing| self.draw_boxes(values, drawing));
                box_count.unwrap_or(0).to_string()
            }
            FieldKind::Class if values[0] == MISSING => "none".to_owned(),
            FieldKind::Class => self.class_label(values[0] as usize),
            FieldKind::Classes => {
                let classes = (0..values.len()).filter(|class| values[*class] > 0.0);
                Vec::from_iter(classes.map(|class| self.class_label(class))).join(", ")
            }
            FieldKind::Text { alphabet, .. } => task::decode(values, alphabet.as_deref()),
            FieldKind::Numbers { .. } => {
                let numbers = values.iter().filter(|value| !value.is_nan());
                Vec::from_iter(numbers.map(f32::to_string)).join(", ")
            }
        };
        tile.lines.push(format!("{}: {text}", field.name));
    }

    fn draw_image(&self, values: &[f32]) -> Drawing {
        let shape = self.dataset.shape();
        let sides = [shape.channels, shape.height, shape.width];
        let drawing = Drawing::from_normalised(values, sides, &self.mean, &self.std);
        let (width, height) = drawing.size();
        let longer = width.max(height);
        let side = (longer * (ENLARGED_SIDE_PX / longer).max(1)).min(MAX_SIDE_PX);
        let scaled = |length: u32| (length * side / longer).max(1);
        drawing.resized((scaled(width), scaled(height)))
    }

    fn draw_mask(&mut self, kind: &FieldKind, values: &[f32], drawing: &mut Drawing) {
        let is_class_mask = matches!(kind, FieldKind::Mask { .. });
        self.has_ignored |= values.contains(&MISSING);
        if is_class_mask {
            let labelled = values.iter().filter(|value| **value != MISSING);
            self.legend_classes
                .extend(labelled.map(|value| *value as usize));
        }
        drawing.overlay(values, self.dataset.shape().width, |value| match value {
            MISSING => Some(IGNORED_PIXEL_COLOUR),
            // In an instance mask, 0 is the background.
            0.0 if !is_class_mask => None,
            _ => Some(Drawing::colour(value as usize)),
        });
    }

    /// Returns the number of boxes drawn.
    fn draw_boxes(&mut self, values: &[f32], drawing: &mut Drawing) -> usize {
        let scale = f64::from(drawing.size().0) / self.dataset.shape().width as f64;
        for (edges, class) in Drawing::labelled_boxes(values) {
            let edges = edges.map(|edge| edge * scale);
            self.legend_classes.insert(class);
            drawing.draw_box(edges, class);
            drawing.label_box(&self.class_label(class), edges, class);
        }
        Drawing::labelled_boxes(values).count()
    }

    fn class_label(&mut self, class: usize) -> String {
        match self.dataset.class_names().get(class) {
            Some(name) if Drawing::can_write(name) => name.clone(),
            name => {
                // If the class has a name that the font can't draw, remember to print it later.
                self.unrenderable_classes.extend(name.map(|_| class));
                format!("class {class}")
            }
        }
    }

    /// Returns the label and colour of each class drawn so far.
    pub(super) fn legend(&mut self) -> Vec<(String, [u8; 3])> {
        let ignored = self
            .has_ignored
            .then(|| ("ignored".to_owned(), IGNORED_PIXEL_COLOUR));
        let classes = self.legend_classes.clone().into_iter();
        let entry = |class| (self.class_label(class), Drawing::colour(class));
        classes.map(entry).chain(ignored).collect()
    }

    /// Returns a line that names each class which the sheet shows only by number.
    pub(super) fn unrenderable_names(&self) -> Vec<String> {
        let names = self.dataset.class_names();
        let line = |class: &usize| format!("class {class} is {}", printable(&names[*class]));
        self.unrenderable_classes.iter().map(line).collect()
    }
}
