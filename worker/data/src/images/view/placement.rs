//! Records how an image was cropped, scaled and moved (its *placement*), and applies the same
//! transform to its masks, boxes and paired images.

use std::rc::Rc;

use convoy_common::task::MISSING;

use super::tile::{Tile, nearest_indexes, paste};
use super::{CropRect, DecodedImage, RenderedTiles, View};
use crate::augment::{Canvas, crop_and_flip};
use crate::dataset::Pixels;
use crate::sample_rng::SampleRng;

/// The geometric transform from an original image to the network's input.
pub(in crate::images) struct Placement {
    /// Width and height of the original image.
    pub(in crate::images) source: (u32, u32),
    tile: Tile,
    /// Records the augmentations that moved pixels after scaling. The images of a mosaic share it.
    canvas: Rc<Canvas>,
}

impl View {
    /// Renders an image, and returns its planar pixels and its placement.
    pub(in crate::images) fn render_placed(
        &self,
        image: &DecodedImage,
        mut rng: Option<&mut SampleRng>,
    ) -> Result<(Pixels<'static>, Placement), String> {
        let tile = self.tile(image.size(), rng.as_deref_mut());
        let (pixels, [placement]) = self.compose([(image, tile)], rng)?;
        Ok((pixels, placement))
    }

    /// Randomly decides whether a training sample becomes a mosaic.
    pub(in crate::images) fn wants_mosaic(&self, rng: &mut SampleRng) -> bool {
        rng.chance(self.augment.mosaic)
    }

    /// Like [`View::render_placed`], for the four images of a mosaic.
    pub(in crate::images) fn mosaic(
        &self,
        images: [&DecodedImage; 4],
        rng: &mut SampleRng,
    ) -> Result<(Pixels<'static>, [Placement; 4]), String> {
        let tiles = self.mosaic_tiles(images.map(DecodedImage::size), rng);
        self.compose(
            [0, 1, 2, 3].map(|index| (images[index], tiles[index])),
            Some(rng),
        )
    }

    fn compose<const N: usize>(
        &self,
        tiles: [(&DecodedImage, Tile); N],
        mut rng: Option<&mut SampleRng>,
    ) -> Result<(Pixels<'static>, [Placement; N]), String> {
        let RenderedTiles { mut canvas, floats } = self.render_tiles(&tiles, rng.as_deref_mut())?;
        if let Some(rng) = rng {
            crop_and_flip(&mut canvas, &self.augment, rng);
        }
        let (planes, canvas) = (self.finish(&canvas, floats), Rc::new(canvas));
        let placements = tiles.map(|(image, tile)| Placement {
            source: image.size(),
            tile,
            canvas: Rc::clone(&canvas),
        });
        Ok((planes, placements))
    }

    /// Renders a second image of any size with the first image's `placement`, without colour
    /// augmentation.
    pub(in crate::images) fn render_paired(
        &self,
        image: &DecodedImage,
        placement: &Placement,
    ) -> Result<Pixels<'static>, String> {
        // Scales one axis of the crop from the first image's size (`from`) to this image's (`to`).
        let span = |start: f64, length: f64, from: u32, to: u32| {
            let (factor, side) = (f64::from(to) / f64::from(from), f64::from(to));
            let start = (start * factor).floor().min(side - 1.0);
            (start, (length * factor).round().clamp(1.0, side - start))
        };
        let (mut crop, (src_width, src_height)) = (placement.tile.crop, placement.source);
        (crop.left, crop.width) = span(crop.left, crop.width, src_width, image.size().0);
        (crop.top, crop.height) = span(crop.top, crop.height, src_height, image.size().1);
        let tile = Tile {
            crop,
            ..placement.tile
        };
        let RenderedTiles { mut canvas, floats } = self.render_tiles(&[(image, tile)], None)?;
        // Replay the first image's geometric augmentations. `finish` does that for floats; 8-bit
        // pixels are transformed here.
        if floats.is_some() {
            return Ok(self.finish(&placement.canvas, floats));
        }
        placement
            .canvas
            .transform_mask(canvas.pixels.as_chunks_mut().0, [0; 3]);
        Ok(self.finish(&canvas, None))
    }
}

impl Placement {
    pub(in crate::images) fn identity(source: (u32, u32)) -> Self {
        Self {
            source,
            tile: Tile::filling(CropRect::whole(source), source),
            canvas: Rc::new(Canvas::black(source)),
        }
    }

    /// Transforms a mask of the source's size by nearest-neighbour sampling. Padding has no class.
    pub(in crate::images) fn transform_mask(&self, mask: &[f32]) -> Vec<f32> {
        let Tile { crop, window, .. } = self.tile;
        let (src_width, src_height) = (self.source.0 as usize, self.source.1 as usize);
        let columns = nearest_indexes(crop.left, crop.width, window.width);
        let columns = Vec::from_iter(columns.map(|x| x.min(src_width - 1)));
        let mut visible = Vec::with_capacity(columns.len() * window.height as usize);
        for y in nearest_indexes(crop.top, crop.height, window.height) {
            visible.extend(
                columns
                    .iter()
                    .map(|x| mask[y.min(src_height - 1) * src_width + x]),
            );
        }
        let mut values = vec![MISSING; self.canvas.width * self.canvas.height];
        paste(&visible, window, &mut values, self.canvas.width);
        self.canvas.transform_mask(&mut values, MISSING);
        values
    }

    /// Transforms a box given in source pixels. Returns `None` if too little of it stays visible.
    pub(in crate::images) fn transform_box(&self, edges: [f64; 4]) -> Option<[f64; 4]> {
        let Tile {
            crop,
            window,
            min_visible,
        } = self.tile;
        // For x and then y: the image's side, the crop's start and length, and the window's offset
        // and length.
        let axes = [
            (
                self.source.0,
                crop.left,
                crop.width,
                window.left,
                window.width,
            ),
            (
                self.source.1,
                crop.top,
                crop.height,
                window.top,
                window.height,
            ),
        ];
        // Each edge in input coordinates, before and after clipping to the window.
        let pairs = [0, 1, 2, 3].map(|edge| {
            let (side, start, length, offset, count) = axes[edge % 2];
            let [side, offset, count] = [side, offset, count].map(f64::from);
            let scaled = (edges[edge].clamp(0.0, side) - start) * count / length;
            (offset + scaled, offset + scaled.clamp(0.0, count))
        });
        let (unclipped, visible) = (pairs.map(|edge| edge.0), pairs.map(|edge| edge.1));
        let area = |[left, top, right, bottom]: [f64; 4]| (right - left) * (bottom - top);
        let is_visible = area(visible) >= min_visible * area(unclipped);
        self.canvas.transform_box(visible).filter(|_| is_visible)
    }
}
