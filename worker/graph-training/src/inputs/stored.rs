//! Crops, flips and normalises raw 8-bit images on the GPU, in a few operations per micro-batch.
//!
//! A random crop keeps the image's size: it shifts the image and pads it with black. Shifts and
//! flips are done by gathering rows and columns, and normalisation by a table lookup per pixel.

use std::sync::Arc;

use convoy_common::spec::MemoryFormat;
use convoy_data::{ImageShape, StoredImages};
use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

use super::to_i64;
use crate::memory_format::image_strides;

/// The length of one channel's table: an entry for each value of a byte.
const TABLE_LEN: usize = 256;

/// Per-channel tables on the GPU that map each byte to its normalised float.
pub(super) struct LookupTables {
    /// The tables that were uploaded, to detect a batch that needs different ones.
    host_tables: Arc<[f32]>,
    /// The tables of all channels, concatenated.
    values: Tensor,
    /// Where the table of each channel begins.
    offsets: Tensor,
}

impl LookupTables {
    pub(super) fn new(stored: &StoredImages) -> Self {
        let offsets = (0..stored.tables.len()).step_by(TABLE_LEN);
        let offsets: Vec<i32> = offsets.map(|offset| offset as i32).collect();
        Self {
            host_tables: Arc::clone(&stored.tables),
            values: upload(DeviceType::Gpu, &stored.tables),
            offsets: upload(DeviceType::Gpu, &offsets),
        }
    }

    pub(super) fn matches(&self, stored: &StoredImages) -> bool {
        self.host_tables == stored.tables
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
        let table_indexes = Tensor::f_empty_strided(shape, strides, (Kind::Int, pixels.device()))?;
        // The `_out` functions write to their first argument, which fixes the type and strides.
        let table_indexes = if let Some(crop_indexes) = crop_indexes {
            let (cropped, is_inside) = crop_and_flip(&pixels, crop_indexes, shape)?;
            // offsets + cropped * is_inside
            offsets.f_addcmul_out(&table_indexes, &cropped, &is_inside)?
        } else {
            offsets.f_add_out(&table_indexes, &pixels)?
        };
        // Look the pixels up in memory order, so that the result has the same strides.
        let table_indexes = table_indexes.f_as_strided([to_i64(table_indexes.numel())], [1], 0)?;
        let values = self.values.f_index_select(0, &table_indexes)?;
        values.f_as_strided(shape, strides, 0)
    }
}

/// Builds the gather indexes for the crops and flips, or `None` if no image is shifted or flipped.
///
/// The result is a flattened `[2, images, height + width]` array, so that one upload suffices:
/// - `[0, image]`: the source row of each output row, then the source column of each output column,
///   clamped to the image.
/// - `[1, image]`: for the same rows and columns, 1 if the source is inside the image, 0 if it is
///   padding.
pub(super) fn crop_indexes(stored: &StoredImages, image: ImageShape) -> Option<Vec<i64>> {
    // Each image has three placement values: row shift, column shift and a flip flag (0 or 1).
    if stored.placements.iter().all(|value| *value == 0) {
        return None;
    }
    let [height, width] = [image.height, image.width].map(to_i64);
    let (mut sources, mut inside) = (Vec::new(), Vec::new());
    for &[row_shift, column_shift, flip] in stored.placements.as_chunks().0 {
        let rows = (0..height).map(|row| (row + row_shift, height));
        let columns = (0..width).map(|column| {
            let unflipped = if flip == 0 {
                column
            } else {
                width - 1 - column
            };
            (unflipped + column_shift, width)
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
    // Shape the row indexes as `[2, n, 1, height, 1]` and the column indexes as
    // `[2, n, 1, 1, width]`, so that both broadcast to the shape of the images.
    let indexes = crop_indexes.f_view([2, batch_size, 1, 1, height + width])?;
    let rows = indexes.f_narrow(4, 0, height)?.f_transpose(3, 4)?;
    let columns = indexes.f_narrow(4, height, width)?;
    let (source_rows, is_row_inside) = (rows.f_get(0)?, rows.f_get(1)?);
    let (source_columns, is_column_inside) = (columns.f_get(0)?, columns.f_get(1)?);
    let cropped = pixels
        .f_gather(2, &source_rows.f_expand(shape, false)?, false)?
        .f_gather(3, &source_columns.f_expand(shape, false)?, false)?;
    Ok((cropped, is_row_inside.f_logical_and(&is_column_inside)?))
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
