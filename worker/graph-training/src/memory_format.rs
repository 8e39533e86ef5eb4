//! Strides of images and convolution weights in the two memory formats,
//! contiguous and channels-last.

use convoy_common::spec::MemoryFormat;
use tch::{TchError, Tensor};

/// The strides, in elements, of a dense tensor of `shape` in this format. Only tensors of four
/// dimensions, images and convolution weights, differ from row-major order (`torch.channels_last`).
pub(crate) fn strides(format: MemoryFormat, shape: &[i64]) -> Vec<i64> {
    match *shape {
        [n, c, h, w] => image_strides(format, [n, c, h, w]).to_vec(),
        _ => row_major_strides(shape),
    }
}

/// Converts a 4-D tensor to [`MemoryFormat::ChannelsLast`].
pub(crate) fn channels_last(tensor: &Tensor) -> Result<Tensor, TchError> {
    tensor
        .f_permute([0, 2, 3, 1])?
        .f_contiguous()?
        .f_permute([0, 3, 1, 2])
}

/// [`strides`] for images of shape `[n, channels, height, width]`.
pub(crate) fn image_strides(format: MemoryFormat, shape: [i64; 4]) -> [i64; 4] {
    let [_, channels, height, width] = shape;
    let image = channels * height * width;
    match format {
        MemoryFormat::ChannelsLast => [image, 1, width * channels, channels],
        MemoryFormat::Contiguous => [image, height * width, width, 1],
    }
}

pub(crate) fn row_major_strides(shape: &[i64]) -> Vec<i64> {
    let mut strides = vec![1; shape.len()];
    for axis in (1..shape.len()).rev() {
        strides[axis - 1] = strides[axis] * shape[axis];
    }
    strides
}

#[cfg(test)]
mod tests {
    use convoy_step::element_order::*;

    use super::*;

    #[test]
    fn channels_are_adjacent_in_channels_last() {
        assert_eq!(
            strides(MemoryFormat::ChannelsLast, &[2, 3, 4, 5]),
            [60, 1, 15, 3]
        );
        assert_eq!(
            strides(MemoryFormat::Contiguous, &[2, 3, 4, 5]),
            [60, 20, 5, 1]
        );
    }

    #[test]
    fn matrices_and_vectors_are_row_major_in_both() {
        for format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
            assert_eq!(strides(format, &[2, 3]), [3, 1]);
            assert_eq!(strides(format, &[7]), [1]);
            assert_eq!(strides(format, &[]), [0; 0]);
        }
    }

    #[test]
    fn block_of_pixels_is_transposed_to_row_major_order_and_back() {
        let order = ElementOrder::new(MemoryFormat::ChannelsLast, &[2, 3, 2, 2]);
        let ElementOrder::Interleaved(Interleaving { channels, pixels }) = order else {
            panic!("images lie interleaved");
        };
        assert_eq!((channels, pixels), (3, 4));
        let block: Vec<f32> = (0..12).map(|value| value as f32).collect();
        let mut actual = vec![0.0; 12];
        transpose(&block, channels, &mut actual);
        let expected = [0, 3, 6, 9, 1, 4, 7, 10, 2, 5, 8, 11].map(|value| value as f32);
        assert_eq!(actual, expected);
        let mut back = vec![0.0; 12];
        transpose(&actual, pixels, &mut back);
        assert_eq!(back, block);
    }

    #[test]
    fn tensors_with_one_channel_or_one_pixel_are_in_row_major_order_in_both_formats() {
        for format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
            for shape in [vec![8, 1, 3, 3], vec![8, 4, 1, 1], vec![5, 7], vec![]] {
                assert_eq!(
                    ElementOrder::new(format, &shape),
                    ElementOrder::RowMajor,
                    "{shape:?}"
                );
            }
        }
    }
}
