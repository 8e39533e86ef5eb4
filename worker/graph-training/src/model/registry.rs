//! A network's parameters, buffers and constants by name, like PyTorch's `state_dict()`.

use convoy_checkpoint::{Dtype, OwnedTensor};
use tch::{Device, Kind, TchError, Tensor};

use crate::memory_format::channels_last;

/// A parameter or buffer.
#[derive(Debug)]
pub struct NamedTensor {
    /// The key in PyTorch's `state_dict()`.
    pub name: String,
    /// A handle shared with the layer.
    pub tensor: Tensor,
    /// Part of the last layer, which is always trained.
    pub is_head: bool,
    /// The ordinal of the device that holds the tensor.
    pub(crate) stage: usize,
}

impl NamedTensor {
    pub(crate) fn new(name: String, tensor: Tensor) -> Self {
        Self {
            name,
            tensor,
            is_head: false,
            stage: 0,
        }
    }
}

/// An immutable tensor of a user-defined network.
#[derive(Debug)]
pub struct Constant {
    /// A handle shared with the network.
    pub(crate) tensor: Tensor,
    /// The form in which checkpoints store it.
    pub(crate) stored: OwnedTensor,
    stage: usize,
}

/// Parameters and buffers in the order in which the layers were created.
#[derive(Debug, Default)]
pub struct Registry {
    pub parameters: Vec<NamedTensor>,
    /// State that forward passes update, such as BatchNorm's running statistics.
    pub buffers: Vec<NamedTensor>,
    /// Integer buffers that count training steps: `num_batches_tracked` of each BatchNorm. All hold
    /// the same number.
    pub step_counters: Vec<String>,

    pub constants: Vec<Constant>,
}

impl Registry {
    /// Marks the parameters of `layer` as the head (the last layer).
    pub(crate) fn mark_head(&mut self, layer: &str) {
        for named in &mut self.parameters {
            let suffix = named.name.strip_prefix(layer);
            named.is_head = suffix.is_some_and(|rest| rest.starts_with('.'));
        }
    }

    pub(crate) fn add_parameter(&mut self, name: &str, tensor: Tensor) {
        let tensor = tensor.set_requires_grad(true);

        self.parameters
            .push(NamedTensor::new(name.to_owned(), tensor));
    }

    pub(crate) fn add_buffer(&mut self, name: &str, tensor: Tensor) {
        self.buffers.push(NamedTensor::new(name.to_owned(), tensor));
    }

    pub(crate) fn add_constant(&mut self, stored: OwnedTensor) -> Result<(), TchError> {
        let tensor = to_tensor(&stored)?;
        self.constants.push(Constant {
            tensor,
            stored,
            stage: 0,
        });
        Ok(())
    }

    /// Moves all tensors to `device`. For inference only: a trainer lays them out itself.
    ///
    /// # Errors
    /// If the device has no memory for them.
    pub fn move_to(&mut self, device: Device) -> Result<(), TchError> {
        for NamedTensor { tensor, .. } in self.parameters.iter_mut().chain(&mut self.buffers) {
            let moved = tensor.f_detach()?.f_to_device(device)?;
            tensor.f_set_data(&moved)?;
        }
        self.move_constants(|_| device)
    }

    /// Converts convolution weights to channels-last. For inference only.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn to_channels_last(&mut self) -> Result<(), TchError> {
        let parameters = self.parameters.iter_mut().map(|named| &mut named.tensor);
        for tensor in parameters.filter(|tensor| tensor.dim() == 4) {
            let laid_out = channels_last(&tensor.f_detach()?)?;
            tensor.f_set_data(&laid_out)?;
        }
        Ok(())
    }

    /// Assigns each tensor to a stage (the part of the network on one GPU). `stage` maps a tensor's
    /// name to it.
    pub(crate) fn assign_stages(&mut self, stage: impl Fn(&str) -> usize) {
        for named in self.parameters.iter_mut().chain(&mut self.buffers) {
            named.stage = stage(&named.name);
        }
        for constant in &mut self.constants {
            constant.stage = stage(&constant.stored.name);
        }
    }

    /// Moves each constant to the `device` of its stage.
    pub(crate) fn move_constants(
        &mut self,
        device: impl Fn(usize) -> Device,
    ) -> Result<(), TchError> {
        for Constant { tensor, stage, .. } in &mut self.constants {
            let moved = tensor.f_to_device(device(*stage))?;
            tensor.f_set_data(&moved)?;
        }
        Ok(())
    }

    /// Looks up a parameter, buffer or constant. Step counters have no tensor.
    pub(crate) fn tensor(&self, name: &str) -> Option<&Tensor> {
        let named = self.parameters.iter().chain(&self.buffers);
        let constants = self.constants.iter();
        let constants = constants.map(|entry| (&entry.stored.name, &entry.tensor));
        let mut all = named
            .map(|entry| (&entry.name, &entry.tensor))
            .chain(constants);
        all.find(|(candidate, _)| *candidate == name)
            .map(|(_, tensor)| tensor)
    }
}

/// Converts a tensor read from a file, keeping its element type.
pub(super) fn to_tensor(stored: &OwnedTensor) -> Result<Tensor, TchError> {
    let shape: Vec<i64> = stored.shape.iter().copied().map(super::to_i64).collect();
    let kind = match stored.dtype {
        Dtype::Bool => Kind::Bool,
        Dtype::U8 => Kind::Uint8,
        Dtype::I32 => Kind::Int,
        Dtype::I64 => Kind::Int64,
        Dtype::F16 => Kind::Half,
        Dtype::Bf16 => Kind::BFloat16,
        Dtype::F32 => Kind::Float,
        Dtype::F64 => Kind::Double,
    };
    Tensor::f_from_data_size(&stored.bytes, &shape, kind)
}
