//! Converts micro-batches from the data pipeline to tensors on the training device.

mod pinned;
mod stored;

use convoy_common::spec::MemoryFormat;
use convoy_data::{Batch, ImageShape, Layout};
use convoy_torch::{DeviceType, FlatBuffer, PinnedBuffer, to_i64};
use tch::{Kind, Tensor};

pub use self::pinned::pin_batch;
pub(crate) use self::pinned::prefetch;
use self::pinned::{PinnedBatch, with_pinned};
use self::stored::LookupTables;
use crate::error::TrainingError;
use crate::memory_format::image_strides;

/// The image layout that the data pipeline must produce for this memory format.
#[must_use]
pub fn layout(format: MemoryFormat) -> Layout {
    match format {
        MemoryFormat::ChannelsLast => Layout::Nhwc,
        MemoryFormat::Contiguous => Layout::Nchw,
    }
}

/// A micro-batch on the training device.
pub(crate) struct BatchTensors {
    /// `[n, channels, height, width]` in the memory format.
    pub(crate) images: Tensor,
    /// Shape `[n]`.
    pub(crate) labels: Tensor,
    /// [`Batch::fields`], each as a 1-D tensor.
    pub(crate) fields: Vec<Tensor>,
}

/// Creates the tensors of micro-batches. A CPU reuses the same memory for each batch, so the
/// autograd graph of one must be dropped before the next is loaded.
pub(crate) struct InputBuffers {
    pub(crate) shape: ImageShape,
    format: MemoryFormat,
    device_type: DeviceType,
    images: FlatBuffer,
    labels: FlatBuffer,
    /// The normalisation tables of the latest batch of raw (`stored`) images.
    tables: Option<LookupTables>,
}

impl InputBuffers {
    pub(crate) fn new(shape: ImageShape, format: MemoryFormat, device_type: DeviceType) -> Self {
        Self {
            shape,
            format,
            device_type,
            images: FlatBuffer::zeros(0, Kind::Float),
            labels: FlatBuffer::zeros(0, Kind::Int64),
            tables: None,
        }
    }

    /// Returns `batch` as tensors on the training device. On a GPU the images stay undefined unless
    /// `with_images`.
    ///
    /// # Panics
    /// If the batch's layout does not match the memory format.
    pub(crate) fn load(
        &mut self,
        batch: &Batch,
        with_images: bool,
    ) -> Result<BatchTensors, TrainingError> {
        assert_eq!(batch.layout, layout(self.format), "layout of a batch");
        if !self.device_type.is_gpu() {
            return Ok(self.load_on_cpu(batch));
        }
        with_pinned(batch, self.shape, |pinned| {
            Ok(BatchTensors {
                images: match with_images {
                    true => self.upload_images(batch, pinned)?,
                    false => Tensor::new(),
                },
                labels: pinned.labels.upload()?,
                fields: pinned
                    .fields
                    .iter_mut()
                    .map(PinnedBuffer::upload)
                    .collect::<Result<_, _>>()?,
            })
        })
    }

    fn upload_images(
        &mut self,
        batch: &Batch,
        pinned: &mut PinnedBatch,
    ) -> Result<Tensor, TrainingError> {
        let (values, shape) = (pinned.images.upload()?, self.batch_shape(batch));
        let Some(stored) = &batch.stored else {
            return Ok(values.as_strided(shape, image_strides(self.format, shape), 0));
        };
        let indexes = pinned
            .crop_indexes
            .as_mut()
            .map(PinnedBuffer::upload)
            .transpose()?;
        // Rebuild the tables if this batch is normalised differently.
        self.tables.take_if(|tables| !tables.matches(stored));
        let tables = self.tables.get_or_insert_with(|| LookupTables::new(stored));
        let images = tables.transform(&values, indexes.as_ref(), shape, self.format);
        images.map_err(|source| TrainingError::torch("normalise images", source))
    }

    fn load_on_cpu(&mut self, batch: &Batch) -> BatchTensors {
        if self.labels.len() < batch.len() {
            // Reserve an extra sample: micro-batches differ by one, and the largest may come later.
            let samples = batch.len() + 1;
            self.images = FlatBuffer::zeros(samples * self.shape.values(), Kind::Float);
            self.labels = FlatBuffer::zeros(samples, Kind::Int64);
        }
        self.images
            .write(0..batch.images.len(), |values: &mut [f32]| {
                values.copy_from_slice(&batch.images);
            });
        self.labels.write(0..batch.len(), |values: &mut [i64]| {
            values.copy_from_slice(&batch.labels);
        });
        let shape = self.batch_shape(batch);
        BatchTensors {
            images: self
                .images
                .view(0, &shape, &image_strides(self.format, shape)),
            labels: self.labels.view(0, &shape[..1], &[1]),
            fields: Vec::from_iter(batch.fields.iter().map(|values| Tensor::from_slice(values))),
        }
    }

    fn batch_shape(&self, batch: &Batch) -> [i64; 4] {
        let image = self.shape;
        [batch.len(), image.channels, image.height, image.width].map(to_i64)
    }
}
