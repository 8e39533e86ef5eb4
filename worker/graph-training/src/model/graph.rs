//! One graph of a network (training, evaluation, loss and so on), bound to the network's tensors
//! and run by libtorch.

use std::ops::Range;
use std::sync::PoisonError;

use convoy_common::order::mix;
use convoy_network::{AUXILIARY, BackboneSplit, Computation, NetworkDescription};
use convoy_replay::profile::line_label;
use convoy_torch::{Program, TorchError};
use tch::{TchError, Tensor};

use super::fuse::NO_OP;
use super::registry::Registry;
use super::{GENERATOR, Pass, Trace};

/// A list of calls that can be run whole, or in two parts split before the last layer.
pub(super) struct Graph {
    pub(super) program: Program,
    /// The value indexes of the arguments: images and named inputs, or outputs and targets.
    arguments: Vec<usize>,
    pub(super) computation: Computation,
    /// Whether the backward pass may recompute random calls.
    pub(super) uses_rng_in_backward: bool,
    /// Where the last layer begins; without one, the whole graph counts as the head.
    pub(super) split: Option<BackboneSplit>,
}

impl Graph {
    pub(super) fn new(
        registry: &Registry,
        network: &NetworkDescription,
        computation: &Computation,
    ) -> Result<Self, TorchError> {
        let mut program = Program::new(computation.inputs.len())?;
        for (index, name) in computation.inputs.iter().enumerate() {
            if let Some(tensor) = name.as_ref().and_then(|name| registry.tensor(name)) {
                let is_buffer = registry
                    .buffers
                    .iter()
                    .any(|buffer| Some(&buffer.name) == name.as_ref());
                program.bind(index, tensor, is_buffer)?;
            }
        }
        let mut source_lines = computation.source_lines.iter();
        for (call, last_uses) in computation.calls.iter().zip(computation.last_uses()) {
            let operator = match call.operator.as_str() {
                // This call is only a marker.
                AUXILIARY => NO_OP,
                operator => operator,
            };
            program.push_call(operator, &call.values, &last_uses)?;
            if let Some(Some(line)) = source_lines.next() {
                program.label_call(&line_label(line))?;
            }
        }
        if let Some(value_index) = computation.sample_losses {
            program.keep(value_index);
        }
        let arguments = computation.runtime_inputs();
        // Each half of a split graph takes one tensor, so a graph with named inputs is not split.
        let split = BackboneSplit::find(network, computation).filter(|_| arguments.len() == 1);
        Ok(Self {
            program,
            computation: computation.clone(),
            uses_rng_in_backward: false,
            split,
            arguments,
        })
    }

    /// Runs all calls. Random calls use libtorch's generator without reseeding it.
    pub(super) fn run(&self, first: &Tensor, rest: &[Tensor]) -> Result<Tensor, TchError> {
        let tensors = [first].into_iter().chain(rest);
        let arguments = self.arguments.iter().copied().zip(tensors);
        let Computation { calls, output, .. } = &self.computation;
        let output = self.program.run(0..calls.len(), arguments, *output);
        output.map_err(to_tch_error)
    }

    pub(super) fn take_sample_losses(&self) -> Result<Option<Tensor>, TchError> {
        self.program.take_kept().map_err(to_tch_error)
    }

    /// Like [`Graph::run`], but records a memory trace and saves nothing for the backward pass.
    pub(super) fn trace(
        &self,
        first: &Tensor,
        rest: &[Tensor],
    ) -> Result<(Tensor, Trace), TchError> {
        let computation = &self.computation;
        let arguments = self
            .arguments
            .iter()
            .copied()
            .zip([first].into_iter().chain(rest));
        let (output, events) = self
            .program
            .trace(arguments, computation.output)
            .map_err(to_tch_error)?;
        let inputs = computation.inputs.len();
        // Both lists are indexed by value. A result that nothing reads dies at its own call.
        let mut last_reads =
            Vec::from_iter(std::iter::repeat_n(0, inputs).chain(0..computation.calls.len()));
        // Inputs without a name are supplied at run time, so they come from the batch.
        let mut reads_batch = Vec::from_iter(computation.inputs.iter().map(Option::is_none));
        for (index, call) in computation.calls.iter().enumerate() {
            let mut depends_on_batch = false;
            call.for_each_ref(|value_index| {
                last_reads[value_index] = index;
                depends_on_batch |= reads_batch[value_index];
            });
            reads_batch.push(depends_on_batch);
        }
        last_reads[computation.output] = computation.calls.len();
        let trace = Trace {
            events,
            // Drop the entries of the inputs, which leaves one entry per call.
            last_reads: last_reads.split_off(inputs),
            reads_batch: reads_batch.split_off(inputs),
        };
        Ok((output, trace))
    }

    /// The names of the tensors that each call reads.
    pub(super) fn weights_by_call(&self) -> Vec<Vec<&str>> {
        let Computation { inputs, calls, .. } = &self.computation;
        let names = calls.iter().map(|call| {
            let mut names = Vec::new();
            call.for_each_ref(|value_index| {
                names.extend(inputs.get(value_index).and_then(Option::as_deref))
            });
            names
        });
        names.collect()
    }

    pub(super) fn recompute(&mut self, calls: Range<usize>) -> Result<(), TorchError> {
        self.uses_rng_in_backward = self.program.uses_rng();
        self.program.recompute(calls)
    }

    /// Runs the calls before `split`.
    pub(super) fn run_before(
        &self,
        split: BackboneSplit,
        images: &Tensor,
    ) -> Result<Tensor, TchError> {
        self.run_range(
            0..split.first_call,
            self.arguments[0],
            images,
            split.features_index,
        )
    }

    /// Runs the calls from `split` on, given the result of [`Graph::run_before`].
    pub(super) fn run_after(
        &self,
        split: BackboneSplit,
        features: &Tensor,
    ) -> Result<Tensor, TchError> {
        let calls = split.first_call..self.computation.calls.len();
        self.run_range(
            calls,
            split.features_index,
            features,
            self.computation.output,
        )
    }

    /// Calls `run` with libtorch's generator seeded from the pass's seed and `stream`.
    pub(super) fn with_seed<T>(&self, pass: Pass, stream: u64, run: impl FnOnce() -> T) -> T {
        let _generator = match pass {
            Pass::Training { seed } if self.program.uses_rng() => {
                let generator = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
                tch::manual_seed(mix(seed ^ stream).cast_signed());
                Some(generator)
            }
            Pass::Training { .. } | Pass::Evaluation => None,
        };
        run()
    }

    /// Runs `calls` with `tensor` as the value at index `input`. Returns the value at `output`.
    fn run_range(
        &self,
        calls: Range<usize>,
        input: usize,
        tensor: &Tensor,
        output: usize,
    ) -> Result<Tensor, TchError> {
        let output = self.program.run(calls, [(input, tensor)], output);
        output.map_err(to_tch_error)
    }
}

fn to_tch_error(error: TorchError) -> TchError {
    TchError::Torch(error.to_string())
}
