//! In which order the values of images and convolution weights lie in memory.

use convoy_common::spec::MemoryFormat;
use tch::{TchError, Tensor};

/// The strides, in elements, of a dense tensor of `shape` in this format. Only tensors of four dimensions, images and convolution
/// weights, differ from row-major order (`torch.channels_last`).
pub(crate) fn strides(format: MemoryFormat, shape: &[i64]) -> Vec<i64> {
    match *shape {
        [n, c, h, w] => image_strides(format, [n, c, h, w]).to_vec(),
        _ => row_major(shape),
    }
}

/// A tensor of four dimensions with the same values, in [`MemoryFormat::ChannelsLast`].
pub(crate) fn channels_last(tensor: &Tensor) -> Result<Tensor, TchError> {
    tensor
        .f_permute([0, 2, 3, 1])?
        .f_contiguous()?
        .f_permute([0, 3, 1, 2])
}

/// How the values of a dense tensor lie in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The last dimension's side by side.
    RowMajor,
    /// The channels of a pixel side by side.
    Interleaved(Interleaving),
}

/// What the two formats change places in: the blocks of a tensor, each the pixels of an image, or of a filter's kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interleaving {
    /// Values of a pixel; at least 2.
    pub(crate) channels: usize,
    /// Pixels of a block; at least 2.
    pub(crate) pixels: usize,
}

impl Order {
    /// That of a tensor of `shape` in this format.
    pub(crate) fn of(format: MemoryFormat, shape: &[usize]) -> Self {
        match (format, Interleaving::of(shape)) {
            (MemoryFormat::ChannelsLast, Some(interleaving)) => Self::Interleaved(interleaving),
            (MemoryFormat::ChannelsLast, None) | (MemoryFormat::Contiguous, _) => Self::RowMajor,
        }
    }
}

impl Interleaving {
    /// None of shapes whose values lie in the same order in both formats.
    pub(crate) fn of(shape: &[usize]) -> Option<Self> {
        let &[_, channels, height, width] = shape else {
            return None;
        };
        let pixels = height * width;
        (channels > 1 && pixels > 1).then_some(Self { channels, pixels })
    }

    /// Values of a block.
    pub(crate) fn block(self) -> usize {
        self.channels * self.pixels
    }
}

/// Writes a matrix, whose rows have so many values, column by column to `into`.
pub(crate) fn transpose(matrix: &[f32], columns: usize, into: &mut [f32]) {
    let rows = matrix.len() / columns;
    for (column, values) in into.chunks_exact_mut(rows).enumerate() {
        let found = matrix[column..].iter().step_by(columns);
        for (value, found) in values.iter_mut().zip(found) {
            *value = *found;
        }
    }
}

/// As [`strides`], of images `[n, channels, height, width]`.
pub(crate) fn image_strides(format: MemoryFormat, shape: [i64; 4]) -> [i64; 4] {
    let [_, channels, height, width] = shape;
    let image = channels * height * width;
    match format {
        MemoryFormat::ChannelsLast => [image, 1, width * channels, channels],
        MemoryFormat::Contiguous => [image, height * width, width, 1],
    }
}

/// The strides of a dense tensor whose last dimension lies side by side.
pub(crate) fn row_major(shape: &[i64]) -> Vec<i64> {
    let mut strides = vec![1; shape.len()];
    for axis in (1..shape.len()).rev() {
        strides[axis - 1] = strides[axis] * shape[axis];
    }
    strides
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_lie_side_by_side_in_channels_last() {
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
        let order = Order::of(MemoryFormat::ChannelsLast, &[2, 3, 2, 2]);
        let Order::Interleaved(Interleaving { channels, pixels }) = order else {
            panic!("images lie interleaved");
        };
        assert_eq!((channels, pixels), (3, 4));
        let block: Vec<f32> = (0..12).map(|value| value as f32).collect();
        let mut found = vec![0.0; 12];
        transpose(&block, channels, &mut found);
        let expected = [0, 3, 6, 9, 1, 4, 7, 10, 2, 5, 8, 11].map(|value| value as f32);
        assert_eq!(found, expected);
        let mut back = vec![0.0; 12];
        transpose(&found, pixels, &mut back);
        assert_eq!(back, block);
    }

    #[test]
    fn tensors_with_one_channel_or_one_pixel_are_in_row_major_order_in_both_formats() {
        for format in [MemoryFormat::ChannelsLast, MemoryFormat::Contiguous] {
            for shape in [vec![8, 1, 3, 3], vec![8, 4, 1, 1], vec![5, 7], vec![]] {
                assert_eq!(Order::of(format, &shape), Order::RowMajor, "{shape:?}");
            }
        }
    }
}
