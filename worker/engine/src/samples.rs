//! Describes training samples for diagnostic reports: each sample's file name, and a picture with
//! its boxes and masks. Covers datasets that are opened by Convoy's built-in readers.

use convoy_common::task::{FieldKind, Task};
use convoy_data::{Batch, Drawing};
use convoy_replay::inspection::{InspectedSample, SampleDescription};
use convoy_replay::picture::Picture;

use crate::Readers;

impl Readers {
    /// Describes a training sample. One that can't be read has no picture.
    pub fn describe_sample(&self, index: u64, with_picture: bool) -> SampleDescription {
        let path = self.splits.train.path(index as usize);
        SampleDescription {
            index,
            file: path.map(|path| path.display().to_string()),
            picture: with_picture.then(|| self.draw(index as usize)).flatten(),
        }
    }

    /// Draws the boxes and masks of `batch` onto the pictures of `samples`, which must be in batch
    /// order. These are the boxes and masks after augmentation.
    pub fn annotate(&self, batch: &Batch, samples: &mut [InspectedSample]) {
        if let Some(task) = &self.task {
            annotate_rows(task, &batch.fields, samples);
        }
    }

    /// The image without augmentation, with its masks and boxes.
    fn draw(&self, index: usize) -> Option<Picture> {
        let sample = self.splits.train.get(index, None).ok()?;
        let shape = self.splits.train.shape();
        let pixels = Vec::from_iter(sample.pixels.to_bytes().iter().copied().map(f32::from));
        let sides = [shape.channels, shape.height, shape.width];
        let mut picture = Picture::from_planes(&pixels, sides)?;
        for (field, values) in self.task.iter().flat_map(Task::fields).zip(&sample.fields) {
            add_field(&mut picture, &field.kind, values);
        }
        Some(picture)
    }
}

/// Draws each sample's targets onto its picture. Each entry of `fields` holds one field's values
/// for all samples, concatenated.
fn annotate_rows(task: &Task, fields: &[Vec<f32>], samples: &mut [InspectedSample]) {
    for (field, values) in task.fields().zip(fields) {
        let rows = values.chunks(task.value_count(&field.kind).max(1));
        for (sample, row) in samples.iter_mut().zip(rows) {
            if let Some(picture) = &mut sample.description.picture {
                add_field(picture, &field.kind, row);
            }
        }
    }
}

fn add_field(picture: &mut Picture, kind: &FieldKind, values: &[f32]) {
    match kind {
        FieldKind::Mask { .. } => picture.add_class_mask(values, Drawing::mask_colour),
        FieldKind::Instances { .. } => picture.add_mask(values, Drawing::mask_colour),
        FieldKind::Boxes { .. } => picture.add_boxes(Drawing::labelled_boxes(values)),
        FieldKind::Class
        | FieldKind::Classes
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => {}
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::task::{Field, MISSING};

    use super::*;

    #[test]
    fn each_sample_of_a_batch_gets_its_own_boxes_and_mask() {
        let field = |kind| Field {
            name: String::new(),
            kind,
        };
        let boxes = FieldKind::Boxes {
            length: 1,
            nms_iou: 0.5,
        };
        let task = Task {
            images: [1, 2, 2],
            targets: vec![field(boxes), field(FieldKind::Mask { ignore: None })],
            ..Task::default()
        };
        let mut sample = InspectedSample::default();
        sample.description.picture = Picture::from_planes(&[0.0; 4], task.images);
        let mut samples = [sample.clone(), sample];
        let boxes = [[MISSING; 6], [1.0, 0.0, 2.0, 1.0, 3.0, 0.0]].concat();
        let masks = [[0.0, 2.0, 2.0, MISSING], [0.0; 4]].concat();

        annotate_rows(&task, &[boxes, masks], &mut samples);

        let [first, second] = samples.map(|sample| sample.description.picture.unwrap());
        assert!(first.boxes().is_empty());
        assert_eq!(Vec::from_iter(first.mask_classes()), [2]);
        assert_eq!(second.boxes()[0].edges, [0.5, 0.0, 1.0, 0.5]);
        assert_eq!(second.boxes()[0].class, 3);
        assert_eq!(second.mask_urls().count(), 0);
    }
}
