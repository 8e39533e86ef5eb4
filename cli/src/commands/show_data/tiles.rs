//! One sample as pictures and lines of text.

use std::collections::BTreeSet;

use convoy_cli::formatting::printable;
use convoy_common::spec::DataSpec;
use convoy_common::task::{self, BOX_VALUES, Field, FieldKind, MISSING, Task};
use convoy_data::{Batch, Dataset, Drawing, mean_and_std};

/// Images are enlarged by a whole factor up to this longer side.
const ENLARGED_SIDE_PX: u32 = 256;
/// Larger images are reduced to this longer side, so that a sheet fits into memory.
const MAX_SIDE_PX: u32 = 640;
/// Of pixels that a mask ignores.
const IGNORED: [u8; 3] = [255; 3];

/// A sample on the sheet.
pub(super) struct Tile {
    /// Side by side, all of one size.
    pub(super) pictures: Vec<Drawing>,
    /// Its targets and other inputs.
    pub(super) lines: Vec<String>,
    /// Its file, or its number.
    pub(super) source: String,
}

/// Makes tiles, and remembers which classes they show.
pub(super) struct Painter<'a> {
    task: Task,
    dataset: &'a dyn Dataset,
    mean: Vec<f32>,
    std: Vec<f32>,
    /// Classes of masks and boxes.
    coloured: BTreeSet<usize>,
    has_ignored: bool,
    /// Classes whose names the font lacks.
    unwritable: BTreeSet<usize>,
}

impl<'a> Painter<'a> {
    /// The task of a classifier has no fields here.
    pub(super) fn new(data: &DataSpec, task: Task, dataset: &'a dyn Dataset) -> Self {
        let (mean, std) = mean_and_std(dataset.shape(), &data.mean, &data.std);
        Self {
            task,
            dataset,
            mean,
            std,
            coloured: BTreeSet::new(),
            has_ignored: false,
            unwritable: BTreeSet::new(),
        }
    }

    /// Of a batch of one sample.
    pub(super) fn tile(&mut self, batch: &Batch) -> Tile {
        let index = batch.samples[0] as usize;
        let path = self.dataset.path(index);
        let mut tile = Tile {
            pictures: Vec::from_iter(
                (!self.task.without_image).then(|| self.picture(&batch.images)),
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
        if batch.fields.is_empty() && batch.labels[0] >= 0 {
            tile.lines.push(self.name(batch.labels[0] as usize));
        }
        let fields = Vec::from_iter(self.task.fields().cloned());
        for (field, values) in fields.iter().zip(&batch.fields) {
            self.add(field, values, &batch.images, &mut tile);
        }
        tile
    }

    fn add(&mut self, field: &Field, values: &[f32], image: &[f32], tile: &mut Tile) {
        let text = match &field.kind {
            FieldKind::Image | FieldKind::View => return tile.pictures.push(self.picture(values)),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } => {
                // Beside the image, which the colours would hide.
                let mut picture = self.picture(image);
                self.mask(&field.kind, values, &mut picture);
                return tile.pictures.push(picture);
            }
            FieldKind::Boxes { .. } => {
                let drawn = tile
                    .pictures
                    .first_mut()
                    .map(|picture| self.boxes(values, picture));
                drawn.unwrap_or(0).to_string()
            }
            FieldKind::Class if values[0] == MISSING => "none".to_owned(),
            FieldKind::Class => self.name(values[0] as usize),
            FieldKind::Classes => {
                let classes = (0..values.len()).filter(|class| values[*class] > 0.0);
                Vec::from_iter(classes.map(|class| self.name(class))).join(", ")
            }
            FieldKind::Text { alphabet, .. } => task::decode(values, alphabet.as_deref()),
            FieldKind::Numbers { .. } => {
                let numbers = values.iter().filter(|value| !value.is_nan());
                Vec::from_iter(numbers.map(f32::to_string)).join(", ")
            }
        };
        tile.lines.push(format!("{}: {text}", field.name));
    }

    fn picture(&self, values: &[f32]) -> Drawing {
        let shape = self.dataset.shape();
        let sides = [shape.channels, shape.height, shape.width];
        let drawing = Drawing::from_normalised(values, sides, &self.mean, &self.std);
        let (width, height) = drawing.size();
        let longer = width.max(height);
        let side = (longer * (ENLARGED_SIDE_PX / longer).max(1)).min(MAX_SIDE_PX);
        let scaled = |length: u32| (length * side / longer).max(1);
        drawing.resized((scaled(width), scaled(height)))
    }

    fn mask(&mut self, kind: &FieldKind, values: &[f32], picture: &mut Drawing) {
        let is_of_classes = matches!(kind, FieldKind::Mask { .. });
        self.has_ignored |= values.contains(&MISSING);
        if is_of_classes {
            let known = values.iter().filter(|value| **value != MISSING);
            self.coloured.extend(known.map(|value| *value as usize));
        }
        picture.overlay(values, self.dataset.shape().width, |value| match value {
            MISSING => Some(IGNORED),
            0.0 if !is_of_classes => None,
            _ => Some(Drawing::colour(value as usize)),
        });
    }

    /// Returns how many there are.
    fn boxes(&mut self, values: &[f32], picture: &mut Drawing) -> usize {
        let scale = f64::from(picture.size().0) / self.dataset.shape().width as f64;
        let (rows, _) = values.as_chunks::<BOX_VALUES>();
        let rows = rows.iter().filter(|row| row[4] != MISSING);
        for &[edges @ .., class, _] in rows.clone() {
            let (edges, class) = (edges.map(|edge| f64::from(edge) * scale), class as usize);
            self.coloured.insert(class);
            picture.draw_box(edges, class);
            picture.label_box(&self.name(class), edges, class);
        }
        rows.count()
    }

    fn name(&mut self, class: usize) -> String {
        match self.dataset.class_names().get(class) {
            Some(name) if Drawing::can_write(name) => name.clone(),
            name => {
                self.unwritable.extend(name.map(|_| class));
                format!("class {class}")
            }
        }
    }

    /// The colours of all tiles so far, with what they stand for.
    pub(super) fn legend(&mut self) -> Vec<(String, [u8; 3])> {
        let ignored = self.has_ignored.then(|| ("ignored".to_owned(), IGNORED));
        let classes = self.coloured.clone().into_iter();
        let entry = |class| (self.name(class), Drawing::colour(class));
        classes.map(entry).chain(ignored).collect()
    }

    /// A line for each class that the sheet shows by its number.
    pub(super) fn unwritable_names(&self) -> Vec<String> {
        let names = self.dataset.class_names();
        let line = |class: &usize| format!("class {class} is {}", printable(&names[*class]));
        self.unwritable.iter().map(line).collect()
    }
}
