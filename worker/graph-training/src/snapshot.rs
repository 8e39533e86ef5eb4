//! Takes and restores snapshots of the replicated training state: the weights, optimizer state and
//! counters that are identical on all workers.

mod digest;
mod items;
mod slice_copy;

use std::collections::BTreeMap;

use convoy_checkpoint::{Dtype, MODEL_PREFIX, TensorView, weights_sha256};
use convoy_common::timeline::BestEvaluation;
use convoy_step::slice_copy::model_sha256;
use convoy_step::state::Accounting;
use tch::{Kind, TchError, Tensor};

use self::items::{
    BEST_SCORE, EPOCH_HASH_SUM, EPOCH_SAMPLES, EVALUATIONS_SINCE, FlatView, LOSS_SCALE, StateItem,
    UPDATES,
};
use crate::error::TrainingError;
use crate::trainer::Trainer;

/// A copy of one tensor on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostTensor {
    /// `model.<name>`, `trained.<name>`, `optimizer.<state>.<name>` or `state.<key>`; see
    /// [`Trainer::snapshot`].
    pub name: String,
    pub dtype: Dtype,
    pub shape: Vec<usize>,
    /// Little-endian values, row-major.
    pub bytes: Vec<u8>,
}

impl HostTensor {
    /// Borrows the tensor in the form that the checkpoint crate takes.
    #[must_use]
    pub fn view(&self) -> TensorView<'_> {
        TensorView {
            name: &self.name,
            dtype: self.dtype,
            shape: &self.shape,
            bytes: &self.bytes,
        }
    }

    fn integer(name: String, value: u64) -> Self {
        Self {
            name,
            dtype: Dtype::I64,
            shape: Vec::new(),
            bytes: value.to_le_bytes().to_vec(),
        }
    }

    fn from_view(name: String, view: &FlatView<'_>, scratch: &mut Vec<f32>) -> Self {
        let mut bytes = Vec::with_capacity(view.len() * size_of::<f32>());
        view.read_row_major(scratch, |values| {
            bytes.extend_from_slice(bytemuck::cast_slice(values));
        });
        Self {
            name,
            dtype: Dtype::F32,
            shape: view.shape().to_vec(),
            bytes,
        }
    }
}

/// A copy of the whole replicated state, in an order that is the same on every member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub tensors: Vec<HostTensor>,
}

impl Snapshot {
    /// SHA-256 of the model's tensors, named as in an exported file. Equal exactly if the weights
    /// are.
    #[must_use]
    pub fn weights_sha256(&self) -> [u8; 32] {
        model_sha256(self.tensors.iter().map(HostTensor::view))
    }

    /// SHA-256 of the whole replicated state.
    #[must_use]
    pub fn state_sha256(&self) -> [u8; 32] {
        weights_sha256(self.tensors.iter().map(HostTensor::view))
    }
}

/// A snapshot that doesn't fit the job's model, optimizer and reproducibility.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A required tensor is missing.
    #[error(
        "the saved state lacks {name}, which this job's model, optimizer or reproducibility setting requires"
    )]
    Missing { name: String },
    /// The snapshot has an unexpected tensor.
    #[error(
        "the saved state has an unexpected tensor {name}, which this job's model, optimizer and reproducibility setting don't use"
    )]
    Unknown { name: String },
    /// A tensor name occurs twice.
    #[error("the saved state contains {name} twice")]
    Duplicate { name: String },
    /// Type, shape or length differs.
    #[error("{name} in the saved state is {found}, but this job expects {expected}")]
    Mismatch {
        name: String,
        found: String,
        expected: String,
    },
    /// A constant differs, so the snapshot is from a different network.
    #[error(
        "the constant {name} in the saved state differs from model.file: use the model file that the job started with"
    )]
    ConstantMismatch { name: String },
    /// A layer's step counter differs from the optimizer's update count.
    #[error(
        "the step counter {name} in the saved state is {found}, but the optimizer's update count is {updates}"
    )]
    CounterMismatch {
        name: String,
        found: u64,
        /// The value of `state.updates`.
        updates: u64,
    },
}

impl Trainer {
    /// A copy of the whole replicated state. `model.<name>` are the weights that evaluation uses
    /// and `export` writes. If the job keeps an average of the weights they are the average, and
    /// the weights that the steps update are `trained.<name>`.
    ///
    /// # Errors
    /// None at present.
    pub fn snapshot(&self) -> Result<Snapshot, TrainingError> {
        let mut scratch = Vec::new();
        let copy = |(name, item)| match item {
            StateItem::Floats(view) => HostTensor::from_view(name, &view, &mut scratch),
            StateItem::Count(value) => HostTensor::integer(name, value),
            StateItem::Constant(stored) => HostTensor {
                name,
                dtype: stored.dtype,
                shape: stored.shape.clone(),
                bytes: stored.bytes.clone(),
            },
        };
        Ok(Snapshot {
            tensors: self.state_items().into_iter().map(copy).collect(),
        })
    }

    /// Restores a snapshot taken by any trainer of the same job. Changes nothing unless the whole
    /// snapshot matches.
    ///
    /// # Errors
    /// If a name, type or shape differs from this job's, or if libtorch fails.
    pub fn restore(&mut self, snapshot: &Snapshot) -> Result<(), TrainingError> {
        self.restore_from(snapshot.tensors.iter().map(HostTensor::view))
    }

    /// Like [`Trainer::restore`], from borrowed tensors.
    ///
    /// # Errors
    /// As [`Trainer::restore`].
    pub fn restore_from<'s>(
        &mut self,
        state: impl Iterator<Item = TensorView<'s>>,
    ) -> Result<(), TrainingError> {
        let items = self.state_items();
        let tensors = validate_tensors(&items, state)?;
        // After validation, a counter is missing only if this job does not use it; it reads as 0.
        let count = |name: &str| tensors.get(name).map_or(0, read_count);
        let updates = count(UPDATES);
        for counter in &self.model.registry.step_counters {
            let name = format!("{MODEL_PREFIX}{counter}");
            let found = count(&name);
            if found != updates {
                return Err(RestoreError::CounterMismatch {
                    name,
                    found,
                    updates,
                }
                .into());
            }
        }
        for (name, item) in &items {
            if let (StateItem::Floats(view), Some(tensor)) = (item, tensors.get(name.as_str())) {
                write(&view.tensor(), tensor)
                    .map_err(|source| TrainingError::torch("restore the state", source))?;
            }
        }
        self.invalidate_caches()?;
        self.loss_scale.restore(count(LOSS_SCALE));
        self.updates = updates;
        self.accounting = Accounting {
            samples: count(EPOCH_SAMPLES),
            hash_sum: count(EPOCH_HASH_SUM),
        };
        self.best = self.best.map(|_| BestEvaluation {
            score: count(BEST_SCORE),
            evaluations_since: count(EVALUATIONS_SINCE),
        });
        Ok(())
    }
}

/// Checks that the snapshot's tensors match `items` exactly, and returns them by name.
fn validate_tensors<'s>(
    items: &[(String, StateItem<'_>)],
    state: impl Iterator<Item = TensorView<'s>>,
) -> Result<BTreeMap<&'s str, TensorView<'s>>, RestoreError> {
    let mut tensors = BTreeMap::new();
    for tensor in state {
        if tensors.insert(tensor.name, tensor).is_some() {
            let name = tensor.name.to_owned();
            return Err(RestoreError::Duplicate { name });
        }
    }
    let mut unknown = tensors.clone();
    for (name, item) in items {
        let Some(tensor) = unknown.remove(name.as_str()) else {
            return Err(RestoreError::Missing { name: name.clone() });
        };
        check_type_and_shape(&tensor, item)?;
        if matches!(item, StateItem::Constant(stored) if stored.bytes != tensor.bytes) {
            return Err(RestoreError::ConstantMismatch { name: name.clone() });
        }
    }
    match unknown.pop_first() {
        Some((name, _)) => Err(RestoreError::Unknown {
            name: name.to_owned(),
        }),
        None => Ok(tensors),
    }
}

fn check_type_and_shape(tensor: &TensorView<'_>, item: &StateItem<'_>) -> Result<(), RestoreError> {
    let (dtype, shape, bytes) = (item.dtype(), item.shape(), item.bytes());
    if tensor.dtype == dtype && tensor.shape == shape && tensor.bytes.len() == bytes {
        return Ok(());
    }
    Err(RestoreError::Mismatch {
        name: tensor.name.to_owned(),
        found: format!(
            "{} {:?} in {} bytes",
            tensor.dtype.name(),
            tensor.shape,
            tensor.bytes.len()
        ),
        expected: format!("{} {shape:?} in {bytes} bytes", dtype.name()),
    })
}

fn write(memory: &Tensor, tensor: &TensorView<'_>) -> Result<(), TchError> {
    let shape = memory.size();
    let values = Tensor::f_from_data_size(tensor.bytes, &shape, Kind::Float)?;
    memory.shallow_clone().f_copy_(&values)
}

/// The tensor's length must already have been checked.
fn read_count(tensor: &TensorView<'_>) -> u64 {
    let mut bytes = [0; size_of::<u64>()];
    bytes.copy_from_slice(tensor.bytes);
    u64::from_le_bytes(bytes)
}
