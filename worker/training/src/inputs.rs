//! The tensors that a micro-batch enters the network in: made once, filled anew for each.

mod stored;

use convoy_common::spec::MemoryFormat;
use convoy_data::{Batch, ImageShape, Layout};
use convoy_torch::{FlatBuffer, Processor, upload};
use tch::{Kind, TchError, Tensor};

use self::stored::Tables;
use crate::memory_format::image_strides;

/// How a pipeline must lay out the images of batches for a trainer of this memory format.
#[must_use]
pub fn layout(format: MemoryFormat) -> Layout {
    match format {
        MemoryFormat::ChannelsLast => Layout::Nhwc,
        MemoryFormat::Contiguous => Layout::Nchw,
    }
}

/// Memory for the largest micro-batch. What [`Inputs::fill`] returned is overwritten by the next call, so the graph that
/// was computed from it must be gone by then.
pub(crate) struct Inputs {
    pub(crate) shape: ImageShape,
    format: MemoryFormat,
    processor: Processor,
    images: FlatBuffer,
    labels: FlatBuffer,
    /// Those of the latest batch of stored images.
    tables: Option<Tables>,
}

impl Inputs {
    pub(crate) fn new(shape: ImageShape, format: MemoryFormat, processor: Processor) -> Self {
        Self {
            shape,
            format,
            processor,
            images: FlatBuffer::zeros_on(processor, 0, Kind::Float),
            labels: FlatBuffer::zeros_on(processor, 0, Kind::Int64),
            tables: None,
        }
    }

    /// The micro-batch as images of shape `[n, channels, height, width]` in the memory format, and labels of shape `[n]`.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If the batch was laid out otherwise: an error of the caller.
    pub(crate) fn fill(&mut self, batch: &Batch) -> Result<(Tensor, Tensor), TchError> {
        assert_eq!(batch.layout, layout(self.format), "layout of a batch");
        if let Some(stored) = &batch.stored {
            let tables = self
                .tables
                .take()
                .filter(|tables| tables.are_those_of(stored));
            let tables = self
                .tables
                .insert(tables.unwrap_or_else(|| Tables::new(stored, self.processor)));
            let images = tables.images(stored, self.shape, self.format)?;
            return Ok((images, upload(self.processor, &batch.labels)));
        }
        if self.labels.len() < batch.len() {
            // Micro-batches differ by a sample, and the largest need not come first.
            let samples = batch.len() + 1;
            let zeros = |elements, kind| FlatBuffer::zeros_on(self.processor, elements, kind);
            self.images = zeros(samples * self.shape.values(), Kind::Float);
            self.labels = zeros(samples, Kind::Int64);
        }
        self.images
            .write(0..batch.images.len(), |values: &mut [f32]| {
                values.copy_from_slice(&batch.images);
            });
        self.labels.write(0..batch.len(), |values: &mut [i64]| {
            values.copy_from_slice(&batch.labels);
        });
        let ImageShape {
            channels,
            height,
            width,
        } = self.shape;
        let shape = [batch.len(), channels, height, width].map(signed);
        let images = self
            .images
            .view(0, &shape, &image_strides(self.format, shape));
        Ok((images, self.labels.view(0, &[signed(batch.len())], &[1])))
    }
}

fn signed(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
