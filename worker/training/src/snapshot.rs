//! What all members hold alike: its digest, copies of it, and the way back.

mod digest;
mod places;
mod slice_copy;

use std::collections::BTreeMap;

use convoy_checkpoint::{Dtype, MODEL_PREFIX, TensorView, weights_sha256};
use convoy_common::timeline::BestEvaluation;
use tch::{Kind, TchError, Tensor};

use self::places::{
    BEST_SCORE, EPOCH_HASH_SUM, EPOCH_SAMPLES, EVALUATIONS_SINCE, LOSS_SCALE, Place, UPDATES, View,
};
use crate::error::TrainingError;
use crate::state::Accounting;
use crate::trainer::Trainer;

pub use self::slice_copy::{SliceContent, SliceCopy};

/// A copy of one tensor on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostTensor {
    /// `model.<name>`, `trained.<name>`, `optimizer.<what>.<name>` or `state.<what>`; see [`Trainer::snapshot`].
    pub name: String,
    /// Element type.
    pub dtype: Dtype,
    /// Dimensions.
    pub shape: Vec<usize>,
    /// Little-endian values, row-major.
    pub bytes: Vec<u8>,
}

impl HostTensor {
    /// As the checkpoint crate takes it.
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

    fn copy_of(name: String, view: &View<'_>, scratch: &mut Vec<f32>) -> Self {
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
    /// The tensors.
    pub tensors: Vec<HostTensor>,
}

impl Snapshot {
    /// SHA-256 over the model's tensors by their own names, as in an exported file: equal exactly where the weights are.
    #[must_use]
    pub fn weights_sha256(&self) -> [u8; 32] {
        let model = self.tensors.iter().filter_map(|tensor| {
            let name = tensor.name.strip_prefix(MODEL_PREFIX)?;
            Some(TensorView {
                name,
                ..tensor.view()
            })
        });
        weights_sha256(model)
    }

    /// SHA-256 over everything: equal exactly where the replicated state is.
    #[must_use]
    pub fn state_sha256(&self) -> [u8; 32] {
        weights_sha256(self.tensors.iter().map(HostTensor::view))
    }
}

/// A snapshot that doesn't fit the job's model, optimizer and reproducibility.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Something is not in it.
    #[error(
        "the state to restore lacks {name}, which this job's model, optimizer and reproducibility need"
    )]
    Missing {
        /// Name of the tensor.
        name: String,
    },
    /// Something else is in it.
    #[error(
        "the state to restore holds {name}, which this job's model, optimizer and reproducibility don't have"
    )]
    Unknown {
        /// Name of the tensor.
        name: String,
    },
    /// A name is there twice.
    #[error("the state to restore holds {name} twice")]
    Twice {
        /// Name of the tensor.
        name: String,
    },
    /// Type, shape or length differs.
    #[error("{name} in the state to restore is {found}, this job has {expected}")]
    Kind {
        /// Name of the tensor.
        name: String,
        /// What it is.
        found: String,
        /// What it must be.
        expected: String,
    },
    /// The network is another one.
    #[error(
        "{name} in the state to restore has other values than model.file, and nothing changes it: name the file that the job began with"
    )]
    Constant {
        /// Name of the tensor.
        name: String,
    },
    /// A layer counted other steps than the optimizer.
    #[error("{name} in the state to restore is {found}, but the optimizer made {updates} updates")]
    Counter {
        /// Name of the counter.
        name: String,
        /// Its value.
        found: u64,
        /// `state.updates`.
        updates: u64,
    },
}

impl Trainer {
    /// A copy of the whole replicated state. `model.<name>` are the weights that evaluation uses and `export` writes. If the job
    /// keeps an average of the weights they are the average, and the weights that the steps update are `trained.<name>`.
    ///
    /// # Errors
    /// None at present.
    pub fn snapshot(&self) -> Result<Snapshot, TrainingError> {
        let mut scratch = Vec::new();
        let copy = |(name, place)| match place {
            Place::Floats(view) => HostTensor::copy_of(name, &view, &mut scratch),
            Place::Count(value) => HostTensor::integer(name, value),
            Place::Constant(stored) => HostTensor {
                name,
                dtype: stored.dtype,
                shape: stored.shape.clone(),
                bytes: stored.bytes.clone(),
            },
        };
        Ok(Snapshot {
            tensors: self.places().into_iter().map(copy).collect(),
        })
    }

    /// Makes the replica what it was when the snapshot was taken, by a trainer of the same job. Nothing is changed unless all
    /// of it fits.
    ///
    /// # Errors
    /// If a name, type or shape differs from this job's, or if libtorch fails.
    pub fn restore(&mut self, snapshot: &Snapshot) -> Result<(), TrainingError> {
        self.restore_from(snapshot.tensors.iter().map(HostTensor::view))
    }

    /// As [`Trainer::restore`], from tensors that lie elsewhere.
    ///
    /// # Errors
    /// The same.
    pub fn restore_from<'s>(
        &mut self,
        state: impl Iterator<Item = TensorView<'s>>,
    ) -> Result<(), TrainingError> {
        let places = self.places();
        let tensors = matched(&places, state)?;
        let count = |name: &str| tensors.get(name).map_or(0, number);
        let updates = count(UPDATES);
        for counter in &self.model.registry.step_counters {
            let name = format!("{MODEL_PREFIX}{counter}");
            let found = count(&name);
            if found != updates {
                return Err(RestoreError::Counter {
                    name,
                    found,
                    updates,
                }
                .into());
            }
        }
        for (name, place) in &places {
            if let (Place::Floats(view), Some(tensor)) = (place, tensors.get(name.as_str())) {
                write(&view.tensor(), tensor).map_err(|source| TrainingError::Torch {
                    operation: "restore the state",
                    source,
                })?;
            }
        }
        self.forget_computed()?;
        self.loss_scale.set(count(LOSS_SCALE));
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

/// The tensors of a snapshot by name, once it is known that they are what belongs into `places`.
fn matched<'s>(
    places: &[(String, Place<'_>)],
    state: impl Iterator<Item = TensorView<'s>>,
) -> Result<BTreeMap<&'s str, TensorView<'s>>, RestoreError> {
    let mut tensors = BTreeMap::new();
    for tensor in state {
        if tensors.insert(tensor.name, tensor).is_some() {
            let name = tensor.name.to_owned();
            return Err(RestoreError::Twice { name });
        }
    }
    let mut unknown = tensors.clone();
    for (name, place) in places {
        let Some(tensor) = unknown.remove(name.as_str()) else {
            return Err(RestoreError::Missing { name: name.clone() });
        };
        check_kind(&tensor, place)?;
        if matches!(place, Place::Constant(stored) if stored.bytes != tensor.bytes) {
            return Err(RestoreError::Constant { name: name.clone() });
        }
    }
    match unknown.pop_first() {
        Some((name, _)) => Err(RestoreError::Unknown {
            name: name.to_owned(),
        }),
        None => Ok(tensors),
    }
}

fn check_kind(tensor: &TensorView<'_>, place: &Place<'_>) -> Result<(), RestoreError> {
    let (dtype, shape, bytes) = (place.dtype(), place.shape(), place.bytes());
    if tensor.dtype == dtype && tensor.shape == shape && tensor.bytes.len() == bytes {
        return Ok(());
    }
    Err(RestoreError::Kind {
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

/// The value of a count; its length was checked.
fn number(tensor: &TensorView<'_>) -> u64 {
    let mut bytes = [0; size_of::<u64>()];
    bytes.copy_from_slice(tensor.bytes);
    u64::from_le_bytes(bytes)
}
