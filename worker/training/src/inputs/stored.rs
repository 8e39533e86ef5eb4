//! Crops, mirrors and normalises images where they are computed with: a few operations for a whole micro-batch.

use convoy_data::{ImageShape, StoredImages};
use convoy_torch::{Processor, upload};
use tch::{Kind, TchError, Tensor};

use super::signed;

/// Values that a byte can have.
const BYTES: i64 = 256;

/// The images as `[n, channels, height, width]`, in the memory format channels_last.
pub(super) fn images(
    stored: &StoredImages,
    shape: ImageShape,
    processor: Processor,
) -> Result<Tensor, TchError> {
    let [channels, height, width] = [shape.channels, shape.height, shape.width].map(signed);
    let pixels = upload(processor, &stored.pixels).f_view([-1, channels, height, width])?;
    let images = pixels.size()[0];
    let placements = upload(processor, &stored.placements).f_view([images, 3])?;
    let [down, right, mirrored] = [0, 1, 2].map(|column| placements.narrow(1, column, 1));
    let count = |length: i64| Tensor::f_arange(length, (Kind::Int64, processor.device()));
    let rows = count(height)?.f_add(&down)?;
    let columns = count(width)?;
    let reversed = columns.f_flip([0])?;
    let columns = reversed.f_where_self(&mirrored.f_to_kind(Kind::Bool)?, &columns)?;
    let columns = columns.f_add(&right)?;
    let inside = is_inside(&rows, height)?
        .f_unsqueeze(2)?
        .f_logical_and(&is_inside(&columns, width)?.f_unsqueeze(1)?)?;
    let places = [
        Some(count(images)?.f_view([-1, 1, 1])?),
        None,
        Some(rows.f_clamp(0, height - 1)?.f_unsqueeze(2)?),
        Some(columns.f_clamp(0, width - 1)?.f_unsqueeze(1)?),
    ];
    // Indexes around a dimension bring it to the end: pixel by pixel, each with its channels.
    let bytes = pixels.f_index(&places)?.f_mul(&inside.f_unsqueeze(3)?)?;
    let tables = count(channels)?.f_mul_scalar(BYTES)?.f_to_kind(Kind::Int)?;
    let entries = bytes.f_to_kind(Kind::Int)?.f_add(&tables)?;
    let values = upload(processor, &stored.tables).f_index_select(0, &entries.f_view([-1])?)?;
    values
        .f_view([images, height, width, channels])?
        .f_permute([0, 3, 1, 2])
}

fn is_inside(places: &Tensor, length: i64) -> Result<Tensor, TchError> {
    places.f_ge(0)?.f_logical_and(&places.f_lt(length)?)
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::StepIndex;
    use convoy_common::order::mix;
    use convoy_common::spec::AugmentSpec;
    use convoy_data::{Layout, Transform};
    use convoy_gpu_stand_in::rerun_with_gpu;

    use super::*;

    const SHAPE: ImageShape = ImageShape {
        channels: 3,
        height: 7,
        width: 5,
    };

    #[test]
    fn images_have_the_bits_that_the_host_makes_of_them() {
        if rerun_with_gpu() {
            return;
        }
        let augment = AugmentSpec {
            crop_padding: 4,
            flip: true,
            ..AugmentSpec::default()
        };
        let (mean, std) = ([0.1, 0.5, 0.9], [0.2, 1.0, 0.05]);
        let transform = Transform::training(SHAPE, &mean, &std, &augment, 7).unwrap();
        let transform = transform.in_layout(Layout::Nhwc);
        let mut stored = transform.stored();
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
        let images = images(&stored, SHAPE, Processor::Gpu).unwrap();
        assert_eq!(images.size(), [40, 3, 7, 5]);
        let found = Vec::<f32>::try_from(images.permute([0, 2, 3, 1]).reshape([-1])).unwrap();
        assert_eq!(found, expected);
    }
}
