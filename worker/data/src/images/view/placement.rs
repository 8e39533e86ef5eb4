//! Masks, boxes and second images, cropped, scaled and moved together with their image.

use convoy_common::task::MISSING;

use super::{Decoded, Part, Rendered, View};
use crate::augment::{Canvas, crop_and_flip};
use crate::dataset::Pixels;
use crate::draws::Draws;

/// Where the pixels of an image went.
pub(in crate::images) struct Placement {
    /// Width and height of the image in its file.
    pub(in crate::images) source: (u32, u32),
    part: Part,
    canvas: Canvas,
}

impl View {
    /// What is seen of an image, plane by plane, and where it lies.
    pub(in crate::images) fn placed(
        &self,
        image: &Decoded,
        mut draws: Option<&mut Draws>,
    ) -> Result<(Pixels<'static>, Placement), String> {
        let source = image.size();
        let part = self.part(source, draws.as_deref_mut());
        let Rendered { mut canvas, floats } =
            self.render_decoded(image, part, draws.as_deref_mut())?;
        if let Some(draws) = draws {
            crop_and_flip(&mut canvas, &self.augment, draws);
        }
        let planes = self.finish(&canvas, floats);
        Ok((
            planes,
            Placement {
                source,
                part,
                canvas,
            },
        ))
    }

    /// The same part of a second image of any size. Its colours stay.
    pub(in crate::images) fn beside(
        &self,
        image: &Decoded,
        first: &Placement,
    ) -> Result<Pixels<'static>, String> {
        let span = |start: f64, length: f64, from: u32, to: u32| {
            let (factor, side) = (f64::from(to) / f64::from(from), f64::from(to));
            let start = (start * factor).floor().min(side - 1.0);
            (start, (length * factor).round().clamp(1.0, side - start))
        };
        let (mut part, (across, down)) = (first.part, first.source);
        (part.left, part.width) = span(part.left, part.width, across, image.size().0);
        (part.top, part.height) = span(part.top, part.height, down, image.size().1);
        let Rendered { mut canvas, floats } = self.render_decoded(image, part, None)?;
        if floats.is_some() {
            return Ok(self.finish(&first.canvas, floats));
        }
        first.canvas.repeat(canvas.pixels.as_chunks_mut().0, [0; 3]);
        Ok(self.finish(&canvas, None))
    }
}

impl Placement {
    /// Of a mask of the source's size, by the nearest pixel. What comes in from outside has no class.
    pub(in crate::images) fn mask(&self, mask: &[f32]) -> Vec<f32> {
        let nearest = |start: f64, length: f64, count: usize, side: u32| {
            let middle = move |place| start + (place as f64 + 0.5) * length / count as f64;
            (0..count).map(move |place| (middle(place) as usize).min(side as usize - 1))
        };
        let (part, (across, down)) = (self.part, self.source);
        let columns: Vec<usize> =
            nearest(part.left, part.width, self.canvas.width, across).collect();
        let mut values = Vec::with_capacity(self.canvas.width * self.canvas.height);
        for y in nearest(part.top, part.height, self.canvas.height, down) {
            values.extend(columns.iter().map(|x| mask[y * across as usize + x]));
        }
        self.canvas.repeat(&mut values, MISSING);
        values
    }

    /// Of a box in pixels of the source; none if nothing of it is seen.
    pub(in crate::images) fn edges(
        &self,
        [left, top, right, bottom]: [f64; 4],
    ) -> Option<[f64; 4]> {
        let x = |x: f64| (x - self.part.left) * self.canvas.width as f64 / self.part.width;
        let y = |y: f64| (y - self.part.top) * self.canvas.height as f64 / self.part.height;
        self.canvas.follow([x(left), y(top), x(right), y(bottom)])
    }
}
