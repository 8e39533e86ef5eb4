//! The order of a tensor's elements in PyTorch's contiguous and channels-last memory formats, and
//! the conversion between them.

use convoy_common::spec::MemoryFormat;

/// The order of a dense tensor's elements in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementOrder {
    RowMajor,
    /// Channels-last: the channels of each pixel are adjacent.
    Interleaved(Interleaving),
}

/// The shape of a block (one image or one filter). Converting between the formats transposes each
/// block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interleaving {
    /// Channels per pixel; at least 2.
    pub channels: usize,
    /// Pixels per block; at least 2.
    pub pixels: usize,
}

impl ElementOrder {
    pub fn new(format: MemoryFormat, shape: &[usize]) -> Self {
        match (format, Interleaving::from_shape(shape)) {
            (MemoryFormat::ChannelsLast, Some(interleaving)) => Self::Interleaved(interleaving),
            (MemoryFormat::ChannelsLast, None) | (MemoryFormat::Contiguous, _) => Self::RowMajor,
        }
    }
}

impl Interleaving {
    /// Returns `None` for shapes that have the same element order in both formats.
    pub fn from_shape(shape: &[usize]) -> Option<Self> {
        let &[_, channels, height, width] = shape else {
            return None;
        };
        let pixels = height * width;
        (channels > 1 && pixels > 1).then_some(Self { channels, pixels })
    }

    pub fn block_len(self) -> usize {
        self.channels * self.pixels
    }
}

/// Writes the transpose of the row-major `matrix` to `out`.
pub fn transpose(matrix: &[f32], columns: usize, out: &mut [f32]) {
    let rows = matrix.len() / columns;
    for (column, values) in out.chunks_exact_mut(rows).enumerate() {
        let source = matrix[column..].iter().step_by(columns);
        for (value, source) in values.iter_mut().zip(source) {
            *value = *source;
        }
    }
}
