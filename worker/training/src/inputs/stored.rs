//! Crops, flips and normalises raw 8-bit images on the GPU, in a few operations per micro-batch.

use std::sync::Arc;

use convoy_common::spec::MemoryFormat;
use convoy_data::{ImageShape, StoredImages};
use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

use super::to_i64;
use crate::memory_format::image_strides;

const BYTE_VALUES: usize = 256;

/// Per-channel tables on the GPU that map each byte to its normalised float.
pub(super) struct LookupTables {
    source: Arc<[f32]>,
    values: Tensor,
    /// Where the table of each channel begins.
    offsets: Tensor,
}

impl LookupTables {
    pub(super) fn new(stored: &StoredImages) -> Self {
        let offsets = (0..stored.tables.len()).step_by(BYTE_VALUES);
        let offsets: Vec<i32> = offsets.map(|offset| offset as i32).collect();
        Self {
            source: Arc::clone(&stored.tables),
            values: upload(DeviceType::Gpu, &stored.tables),
            offsets: upload(DeviceType::Gpu, &offsets),
        }
    }

    pub(super) fn matches(&self, stored: &StoredImages) -> bool {
        self.source == stored.tables
    }

    /// Returns the cropped and normalised images as `[n, channels, height, width]`.
    pub(super) fn transform(
        &self,
        pixels: &Tensor,
        crop_indexes: Option<&Tensor>,
        shape: [i64; 4],
        format: MemoryFormat,
    ) -> Result<Tensor, TchError> {
        let strides = image_strides(format, shape);
        let pixels = pixels.f_view(shape)?;
        let offsets = self.offsets.f_view([-1, 1, 1])?;
        // Each pixel's index in the tables is its channel's offset plus its byte. Pixels that a
        // crop takes from outside the image count as byte 0, black.
        let entries = Tensor::f_empty_strided(shape, strides, (Kind::Int, pixels.device()))?;
        let entries = if let Some(crop_indexes) = crop_indexes {
            let (cropped, is_inside) = crop_and_flip(&pixels, crop_indexes, shape)?;
            offsets.f_addcmul_out(&entries, &cropped, &is_inside)?
        } else {
            offsets.f_add_out(&entries, &pixels)?
        };
        let entries = entries.f_as_strided([to_i64(entries.numel())], [1], 0)?;
        let values = self.values.f_index_select(0, &entries)?;
        values.f_as_strided(shape, strides, 0)
    }
}

/// Builds gather indexes for the crops and flips. The first half holds, per image, the source index
/// of each row and column; the second half flags whether that source is inside the image. `None` if
/// no image is shifted or flipped.
pub(super) fn crop_indexes(stored: &StoredImages, image: ImageShape) -> Option<Vec<i64>> {
    if stored.placements.iter().all(|number| *number == 0) {
        return None;
    }
    let [height, width] = [image.height, image.width].map(to_i64);
    let (mut sources, mut inside) = (Vec::new(), Vec::new());
    for &[down, right, mirrored] in stored.placements.as_chunks().0 {
        let rows = (0..height).map(|row| (row + down, height));
        let columns = (0..width).map(|column| match mirrored {
            0 => (column + right, width),
            _ => (width - 1 - column + right, width),
        });
        for (source, length) in rows.chain(columns) {
            sources.push(source.clamp(0, length - 1));
            inside.push(i64::from((0..length).contains(&source)));
        }
    }
    sources.append(&mut inside);
    Some(sources)
}

/// Returns the shifted and flipped pixels, and a mask of those whose source is inside the image.
fn crop_and_flip(
    pixels: &Tensor,
    crop_indexes: &Tensor,
    shape: [i64; 4],
) -> Result<(Tensor, Tensor), TchError> {
    let [batch_size, _, height, width] = shape;
    // In the first dimension, 0 selects the source indexes and 1 the flags; see `crop_indexes`.
    let lines = crop_indexes.f_view([2, batch_size, 1, 1, height + width])?;
    let rows = lines.f_narrow(4, 0, height)?.f_transpose(3, 4)?;
    let columns = lines.f_narrow(4, height, width)?;
    let cropped = pixels
        .f_gather(2, &rows.f_get(0)?.f_expand(shape, false)?, false)?
        .f_gather(3, &columns.f_get(0)?.f_expand(shape, false)?, false)?;
    Ok((cropped, rows.f_get(1)?.f_logical_and(&columns.f_get(1)?)?))
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::StepIndex;
    use convoy_common::order::mix;
    use convoy_common::spec::AugmentSpec;
    use convoy_data::Transform;
    use convoy_gpu_stand_in::rerun_with_gpu;

    use super::*;

    const SHAPE: ImageShape = ImageShape {
        channels: 3,
        height: 7,
        width: 5,
    };

    #[test]
    fn gpu_transform_is_bitwise_equal_to_host_transform() {
        if rerun_with_gpu() {
            return;
        }
        let with_crops = AugmentSpec {
            crop_padding: 4,
            flip: true,
            ..AugmentSpec::default()
        };
        for augment in [with_crops, AugmentSpec::default()] {
            check(&augment, MemoryFormat::ChannelsLast);
            check(&augment, MemoryFormat::Contiguous);
        }
    }

    fn check(augment: &AugmentSpec, format: MemoryFormat) {
        let (mean, std) = ([0.1, 0.5, 0.9], [0.2, 1.0, 0.05]);
        let transform = Transform::training(SHAPE, &mean, &std, augment, 7).unwrap();
        let transform = transform.with_layout(crate::layout(format));
        let mut stored = transform.new_stored_images();
        let mut expected = Vec::new();
        for position in 0..40u64 {
            let pixels: Vec<u8> = (0..SHAPE.values() as u64)
                .map(|index| mix(position << 32 | index) as u8)
                .collect();
            let mut image = vec![0.0; SHAPE.values()];
            transform.apply(&pixels, StepIndex(3), position, &mut image);
            expected.extend(image);
            transform.store(&pixels, StepIndex(3), position, &mut stored);
        }
        let tables = LookupTables::new(&stored);
        let pixels = upload(DeviceType::Gpu, &stored.pixels);
        let indexes = crop_indexes(&stored, SHAPE).map(|indexes| upload(DeviceType::Gpu, &indexes));
        let images = tables
            .transform(&pixels, indexes.as_ref(), [40, 3, 7, 5], format)
            .unwrap();
        assert_eq!(images.size(), [40, 3, 7, 5]);
        assert_eq!(images.stride(), image_strides(format, [40, 3, 7, 5]));
        let actual = Vec::<f32>::try_from(images.as_strided([40 * 105], [1], 0)).unwrap();
        assert_eq!(actual, expected);
    }
}
