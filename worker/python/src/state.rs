//! Hashes, transfers, saves and restores the training state of a Python job. The Python module
//! `convoy_worker.state.format` describes that state as named tensors, one of which contains
//! [`EngineState`] as JSON.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_checkpoint::{Dtype, TensorView};
use convoy_collective::HostBuffer;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::digest::StateDigest;
use convoy_common::ids::{Rank, StepIndex};
use convoy_common::timeline::BestEvaluation;
use convoy_engine::{CopyBuffers, Engine, EngineError};
use convoy_kernels::hash::Hasher;
use convoy_step::element_order::ElementOrder;
use convoy_step::loss_scale::LossScale;
use convoy_step::slice_copy::{SliceCopy, select};
use convoy_step::state::{Accounting, StateCounts};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyIterator};
use serde::{Deserialize, Serialize};

use crate::engine::ScriptEngine;
use crate::interface::calls::{self, Tensors};
use crate::interface::{Object, with_python};
use crate::tensor::TensorBuffer;

/// Name of the checkpoint tensor that stores [`ScriptEngine::checkpoint_probe`]. It is only used to
/// verify a restore, and is not part of the training state.
const PROBE_NAME: &str = "state.probe";

/// The part of the training state that is kept in Rust. It is identical on all workers.
pub(crate) struct EngineState {
    pub(crate) updates: u64,
    pub(crate) accounting: Accounting,
    pub(crate) best: BestEvaluation,
    /// The number of steps after which the script has stopped the job.
    pub(crate) stopped_after: Option<StepIndex>,
    pub(crate) loss_scale: LossScale,
    /// Running magnitude of each parameter's gradient; infinite before the first step.
    pub(crate) magnitudes: Vec<f32>,
}

/// [`EngineState`] as JSON. The field names are part of the checkpoint format.
#[derive(Serialize, Deserialize)]
struct StoredState {
    updates: u64,
    epoch_samples: u64,
    epoch_hash_sum: u64,
    best_score: u64,
    evaluations_since_best: u64,
    loss_scale: Option<u64>,
    magnitude_bits: Vec<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopped_after: Option<StepIndex>,
}

impl EngineState {
    pub(crate) fn new(parameters: usize, loss_scale: LossScale) -> Self {
        Self {
            updates: 0,
            accounting: Accounting::default(),
            best: BestEvaluation::default(),
            stopped_after: None,
            loss_scale,
            magnitudes: vec![f32::INFINITY; parameters],
        }
    }

    pub(crate) fn counts(&self) -> StateCounts {
        StateCounts {
            updates: self.updates,
            accounting: self.accounting,
            best: self.best,
            loss_scale: self.loss_scale.encode().unwrap_or_default(),
        }
    }

    pub(crate) fn to_json(&self) -> Result<String, EngineError> {
        let stored = StoredState {
            updates: self.updates,
            epoch_samples: self.accounting.samples,
            epoch_hash_sum: self.accounting.hash_sum,
            best_score: self.best.score,
            evaluations_since_best: self.best.evaluations_since,
            loss_scale: self.loss_scale.encode(),
            magnitude_bits: bytemuck::cast_slice(&self.magnitudes).to_vec(),
            stopped_after: self.stopped_after,
        };
        serde_json::to_string(&stored).map_err(EngineError::fatal)
    }

    pub(crate) fn load_json(&mut self, json: &str) -> Result<(), EngineError> {
        let stored: StoredState = serde_json::from_str(json).map_err(EngineError::fatal)?;
        self.updates = stored.updates;
        self.stopped_after = stored.stopped_after;
        self.accounting = Accounting {
            samples: stored.epoch_samples,
            hash_sum: stored.epoch_hash_sum,
        };
        self.best = BestEvaluation {
            score: stored.best_score,
            evaluations_since: stored.evaluations_since_best,
        };
        if let Some(loss_scale) = stored.loss_scale {
            self.loss_scale.restore(loss_scale);
        }
        for (magnitude, bits) in self.magnitudes.iter_mut().zip(stored.magnitude_bits) {
            *magnitude = f32::from_bits(bits);
        }
        Ok(())
    }
}

impl ScriptEngine {
    /// Returns the current training state as a Python dict of tensors, without copying the weights.
    pub(crate) fn state_tensors(&self) -> Result<Tensors, EngineError> {
        self.runner.state_tensors(self.state.to_json()?)
    }

    /// Hashes the tensors in a Python dict, ignoring their names.
    pub(crate) fn digest_of_tensors(&self, tensors: &Tensors) -> Result<StateDigest, EngineError> {
        let digits = self.runner.digest_state(tensors)?;
        Ok(digest_of_text(&digits))
    }

    fn load_tensors(&mut self, tensors: &Tensors, is_fork: bool) -> Result<(), EngineError> {
        let json = self.runner.load_state(tensors, is_fork)?;
        self.state.load_json(&json)
    }

    /// Sends the state to another worker. The length is sent first so that the receiver can
    /// allocate a buffer: a new optimizer has no state tensors yet from which to infer the size.
    pub(crate) fn send_packed(&self, copy: &mut CopyBuffers<'_>) -> Result<(), EngineError> {
        let tensors = self.state_tensors()?;
        let handover = calls::create_handover(&self.runner)?;
        let words = handover.count_words(&tensors)?;
        copy(&[Arc::new(HostBuffer::new(vec![words]))])?;
        copy_each(&handover.outgoing(&tensors)?, copy)
    }

    /// Receives the state from another worker and returns its digest. The state is loaded only if
    /// the digest matches `announced`.
    pub(crate) fn receive_packed(
        &mut self,
        announced: StateDigest,
        copy: &mut CopyBuffers<'_>,
    ) -> Result<StateDigest, EngineError> {
        let length = Arc::new(HostBuffer::new(vec![0_i64]));
        copy(&[Arc::clone(&length) as _])?;
        let words = length.values()[0];
        let handover = calls::create_handover(&self.runner)?;
        let packed = handover.allocate(words)?;
        copy_each(&handover.incoming(&packed)?, copy)?;
        // Unpacking fails if the header was corrupted in transit, so report a worker error rather
        // than a script error.
        let tensors = calls::unpack(packed).map_err(EngineError::fatal)?;
        let actual = self.digest_of_tensors(&tensors)?;
        if actual != announced {
            return Ok(actual);
        }
        match self.load_tensors(&tensors, false) {
            // The sender runs the same script, so a state mismatch must be a bug in that script.
            Err(EngineError::Restore(error)) => return Err(EngineError::Script(error)),
            loaded => loaded?,
        }
        // Drop the tensors while holding the GIL. Otherwise PyO3 would defer freeing them.
        with_python(|_| {
            drop(tensors);
            Ok(())
        })?;
        handover.release_memory()?;
        if self.state_digest()? != announced {
            let headline = "load_state_dict() of the model, the optimizer or a scheduler does not \
                            restore what state_dict() returned";
            let error = Diagnostic::error(Code::UNSAVED_STATE, headline);
            return Err(EngineError::Script(error.hint("make the two match")));
        }
        Ok(actual)
    }

    /// Copies this rank's share of the checkpoint tensors into `copy`, to be written in the
    /// background.
    pub(crate) fn copy_checkpoint(
        &self,
        step: StepIndex,
        rank: Rank,
        world: u32,
        copy: &mut SliceCopy,
    ) -> Result<(), EngineError> {
        self.runner.prepare_checkpoint(step.0)?;
        let probe = self.checkpoint_probe(step)?;
        let tensors = self.state_tensors()?;
        if let Some(probe) = probe {
            let tensor = calls::from_text(&probe)?;
            with_python(|py| tensors.bind(py).set_item(PROBE_NAME, tensor))?;
        }
        let mut items = Vec::new();
        for (name, dtype, shape) in calls::describe(&tensors)? {
            let Some(dtype) = Dtype::from_name(&dtype) else {
                unreachable!("`describe` names only the types of checkpoints");
            };
            items.push((name, (dtype, shape)));
        }
        let bytes =
            |(dtype, shape): &(Dtype, Vec<usize>)| dtype.bytes() * shape.iter().product::<usize>();
        let selection = select(items, bytes, rank, world);
        // `selection` is this rank's share, and each `item` is a (dtype, shape). `begin` needs the
        // total number of f32 values in it.
        let floats = selection
            .iter()
            .filter(|selected| selected.item.0 == Dtype::F32);
        copy.begin(
            floats
                .map(|selected| bytes(&selected.item) / size_of::<f32>())
                .sum(),
        );
        for selected in &selection {
            let (name, (dtype, shape)) = (&selected.name, &selected.item);
            let tensor = with_python(|py| Ok(tensors.bind(py).as_any().get_item(name)?.unbind()))?;
            let memory = calls::host_bytes(tensor)?;
            let view = TensorView {
                name,
                dtype: *dtype,
                shape,
                bytes: memory.values(),
            };
            copy.push(view, ElementOrder::RowMajor, selected.in_slice);
        }
        Ok(())
    }

    pub(crate) fn restore_checkpoint(
        &mut self,
        stored: &[TensorView<'_>],
    ) -> Result<(), EngineError> {
        let mut tensors = BTreeMap::new();
        for tensor in stored {
            tensors.insert(tensor.name, to_tensor(*tensor)?);
        }
        // A forked job loads its parent's checkpoint before the startup check sets `canary`. All
        // other restores happen after that check.
        let is_fork = self.canary.is_none();
        let tensors = with_python(|py| Ok(tensors.into_pyobject(py)?.unbind()))?;
        self.load_tensors(&tensors, is_fork)?;
        let probe = stored.iter().find(|tensor| tensor.name == PROBE_NAME);
        probe.map_or(Ok(()), |probe| self.compare_after_restore(probe.bytes))
    }
}

/// Copies a checkpoint tensor into a new `torch.Tensor`.
pub(crate) fn to_tensor(tensor: TensorView<'_>) -> Result<Object, EngineError> {
    let bytes = with_python(|py| Ok(PyByteArray::new(py, tensor.bytes).unbind()))?;
    calls::from_bytes(bytes, tensor.dtype.name(), tensor.shape)
}

/// Sends or receives each tensor of a Python iterator by calling `copy` on it.
fn copy_each(buffers: &Py<PyIterator>, copy: &mut CopyBuffers<'_>) -> Result<(), EngineError> {
    let next_buffer = |py: Python<'_>| {
        let next = buffers.bind(py).clone().next();
        next.map(|tensor| tensor?.extract::<TensorBuffer>())
            .transpose()
    };
    while let Some(buffer) = with_python(next_buffer)? {
        copy(&[Arc::new(buffer)])?;
    }
    Ok(())
}

pub(crate) fn digest_of_text(text: &str) -> StateDigest {
    let mut hasher = Hasher::default();
    hasher.write(text.as_bytes());
    StateDigest(hasher.finish().to_be_bytes())
}
