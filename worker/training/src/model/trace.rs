//! What a network's calls read, make and save, for planning its memory.

use std::ops::Range;
use std::sync::{MutexGuard, PoisonError};

use convoy_torch::{TorchError, TraceEvent};
use tch::{Kind, TchError, Tensor};

use super::graph::Graph;
use super::{GENERATOR, Model, Pass};
use crate::memory::bytes_of;

/// One run of a graph.
pub(crate) struct Trace {
    pub(crate) events: Vec<TraceEvent>,
    /// By call: the last one that reads its result; the number of calls for the output.
    pub(crate) last_reads: Vec<usize>,
    /// By call: whether its result depends on the batch, and not on the weights alone.
    pub(crate) reads_batch: Vec<bool>,
}

/// A forward pass in training.
pub(crate) struct TracedPass {
    pub(crate) network: Trace,
    /// If the network has its own.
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
        let buffers = self.registry.buffers.iter().map(|one| &one.tensor);
        let before = Vec::from_iter(buffers.clone().map(Tensor::copy));
        let pass = Pass::Training { seed: 0 };
        let (outputs, network) = self
            .training
            .seeded(pass, 0, || self.training.trace(images, inputs))?;
        let outputs = outputs.f_to_kind(Kind::Float)?;
        // A classifier's batch has no fields.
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
        for (buffer, values) in buffers.zip(&before) {
            tch::no_grad(|| buffer.shallow_clone().f_copy_(values))?;
        }
        Ok(TracedPass {
            network,
            loss: loss.map(|(_, trace)| trace),
            output_bytes: bytes_of(&outputs),
        })
    }

    /// For each graph, that of training first, the names of the tensors that each call reads.
    pub(crate) fn weights_by_call(&self) -> Vec<Vec<Vec<&str>>> {
        let optional = [&self.loss, &self.prediction, &self.metric_sums]
            .into_iter()
            .flatten();
        let graphs = [&self.training, &self.evaluation]
            .into_iter()
            .chain(optional);
        graphs.map(Graph::weights_by_call).collect()
    }

    /// From now on backward computes the activations of these calls again.
    pub(crate) fn recompute(&mut self, segments: &[Range<usize>]) -> Result<(), TorchError> {
        segments
            .iter()
            .try_for_each(|calls| self.training.recompute(calls.clone()))
    }

    /// To be held during backward, which may draw the forward pass's random numbers again.
    pub(crate) fn lock_generator(&self) -> Option<MutexGuard<'static, ()>> {
        let lock = || GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
        self.training.draws_in_backward.then(lock)
    }
}
