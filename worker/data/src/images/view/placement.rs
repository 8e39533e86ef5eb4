//! Masks, boxes and second images, cropped, scaled and moved together with their image.

use convoy_common::task::MISSING;
use image::RgbImage;

use super::{Part, View};
use crate::draws::Draws;
use crate::images::changes;
use crate::images::geometry::Frame;

/// Where the pixels of an image went.
pub(in crate::images) struct Placement {
    /// Width and height of the image in its file.
    pub(in crate::images) source: (u32, u32),
    part: Part,
    frame: Frame,
}

impl View {
    /// What is seen of an image, plane by plane, and where it lies.
    pub(in crate::images) fn placed(
        &self,
        image: &RgbImage,
        mut draws: Option<&mut Draws>,
    ) -> Result<(Vec<u8>, Placement), String> {
        let (source, mut frame) = (image.dimensions(), self.frame());
        let part = self.part(source, draws.as_deref_mut());
        let mut pixels = self.scaled(image, part)?;
        if let Some(draws) = draws {
            changes::apply(&mut pixels, &mut frame, &self.changes, draws);
            changes::place(&mut pixels, &mut frame, &self.changes, draws);
        }
        Ok((
            self.planes(&pixels),
            Placement {
                source,
                part,
                frame,
            },
        ))
    }

    /// The same part of a second image of any size. Its colours stay.
    pub(in crate::images) fn beside(
        &self,
        image: &RgbImage,
        first: &Placement,
    ) -> Result<Vec<u8>, String> {
        let span = |start: f64, length: f64, from: u32, to: u32| {
            let (factor, side) = (f64::from(to) / f64::from(from), f64::from(to));
            let start = (start * factor).floor().min(side - 1.0);
            (start, (length * factor).round().clamp(1.0, side - start))
        };
        let (left, width) = span(
            first.part.left,
            first.part.width,
            first.source.0,
            image.width(),
        );
        let (top, height) = span(
            first.part.top,
            first.part.height,
            first.source.1,
            image.height(),
        );
        let mut pixels = self.scaled(
            image,
            Part {
                left,
                top,
                width,
                height,
            },
        )?;
        first.frame.repeat(pixels.as_chunks_mut().0, [0; 3]);
        Ok(self.planes(&pixels))
    }
}

impl Placement {
    /// Of a mask of the source's size, by the nearest pixel. What comes in from outside has no class.
    pub(in crate::images) fn mask(&self, mask: &[f32]) -> Vec<f32> {
        let nearest = |start: f64, length: f64, count: usize, side: u32| {
            let middle = move |place| start + (place as f64 + 0.5) * length / count as f64;
            (0..count).map(move |place| (middle(place) as usize).min(side as usize - 1))
        };
        let (
            Part {
                left,
                top,
                width,
                height,
            },
            (across, down),
        ) = (self.part, self.source);
        let columns: Vec<usize> = nearest(left, width, self.frame.width, across).collect();
        let mut values = Vec::with_capacity(self.frame.width * self.frame.height);
        for y in nearest(top, height, self.frame.height, down) {
            values.extend(columns.iter().map(|x| mask[y * across as usize + x]));
        }
        self.frame.repeat(&mut values, MISSING);
        values
    }

    /// Of a box in pixels of the source; none if nothing of it is seen.
    pub(in crate::images) fn edges(
        &self,
        [left, top, right, bottom]: [f64; 4],
    ) -> Option<[f64; 4]> {
        let x = |x: f64| (x - self.part.left) * self.frame.width as f64 / self.part.width;
        let y = |y: f64| (y - self.part.top) * self.frame.height as f64 / self.part.height;
        self.frame.follow([x(left), y(top), x(right), y(bottom)])
    }
}
