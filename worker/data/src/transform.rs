//! From bytes to normalised floats by lookup tables, with `crop_padding` and `flip` in the same
//! pass. For small images that need no other augmentation, this pass is all the work there is.

mod interleaving;
#[cfg(test)]
mod tests;

use convoy_common::ids::StepIndex;
use convoy_common::spec::AugmentSpec;

use self::interleaving::Interleaving;
use crate::dataset::{ImageShape, Pixels};
use crate::draws::Draws;
use crate::error::DataError;
use crate::normalisation;
use crate::stored::StoredImages;

/// Keeps the draws apart from whatever else is drawn from the job's seed; the value means nothing.
const PLACEMENT: u64 = 0xa06f_3a7c_5b19_d2e4;

/// In which order the values of a batch of images lie in memory; which values they are is the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Image by image, in it plane by plane, row by row: PyTorch's contiguous format.
    #[default]
    Nchw,
    /// Image by image, in it row by row, in it pixel by pixel with the channels side by side: PyTorch's channels_last
    /// format, strides `[H * W * C, 1, W * C, C]` for the dimensions N, C, H, W.
    Nhwc,
}

/// Normalisation, and for training the random changes.
///
/// What happens to an image depends on the job's seed, the step and the position in the epoch, on nothing else.
#[derive(Clone, Debug)]
pub struct Transform {
    shape: ImageShape,
    /// Per channel, the float that each byte becomes.
    tables: Vec<[f32; 256]>,
    /// Per channel, mean and standard deviation.
    scales: Vec<(f32, f32)>,
    augmentation: Option<Augmentation>,
    layout: Layout,
    /// Whether batches hold images as they are stored.
    leaves_the_rest: bool,
}

#[derive(Clone, Copy, Debug)]
struct Augmentation {
    seed: u64,
    padding: usize,
    flip: bool,
}

/// Where an image ends up. The crop is shifted first, then mirrored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Placement {
    /// Rows by which the crop lies below the image, negative for above.
    down: isize,
    /// Columns by which the crop lies to the right of the image.
    right: isize,
    mirrored: bool,
}

impl Transform {
    /// For training images: `(pixel / 255 - mean) / std` per channel after a random crop and a random flip as `augment` says.
    /// The padding around the image is black (0), so that it is normalised like any black pixel.
    ///
    /// # Errors
    /// If `mean` and `std` don't have a usable value for each channel, or if a crop could miss the image.
    pub fn training(
        shape: ImageShape,
        mean: &[f32],
        std: &[f32],
        augment: &AugmentSpec,
        seed: u64,
    ) -> Result<Self, DataError> {
        let padding = augment.crop_padding as usize;
        if padding > 0 && padding >= shape.height.min(shape.width) {
            return Err(DataError::CropMissesImage {
                padding: augment.crop_padding,
                shape,
            });
        }
        let augmentation = Augmentation {
            seed,
            padding,
            flip: augment.flip,
        };
        let changes_something = padding > 0 || augment.flip;
        Ok(Self {
            augmentation: changes_something.then_some(augmentation),
            ..Self::evaluation(shape, mean, std)?
        })
    }

    /// For test images: normalisation alone.
    ///
    /// # Errors
    /// If `mean` and `std` don't have a usable value for each channel.
    pub fn evaluation(shape: ImageShape, mean: &[f32], std: &[f32]) -> Result<Self, DataError> {
        let (mean, std) = normalisation::mean_and_std(shape, mean, std);
        Ok(Self {
            shape,
            tables: normalisation::tables(shape, &mean, &std)?,
            scales: mean.into_iter().zip(std).collect(),
            augmentation: None,
            layout: Layout::Nchw,
            leaves_the_rest: false,
        })
    }

    /// The same values in another order.
    #[must_use]
    pub fn in_layout(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    /// Batches are to hold images as they are stored, with what is to be done to them: a GPU has better hands for it.
    #[must_use]
    pub fn left_to_a_gpu(self) -> Self {
        Self {
            leaves_the_rest: true,
            ..self
        }
    }

    /// See [`Transform::left_to_a_gpu`].
    pub(crate) fn is_left_to_a_gpu(&self) -> bool {
        self.leaves_the_rest
    }

    /// Room for images that are left to a GPU.
    #[must_use]
    pub fn stored(&self) -> StoredImages {
        StoredImages {
            tables: self.tables.iter().flatten().copied().collect(),
            ..StoredImages::default()
        }
    }

    /// Adds an image and what [`Transform::apply`] would do to it.
    pub fn store(&self, pixels: &[u8], step: StepIndex, position: u64, into: &mut StoredImages) {
        let Placement {
            down,
            right,
            mirrored,
        } = self.placement(step, position);
        into.pixels.extend_from_slice(pixels);
        into.placements
            .extend([down as i64, right as i64, i64::from(mirrored)]);
    }

    /// Shape of the images it takes and gives.
    #[must_use]
    pub fn shape(&self) -> ImageShape {
        self.shape
    }

    /// How it lays out the values of an image.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Writes the image made from `pixels` at `position` of the epoch, in the job's step `step`.
    ///
    /// # Panics
    /// If `pixels` or `image` is not as long as the shape says: an error of the caller.
    pub fn apply(&self, pixels: &[u8], step: StepIndex, position: u64, image: &mut [f32]) {
        assert_eq!(
            pixels.len(),
            self.shape.values(),
            "stored pixels of an image of {}",
            self.shape
        );
        assert_eq!(
            image.len(),
            self.shape.values(),
            "values of an image of {}",
            self.shape
        );
        let placement = self.placement(step, position);
        let plane = self.shape.height * self.shape.width;
        let planes = pixels.chunks_exact(plane).zip(&self.tables);
        match self.layout {
            Layout::Nchw => {
                for ((from, table), to) in planes.zip(image.chunks_exact_mut(plane)) {
                    self.place(from, placement, table, to, Interleaving::PLANAR);
                }
            }
            Layout::Nhwc
                if self.shape.channels == 3 && (placement.down, placement.right) == (0, 0) =>
            {
                self.interleave_rgb(pixels, placement.mirrored, image);
            }
            Layout::Nhwc => {
                let of = self.shape.channels;
                for (channel, (from, table)) in planes.enumerate() {
                    self.place(from, placement, table, image, Interleaving { channel, of });
                }
            }
        }
    }

    /// As [`Transform::apply`], for bytes and floats.
    ///
    /// # Panics
    /// As there.
    pub fn apply_to(&self, pixels: &Pixels<'_>, step: StepIndex, position: u64, image: &mut [f32]) {
        let floats = match pixels {
            Pixels::Bytes(bytes) => return self.apply(bytes, step, position, image),
            Pixels::Floats(floats) => floats,
        };
        let shape = self.shape;
        let ImageShape {
            channels,
            height,
            width,
        } = shape;
        assert_eq!(
            [floats.len(), image.len()],
            [shape.values(); 2],
            "values of an image of {shape}"
        );
        let Placement {
            down,
            right,
            mirrored,
        } = self.placement(step, position);
        let planes = floats.chunks_exact(height * width).zip(&self.scales);
        for (channel, (plane, (mean, std))) in planes.enumerate() {
            let (start, stride) = match self.layout {
                Layout::Nchw => (channel * plane.len(), 1),
                Layout::Nhwc => (channel, channels),
            };
            for y in 0..height {
                let source_y = y.checked_add_signed(down).filter(|y| *y < height);
                let row = source_y.map_or(&[][..], |y| &plane[y * width..][..width]);
                for x in 0..width {
                    let column = if mirrored { width - 1 - x } else { x };
                    let value = column.checked_add_signed(right).and_then(|x| row.get(x));
                    image[start + (y * width + x) * stride] = (value.unwrap_or(&0.0) - mean) / std;
                }
            }
        }
    }

    /// One image, normalised and not augmented, for a transform made by [`Transform::evaluation`].
    pub(crate) fn normalised(&self, pixels: &Pixels<'_>) -> Vec<f32> {
        let mut values = vec![0.0; pixels.len()];
        self.apply_to(pixels, StepIndex(0), 0, &mut values);
        values
    }

    fn placement(&self, step: StepIndex, position: u64) -> Placement {
        let Some(Augmentation {
            seed,
            padding,
            flip,
        }) = self.augmentation
        else {
            return Placement::default();
        };
        // All three are always drawn, so that one setting never changes what another draws.
        let mut draws = Draws::of(PLACEMENT, seed, step, position);
        let mut shift = || draws.below(2 * padding as u64 + 1) as isize - padding as isize;
        let (down, right) = (shift(), shift());
        Placement {
            down,
            right,
            mirrored: draws.below(2) == 1 && flip,
        }
    }

    /// One pass over `to` instead of one for each channel: a photograph's floats exceed the L2 cache.
    fn interleave_rgb(&self, from: &[u8], mirrored: bool, to: &mut [f32]) {
        let ImageShape { height, width, .. } = self.shape;
        for (y, row) in to
            .as_chunks_mut::<3>()
            .0
            .chunks_exact_mut(width)
            .enumerate()
        {
            let [red, green, blue] = [0, 1, 2].map(|channel| {
                let (bytes, table) = (
                    &from[(channel * height + y) * width..],
                    &self.tables[channel],
                );
                bytes.iter().map(move |byte| table[usize::from(*byte)])
            });
            for (((pixel, red), green), blue) in row.iter_mut().zip(red).zip(green).zip(blue) {
                *pixel = [red, green, blue];
            }
            if mirrored {
                row.reverse();
            }
        }
    }

    /// Writes the crop of one plane into its channel of `to`; what lies outside the image is black.
    fn place(
        &self,
        from: &[u8],
        placement: Placement,
        table: &[f32; 256],
        to: &mut [f32],
        pixels: Interleaving,
    ) {
        if placement == Placement::default() {
            return pixels.look_up(table, from, to);
        }
        let ImageShape { height, width, .. } = self.shape;
        let Placement {
            down,
            right,
            mirrored,
        } = placement;
        let black = table[0];
        // Columns of the crop that lie inside the image, and where they come from.
        let inside = inside(right, width);
        let source_start = inside.start.saturating_add_signed(right);
        let target = if mirrored {
            width - inside.end..width - inside.start
        } else {
            inside.clone()
        };
        for (y, row) in to.chunks_exact_mut(width * pixels.of).enumerate() {
            let Some(source_y) = y.checked_add_signed(down).filter(|y| *y < height) else {
                pixels.fill(black, row);
                continue;
            };
            let source = &from[source_y * width + source_start..][..inside.len()];
            let (before, rest) = row.split_at_mut(target.start * pixels.of);
            let (within, after) = rest.split_at_mut(target.len() * pixels.of);
            pixels.fill(black, before);
            pixels.fill(black, after);
            if mirrored {
                pixels.look_up_reversed(table, source, within);
            } else {
                pixels.look_up(table, source, within);
            }
        }
    }
}

/// The indexes `i` of `0..length` for which `i + shift` is in `0..length` as well; `shift` is shorter than `length`.
fn inside(shift: isize, length: usize) -> std::ops::Range<usize> {
    let cut = shift.unsigned_abs();
    if shift < 0 {
        cut..length
    } else {
        0..length - cut
    }
}
