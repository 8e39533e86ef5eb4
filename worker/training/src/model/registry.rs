//! The tensors of a network by name.

use convoy_checkpoint::{Dtype, OwnedTensor};
use tch::{Device, Kind, TchError, Tensor};

use crate::memory_format::channels_last;

/// A parameter or buffer.
#[derive(Debug)]
pub struct NamedTensor {
    /// As `state_dict()` of PyTorch names it.
    pub name: String,
    /// The tensor; a handle that shares it with the layer.
    pub tensor: Tensor,
    /// Part of the last layer, which is always trained.
    pub is_head: bool,
    /// The ordinal of the device that computes with it.
    pub(crate) stage: usize,
}

impl NamedTensor {
    /// One that training changes.
    pub(crate) fn new(name: String, tensor: Tensor) -> Self {
        Self {
            name,
            tensor,
            is_head: false,
            stage: 0,
        }
    }
}

/// A tensor of a network of the user's own that nothing changes.
#[derive(Debug)]
pub struct Constant {
    /// A handle that shares it with the network.
    pub(crate) tensor: Tensor,
    /// As checkpoints have it.
    pub(crate) stored: OwnedTensor,
    stage: usize,
}

/// Where the entries of a `state_dict()` are kept, by index.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Parameter(usize),
    Buffer(usize),
    StepCounter(usize),
}

/// One entry of a network's `state_dict()`.
#[derive(Clone, Copy, Debug)]
pub struct StateEntry<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its tensor; `None` for a counter of training steps, a scalar of 64-bit integers.
    pub tensor: Option<&'a Tensor>,
}

/// Parameters and buffers in the order in which the layers were made.
#[derive(Debug, Default)]
pub struct Registry {
    /// What is trained.
    pub parameters: Vec<NamedTensor>,
    /// What training steps record, such as BatchNorm's running statistics.
    pub buffers: Vec<NamedTensor>,
    /// Integer buffers that count training steps: `num_batches_tracked` of each BatchNorm. All hold the same number.
    pub step_counters: Vec<String>,
    /// What nothing changes, in no `state()`.
    pub constants: Vec<Constant>,
    /// All others as they were made.
    order: Vec<Entry>,
}

impl Registry {
    /// Every entry in PyTorch's order: layer by layer as they were made, of a BatchNorm first the parameters.
    pub fn state(&self) -> impl Iterator<Item = StateEntry<'_>> {
        self.order.iter().map(|entry| match *entry {
            Entry::Parameter(index) => StateEntry::of(&self.parameters[index]),
            Entry::Buffer(index) => StateEntry::of(&self.buffers[index]),
            Entry::StepCounter(index) => StateEntry {
                name: &self.step_counters[index],
                tensor: None,
            },
        })
    }

    /// The layer of this name is the last one.
    pub(crate) fn mark_head(&mut self, layer: &str) {
        for named in &mut self.parameters {
            let own = named.name.strip_prefix(layer);
            named.is_head = own.is_some_and(|rest| rest.starts_with('.'));
        }
    }

    pub(crate) fn parameter(&mut self, name: &str, tensor: Tensor) {
        let tensor = tensor.set_requires_grad(true);
        self.order.push(Entry::Parameter(self.parameters.len()));
        self.parameters
            .push(NamedTensor::new(name.to_owned(), tensor));
    }

    pub(crate) fn buffer(&mut self, name: &str, tensor: Tensor) {
        self.order.push(Entry::Buffer(self.buffers.len()));
        self.buffers.push(NamedTensor::new(name.to_owned(), tensor));
    }

    pub(crate) fn constant(&mut self, stored: OwnedTensor) -> Result<(), TchError> {
        let tensor = tensor_of(&stored)?;
        self.constants.push(Constant {
            tensor,
            stored,
            stage: 0,
        });
        Ok(())
    }

    /// Moves all tensors, for a model that is not trained: a trainer lays them out itself.
    ///
    /// # Errors
    /// If the device has no memory for them.
    pub fn move_to(&mut self, device: Device) -> Result<(), TchError> {
        for NamedTensor { tensor, .. } in self.parameters.iter_mut().chain(&mut self.buffers) {
            let there = tensor.f_detach()?.f_to_device(device)?;
            tensor.f_set_data(&there)?;
        }
        self.move_constants(|_| device)
    }

    /// Puts the channels of convolution weights side by side, for a model that is not trained.
    ///
    /// # Errors
    /// If there is no memory for that.
    pub fn to_channels_last(&mut self) -> Result<(), TchError> {
        let parameters = self.parameters.iter_mut().map(|named| &mut named.tensor);
        for tensor in parameters.filter(|tensor| tensor.dim() == 4) {
            let laid_out = channels_last(&tensor.f_detach()?)?;
            tensor.f_set_data(&laid_out)?;
        }
        Ok(())
    }

    /// `stage` takes the name of a tensor.
    pub(crate) fn assign_stages(&mut self, stage: impl Fn(&str) -> usize) {
        for named in self.parameters.iter_mut().chain(&mut self.buffers) {
            named.stage = stage(&named.name);
        }
        for constant in &mut self.constants {
            constant.stage = stage(&constant.stored.name);
        }
    }

    /// Has constants lie on the `device` of their stage.
    pub(crate) fn move_constants(
        &mut self,
        device: impl Fn(usize) -> Device,
    ) -> Result<(), TchError> {
        for Constant { tensor, stage, .. } in &mut self.constants {
            let there = tensor.f_to_device(device(*stage))?;
            tensor.f_set_data(&there)?;
        }
        Ok(())
    }

    /// The tensor of this name, but for counters.
    pub(crate) fn tensor(&self, name: &str) -> Option<&Tensor> {
        let named = self.parameters.iter().chain(&self.buffers);
        let constants = self.constants.iter();
        let constants = constants.map(|one| (&one.stored.name, &one.tensor));
        let mut all = named.map(|one| (&one.name, &one.tensor)).chain(constants);
        all.find(|(found, _)| *found == name)
            .map(|(_, tensor)| tensor)
    }

    /// A buffer that counts training steps.
    pub(crate) fn step_counter(&mut self, name: String) {
        self.order
            .push(Entry::StepCounter(self.step_counters.len()));
        self.step_counters.push(name);
    }
}

impl<'a> StateEntry<'a> {
    fn of(named: &'a NamedTensor) -> Self {
        Self {
            name: &named.name,
            tensor: Some(&named.tensor),
        }
    }
}

/// A tensor of a file, in its own type.
pub(super) fn tensor_of(stored: &OwnedTensor) -> Result<Tensor, TchError> {
    let shape: Vec<i64> = stored.shape.iter().copied().map(super::signed).collect();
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
