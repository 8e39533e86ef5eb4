//! Traces which tensors a network's calls read, create and save, for memory planning.

use std::ops::Range;
use std::sync::{MutexGuard, PoisonError};

use convoy_torch::{TorchError, TraceEvent};
use tch::{Kind, TchError, Tensor};

use super::graph::Graph;
use super::{GENERATOR, Model, Pass};
use crate::memory::tensor_bytes;

/// One run of a graph.
pub(crate) struct Trace {
    pub(crate) events: Vec<TraceEvent>,
    /// Per call, the last call that reads its result. For the graph's output this is the number of
    /// calls.
    pub(crate) last_reads: Vec<usize>,
    /// Per call, whether its result depends on the batch and not only on the weights.
    pub(crate) reads_batch: Vec<bool>,
}

/// A forward pass in training.
pub(crate) struct TracedPass {
    pub(crate) network: Trace,
    /// The trace of the custom loss, if any.
    pub(crate) loss: Option<Trace>,
    pub(crate) output_bytes: u64,
}

impl Model {
    /// Runs a training pass that keeps no activations and leaves the model as it was.
    pub(crate) fn trace(
        &self,
        images: &Tensor,
        inputs: &[Tensor],
        targets: &[Tensor],
    ) -> Result<TracedPass, TchError> {
        let buffers = self.registry.buffers.iter().map(|named| &named.tensor);
        let before = Vec::from_iter(buffers.clone().map(Tensor::copy));
        let pass = Pass::Training { seed: 0 };
        let (outputs, network) = self
            .training
            .with_seed(pass, 0, || self.training.trace(images, inputs))?;
        let outputs = outputs.f_to_kind(Kind::Float)?;
        // A classifier's targets are its labels, which the caller does not pass. Use zeros.
        let labels = [Tensor::f_zeros(
            [images.size()[0]],
            (Kind::Int64, images.device()),
        )?];
        let targets = if targets.is_empty() {
            &labels[..]
        } else {
            targets
        };
        let loss = self
            .loss
            .as_ref()
            .map(|loss| loss.trace(&outputs, targets))
            .transpose()?;
        // Undo the pass's update of the BatchNorm statistics.
        for (buffer, values) in buffers.zip(&before) {
            tch::no_grad(|| buffer.shallow_clone().f_copy_(values))?;
        }
        Ok(TracedPass {
            network,
            loss: loss.map(|(_, trace)| trace),
            output_bytes: tensor_bytes(&outputs),
        })
    }

    /// The names of the tensors that are read, by graph and then by call. The training graph comes
    /// first.
    pub(crate) fn weights_by_call(&self) -> Vec<Vec<Vec<&str>>> {
        let optional = [&self.loss, &self.prediction, &self.metric_sums]
            .into_iter()
            .flatten();
        let graphs = [&self.training, &self.evaluation]
            .into_iter()
            .chain(optional);
        graphs.map(Graph::weights_by_call).collect()
    }

    /// Makes the backward pass recompute the activations of `segments`.
    pub(crate) fn recompute(&mut self, segments: &[Range<usize>]) -> Result<(), TorchError> {
        segments
            .iter()
            .try_for_each(|calls| self.training.recompute(calls.clone()))
    }

    /// Hold this during the backward pass, which may redraw the forward pass's random numbers.
    pub(crate) fn lock_generator(&self) -> Option<MutexGuard<'static, ()>> {
        let lock = || GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
        self.training.uses_rng_in_backward.then(lock)
    }
}
