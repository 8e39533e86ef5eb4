//! Moves the model's parameters and their gradients into *flat buffers*: large allocations of which
//! each tensor is a view, so that they can be all-reduced and updated in bulk. The model's buffers,
//! such as BatchNorm statistics, are in [`crate::buffers`].

use convoy_common::spec::MemoryFormat;
use convoy_step::buckets::{BucketLayout, GPU_BUCKET_ELEMENTS, RING_BUCKET_ELEMENTS};
use convoy_torch::{DeviceType, FlatBuffer};
use tch::{Kind, Tensor};

use crate::error::TrainingError;
use crate::memory_format::strides;
use crate::model::NamedTensor;

/// The parameters and their gradients, each stored in one flat buffer.
pub(crate) struct FlatParameters {
    pub(crate) layout: BucketLayout,
    pub(crate) values: FlatBuffer,
    pub(crate) gradients: FlatBuffer,
    pub(crate) format: MemoryFormat,
}

impl FlatParameters {
    /// Moves the parameters into a flat buffer on their devices, and allocates their gradients.
    pub(crate) fn flatten(
        parameters: &mut [NamedTensor],
        format: MemoryFormat,
        device_type: DeviceType,
    ) -> Result<Self, TrainingError> {
        let elements: Vec<usize> = parameters.iter().map(|p| p.tensor.numel()).collect();
        let stages = Vec::from_iter(parameters.iter().map(|parameter| parameter.stage));
        let bucket_elements = if device_type.is_gpu() && stages.iter().all(|stage| *stage == 0) {
            GPU_BUCKET_ELEMENTS
        } else {
            RING_BUCKET_ELEMENTS
        };
        let layout = BucketLayout::new(&elements, &stages, bucket_elements);
        let flat = Self {
            values: FlatBuffer::zeros_across(device_type, &layout.pieces(), Kind::Float),
            gradients: FlatBuffer::zeros_across(device_type, &layout.pieces(), Kind::Float),
            layout,
            format,
        };
        for (index, NamedTensor { tensor, .. }) in parameters.iter_mut().enumerate() {
            let shape = tensor.size();
            move_into(tensor, &flat.view(&flat.values, index, &shape))?;
        }
        Ok(flat)
    }

    /// The view of parameter `index` within `memory`, which has the parameters' layout.
    pub(crate) fn view(&self, memory: &FlatBuffer, index: usize, shape: &[i64]) -> Tensor {
        let strides = strides(self.format, shape);
        memory.view(self.layout.offsets[index], shape, &strides)
    }
}

/// Copies `tensor` into `target` and makes it share that memory.
pub(crate) fn move_into(tensor: &mut Tensor, target: &Tensor) -> Result<(), TrainingError> {
    let torch_error = |source| TrainingError::torch("allocate the model's buffers", source);
    let mut target = target.shallow_clone();
    tch::no_grad(|| target.f_copy_(&tensor.detach())).map_err(torch_error)?;
    tensor.f_set_data(&target).map_err(torch_error)
}
