//! Masks, boxes and second images, cropped, scaled and moved together with their image.

use std::rc::Rc;

use convoy_common::task::MISSING;

use super::tile::{Tile, nearest, paste};
use super::{Decoded, Part, Rendered, View};
use crate::augment::{Canvas, crop_and_flip};
use crate::dataset::Pixels;
use crate::draws::Draws;

/// Where the pixels of an image went.
pub(in crate::images) struct Placement {
    /// Width and height of the image in its file.
    pub(in crate::images) source: (u32, u32),
    tile: Tile,
    /// The images of a mosaic share it.
    canvas: Rc<Canvas>,
}

impl View {
    /// What is seen of an image, plane by plane, and where it lies.
    pub(in crate::images) fn placed(
        &self,
        image: &Decoded,
        mut draws: Option<&mut Draws>,
    ) -> Result<(Pixels<'static>, Placement), String> {
        let tile = self.tile(image.size(), draws.as_deref_mut());
        let (pixels, [placement]) = self.composed([(image, tile)], draws)?;
        Ok((pixels, placement))
    }

    /// Draws whether a training sample becomes a mosaic.
    pub(in crate::images) fn wants_mosaic(&self, draws: &mut Draws) -> bool {
        draws.chance(self.augment.mosaic)
    }

    /// As [`View::placed`], for the four images of a mosaic.
    pub(in crate::images) fn mosaic(
        &self,
        images: [&Decoded; 4],
        draws: &mut Draws,
    ) -> Result<(Pixels<'static>, [Placement; 4]), String> {
        let tiles = self.mosaic_tiles(images.map(Decoded::size), draws);
        self.composed(
            [0, 1, 2, 3].map(|index| (images[index], tiles[index])),
            Some(draws),
        )
    }

    fn composed<const N: usize>(
        &self,
        tiles: [(&Decoded, Tile); N],
        mut draws: Option<&mut Draws>,
    ) -> Result<(Pixels<'static>, [Placement; N]), String> {
        let Rendered { mut canvas, floats } = self.render_tiles(&tiles, draws.as_deref_mut())?;
        if let Some(draws) = draws {
            crop_and_flip(&mut canvas, &self.augment, draws);
        }
        let (planes, canvas) = (self.finish(&canvas, floats), Rc::new(canvas));
        let placements = tiles.map(|(image, tile)| Placement {
            source: image.size(),
            tile,
            canvas: Rc::clone(&canvas),
        });
        Ok((planes, placements))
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
        let (mut part, (across, down)) = (first.tile.part, first.source);
        (part.left, part.width) = span(part.left, part.width, across, image.size().0);
        (part.top, part.height) = span(part.top, part.height, down, image.size().1);
        let tile = Tile { part, ..first.tile };
        let Rendered { mut canvas, floats } = self.render_tiles(&[(image, tile)], None)?;
        if floats.is_some() {
            return Ok(self.finish(&first.canvas, floats));
        }
        first.canvas.repeat(canvas.pixels.as_chunks_mut().0, [0; 3]);
        Ok(self.finish(&canvas, None))
    }
}

impl Placement {
    /// Of an image that stays as it is in its file.
    pub(in crate::images) fn unchanged(source: (u32, u32)) -> Self {
        Self {
            source,
            tile: Tile::filling(Part::whole(source), source),
            canvas: Rc::new(Canvas::black(source)),
        }
    }

    /// Of a mask of the source's size, by the nearest pixel. What comes in from outside has no class.
    pub(in crate::images) fn mask(&self, mask: &[f32]) -> Vec<f32> {
        let Tile { part, window, .. } = self.tile;
        let (across, down) = (self.source.0 as usize, self.source.1 as usize);
        let columns = nearest(part.left, part.width, window.width);
        let columns = Vec::from_iter(columns.map(|x| x.min(across - 1)));
        let mut seen = Vec::with_capacity(columns.len() * window.height as usize);
        for y in nearest(part.top, part.height, window.height) {
            seen.extend(columns.iter().map(|x| mask[y.min(down - 1) * across + x]));
        }
        let mut values = vec![MISSING; self.canvas.width * self.canvas.height];
        paste(&seen, window, &mut values, self.canvas.width);
        self.canvas.repeat(&mut values, MISSING);
        values
    }

    /// Of a box in pixels of the source; none if too little of it is seen.
    pub(in crate::images) fn edges(&self, edges: [f64; 4]) -> Option<[f64; 4]> {
        let Tile {
            part,
            window,
            min_visible,
        } = self.tile;
        let axes = [
            (
                self.source.0,
                part.left,
                part.width,
                window.left,
                window.width,
            ),
            (
                self.source.1,
                part.top,
                part.height,
                window.top,
                window.height,
            ),
        ];
        let both = [0, 1, 2, 3].map(|edge| {
            let (side, start, length, offset, count) = axes[edge % 2];
            let [side, offset, count] = [side, offset, count].map(f64::from);
            let scaled = (edges[edge].clamp(0.0, side) - start) * count / length;
            (offset + scaled, offset + scaled.clamp(0.0, count))
        });
        let (whole, seen) = (both.map(|edge| edge.0), both.map(|edge| edge.1));
        let area = |[left, top, right, bottom]: [f64; 4]| (right - left) * (bottom - top);
        let is_visible = area(seen) >= min_visible * area(whole);
        self.canvas.follow(seen).filter(|_| is_visible)
    }
}
