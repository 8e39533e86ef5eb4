//! Saves predicted masks as PNG files, and labels their regions in a drawing.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use png::{BitDepth, ColorType, Encoder};

use super::Drawing;
use crate::images::error::ImagesError;

/// Writes `mask` as an indexed PNG with the drawing palette, or as 16-bit greyscale if a value
/// exceeds 255.
///
/// # Errors
/// If a value exceeds 65,535, or the write fails.
pub fn save_mask(
    mask: &[f32],
    (width, height): (u32, u32),
    path: &Path,
) -> Result<(), ImagesError> {
    let largest = mask.iter().copied().fold(0.0, f32::max) as usize;
    convoy_files::replace(path, |writer| {
        if largest > u16::MAX.into() {
            return Err(io::Error::other(format!(
                "the mask contains the value {largest}, but a PNG file can't store values above 65535"
            )));
        }
        let mut encoder = Encoder::new(writer, width, height);
        let bytes: Vec<u8> = if largest > u8::MAX.into() {
            encoder.set_depth(BitDepth::Sixteen);
            mask.iter()
                .flat_map(|number| (*number as u16).to_be_bytes())
                .collect()
        } else {
            let colours = (1..=u8::MAX.into()).flat_map(Drawing::colour);
            encoder.set_color(ColorType::Indexed);
            encoder.set_palette(Vec::from_iter([0; 3].into_iter().chain(colours)));
            mask.iter().map(|number| *number as u8).collect()
        };
        let mut image = encoder.write_header()?;
        image.write_image_data(&bytes)?;
        Ok(image.finish()?)
    })?;
    Ok(())
}

impl Drawing {
    /// Writes the name of each class except 0 at its longest horizontal run. `mask` must have the
    /// drawing's size.
    pub fn label_regions(&mut self, mask: &[f32], name: impl Fn(usize) -> String) {
        // Maps each class to the `(length, (x, y))` of its longest run.
        let mut longest = BTreeMap::<usize, (usize, (usize, usize))>::new();
        for (y, row) in mask.chunks_exact(self.0.width() as usize).enumerate() {
            let mut x = 0;
            for run in row.chunk_by(|previous, next| previous == next) {
                let best = longest.entry(run[0] as usize).or_default();
                if run.len() > best.0 {
                    *best = (run.len(), (x, y));
                }
                x += run.len();
            }
        }
        let max_top = self.0.height().saturating_sub(Self::CHARACTER_PX.1);
        for (class, (_, (x, y))) in longest.range(1..) {
            let corner = (*x as u32, max_top.min(*y as u32));
            self.draw_tag(&name(*class), corner, Self::colour(*class));
        }
    }
}
