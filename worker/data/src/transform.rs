//! Converts pixel bytes to normalised floats with lookup tables, applying `crop_padding` and `flip`
//! in the same pass. Small images without other augmentations need only this pass.

mod interleaving;
#[cfg(test)]
mod tests;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::StepIndex;
use convoy_common::spec::AugmentSpec;

use self::interleaving::Interleaving;
use crate::dataset::{ImageShape, Pixels};
use crate::error::DataError;
use crate::normalisation;
use crate::sample_rng::SampleRng;
use crate::stored::StoredImages;

/// An arbitrary value that separates this random stream from others derived from the job's seed.
const PLACEMENT_SALT: u64 = 0xa06f_3a7c_5b19_d2e4;

/// The memory layout of a batch of images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Planar: PyTorch's contiguous format.
    #[default]
    Nchw,
    /// Interleaved channels: PyTorch's channels_last format, with strides
    /// `[H * W * C, 1, W * C, C]` for the dimensions N, C, H, W.
    Nhwc,
}

/// Normalisation, plus a random crop and flip for training.
///
/// The random choices depend only on the job's seed, the step and the sample's position in the
/// epoch.
#[derive(Clone, Debug)]
pub struct Transform {
    shape: ImageShape,
    /// One byte-to-float table per channel.
    tables: Vec<[f32; 256]>,
    /// Per channel, mean and standard deviation.
    mean_std: Vec<(f32, f32)>,
    augmentation: Option<Augmentation>,
    layout: Layout,
    /// See [`Transform::defer_to_gpu`].
    deferred_to_gpu: bool,
}

#[derive(Clone, Copy, Debug)]
struct Augmentation {
    seed: u64,
    padding: usize,
    flip: bool,
}

/// The random crop offset and flip of one image. The flip is applied after the crop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Placement {
    /// The crop's vertical offset in rows; negative is up.
    down: isize,
    /// The crop's horizontal offset in columns; negative is left.
    right: isize,
    mirrored: bool,
}

impl Transform {
    /// For training images: a random crop and flip according to `augment`, then
    /// `(pixel / 255 - mean) / std` per channel. Padding is black (0), and is normalised like any
    /// black pixel.
    ///
    /// # Errors
    /// If `mean` and `std` don't have a usable value for each channel, or if a crop could miss the
    /// image.
    pub fn training(
        shape: ImageShape,
        mean: &[f32],
        std: &[f32],
        augment: &AugmentSpec,
        seed: u64,
    ) -> Result<Self, DataError> {
        let padding = augment.crop_padding as usize;
        if padding > 0 && padding >= shape.height.min(shape.width) {
            let headline = format!(
                "data.augment.crop_padding = {padding} must be smaller than the height and width \
                 of the images ({shape}), or a crop could miss the image entirely"
            );
            return Err(Diagnostic::error(Code::INVALID_VALUE, headline)
                .hint("lower it")
                .into());
        }
        let augmentation = Augmentation {
            seed,
            padding,
            flip: augment.flip,
        };
        let is_active = padding > 0 || augment.flip;
        Ok(Self {
            augmentation: is_active.then_some(augmentation),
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
            mean_std: mean.into_iter().zip(std).collect(),
            augmentation: None,
            layout: Layout::Nchw,
            deferred_to_gpu: false,
        })
    }

    /// Sets the memory layout of the output.
    #[must_use]
    pub fn with_layout(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    /// Makes batches hold [`StoredImages`]: raw bytes and transform parameters, which a GPU applies
    /// faster.
    #[must_use]
    pub fn defer_to_gpu(self) -> Self {
        Self {
            deferred_to_gpu: true,
            ..self
        }
    }

    pub(crate) fn is_deferred_to_gpu(&self) -> bool {
        self.deferred_to_gpu
    }

    /// An empty [`StoredImages`] with this transform's lookup tables.
    #[must_use]
    pub fn new_stored_images(&self) -> StoredImages {
        StoredImages {
            tables: self.tables.iter().flatten().copied().collect(),
            ..StoredImages::default()
        }
    }

    /// Appends a raw image to `batch`, with the crop and flip that [`Transform::apply`] would use.
    pub fn store(&self, pixels: &[u8], step: StepIndex, position: u64, batch: &mut StoredImages) {
        let Placement {
            down,
            right,
            mirrored,
        } = self.placement(step, position);
        batch.pixels.extend_from_slice(pixels);
        batch
            .placements
            .extend([down as i64, right as i64, i64::from(mirrored)]);
    }

    /// The shape of both input and output images.
    #[must_use]
    pub fn shape(&self) -> ImageShape {
        self.shape
    }

    /// The memory layout of the output.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Transforms `pixels` into `image`. `step` and the sample's `position` in the epoch select the
    /// crop and flip.
    ///
    /// # Panics
    /// If the length of `pixels` or `image` does not match the shape.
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
                for ((src, table), dst) in planes.zip(image.chunks_exact_mut(plane)) {
                    self.write_plane(src, placement, table, dst, Interleaving::PLANAR);
                }
            }
            Layout::Nhwc
                if self.shape.channels == 3 && (placement.down, placement.right) == (0, 0) =>
            {
                self.interleave_rgb(pixels, placement.mirrored, image);
            }
            Layout::Nhwc => {
                let channels = self.shape.channels;
                for (channel, (src, table)) in planes.enumerate() {
                    self.write_plane(
                        src,
                        placement,
                        table,
                        image,
                        Interleaving { channel, channels },
                    );
                }
            }
        }
    }

    /// Like [`Transform::apply`], but also accepts float pixels.
    ///
    /// # Panics
    /// If a length does not match the shape.
    pub fn apply_pixels(
        &self,
        pixels: &Pixels<'_>,
        step: StepIndex,
        position: u64,
        image: &mut [f32],
    ) {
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
        let planes = floats.chunks_exact(height * width).zip(&self.mean_std);
        for (channel, (plane, (mean, std))) in planes.enumerate() {
            let (start, stride) = match self.layout {
                Layout::Nchw => (channel * plane.len(), 1),
                Layout::Nhwc => (channel, channels),
            };
            for y in 0..height {
                let source_y = y.checked_add_signed(down).filter(|y| *y < height);
                // A row or column outside the image yields no value, and becomes black (0) below.
                let row = source_y.map_or(&[][..], |y| &plane[y * width..][..width]);
                for x in 0..width {
                    let column = if mirrored { width - 1 - x } else { x };
                    let value = column.checked_add_signed(right).and_then(|x| row.get(x));
                    image[start + (y * width + x) * stride] = (value.unwrap_or(&0.0) - mean) / std;
                }
            }
        }
    }

    /// Normalises one image. Meant for a [`Transform::evaluation`], which does not augment.
    #[must_use]
    pub fn normalised(&self, pixels: &Pixels<'_>) -> Vec<f32> {
        let mut values = vec![0.0; pixels.len()];
        self.apply_pixels(pixels, StepIndex(0), 0, &mut values);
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
        // Always draw all three values, so that one setting never affects another's random numbers.
        let mut rng = SampleRng::new(PLACEMENT_SALT, seed, step, position);
        let mut shift = || rng.below(2 * padding as u64 + 1) as isize - padding as isize;
        let (down, right) = (shift(), shift());
        Placement {
            down,
            right,
            mirrored: rng.below(2) == 1 && flip,
        }
    }

    /// Makes one pass over `dst` instead of one per channel, because a large image's floats exceed
    /// the L2 cache.
    fn interleave_rgb(&self, src: &[u8], mirrored: bool, dst: &mut [f32]) {
        let ImageShape { height, width, .. } = self.shape;
        for (y, row) in dst
            .as_chunks_mut::<3>()
            .0
            .chunks_exact_mut(width)
            .enumerate()
        {
            let [red, green, blue] = [0, 1, 2].map(|channel| {
                let (bytes, table) = (
                    &src[(channel * height + y) * width..],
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

    /// Writes the crop of one plane into its channel of `dst`. Pixels outside the image are black.
    fn write_plane(
        &self,
        src: &[u8],
        placement: Placement,
        table: &[f32; 256],
        dst: &mut [f32],
        interleaving: Interleaving,
    ) {
        if placement == Placement::default() {
            return interleaving.look_up(table, src, dst);
        }
        let ImageShape { height, width, .. } = self.shape;
        let Placement {
            down,
            right,
            mirrored,
        } = placement;
        let black = table[0];
        // The crop's columns that are inside the image, and their source offset.
        // `target` is where those columns land in the output row, after any flip.
        let inside = overlap(right, width);
        let source_start = inside.start.saturating_add_signed(right);
        let target = if mirrored {
            width - inside.end..width - inside.start
        } else {
            inside.clone()
        };
        for (y, row) in dst
            .chunks_exact_mut(width * interleaving.channels)
            .enumerate()
        {
            let Some(source_y) = y.checked_add_signed(down).filter(|y| *y < height) else {
                interleaving.fill(black, row);
                continue;
            };
            let source = &src[source_y * width + source_start..][..inside.len()];
            let (before, rest) = row.split_at_mut(target.start * interleaving.channels);
            let (within, after) = rest.split_at_mut(target.len() * interleaving.channels);
            interleaving.fill(black, before);
            interleaving.fill(black, after);
            if mirrored {
                interleaving.look_up_reversed(table, source, within);
            } else {
                interleaving.look_up(table, source, within);
            }
        }
    }
}

/// The indexes `i` for which both `i` and `i + shift` are in `0..length`. Requires
/// `|shift| < length`.
fn overlap(shift: isize, length: usize) -> std::ops::Range<usize> {
    let margin = shift.unsigned_abs();
    if shift < 0 {
        margin..length
    } else {
        0..length - margin
    }
}
