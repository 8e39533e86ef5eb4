//! One computation of a network, bound to its tensors and run by libtorch.

use std::ops::Range;
use std::sync::PoisonError;

use convoy_common::order::mix;
use convoy_network::{AUXILIARY, BackboneSplit, Computation, NetworkDescription};
use convoy_torch::{Program, TorchError};
use tch::{TchError, Tensor};

use super::fuse::NOTHING;
use super::registry::Registry;
use super::{GENERATOR, Pass, Trace};

/// A list of calls that can be run whole, or before and after the last layer.
pub(super) struct Graph {
    program: Program,
    /// The indexes of the arguments: images and named inputs, or outputs and targets.
    arguments: Vec<usize>,
    computation: Computation,
    /// Whether some of its random calls may be made twice.
    pub(super) draws_in_backward: bool,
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
                    .any(|one| Some(&one.name) == name.as_ref());
                program.bind(index, tensor, is_buffer)?;
            }
        }
        for (call, done) in computation.calls.iter().zip(computation.last_uses()) {
            let operator = match call.operator.as_str() {
                AUXILIARY => NOTHING,
                operator => operator,
            };
            program.push_call(operator, &call.values, &done)?;
        }
        let arguments = computation.runtime_inputs();
        Ok(Self {
            program,
            computation: computation.clone(),
            draws_in_backward: false,
            split: BackboneSplit::find(network, computation).filter(|_| arguments.len() == 1),
            arguments,
        })
    }

    /// All calls; random ones draw from libtorch's generator as it is.
    pub(super) fn run(&self, first: &Tensor, others: &[Tensor]) -> Result<Tensor, TchError> {
        let tensors = [first].into_iter().chain(others);
        let arguments = self.arguments.iter().copied().zip(tensors);
        let Computation { calls, output, .. } = &self.computation;
        let output = self.program.run(0..calls.len(), arguments, *output);
        output.map_err(torch_failure)
    }

    /// As [`Graph::run`], without a backward pass to come.
    pub(super) fn trace(
        &self,
        first: &Tensor,
        others: &[Tensor],
    ) -> Result<(Tensor, Trace), TchError> {
        let computation = &self.computation;
        let arguments = self
            .arguments
            .iter()
            .copied()
            .zip([first].into_iter().chain(others));
        let (output, events) = self
            .program
            .trace(arguments, computation.output)
            .map_err(torch_failure)?;
        let inputs = computation.inputs.len();
        let mut last_reads =
            Vec::from_iter(std::iter::repeat_n(0, inputs).chain(0..computation.calls.len()));
        let mut reads_batch = Vec::from_iter(computation.inputs.iter().map(Option::is_none));
        for (index, call) in computation.calls.iter().enumerate() {
            let mut reads = false;
            call.for_each_ref(|place| {
                last_reads[place] = index;
                reads |= reads_batch[place];
            });
            reads_batch.push(reads);
        }
        last_reads[computation.output] = computation.calls.len();
        let trace = Trace {
            events,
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
            call.for_each_ref(|place| names.extend(inputs.get(place).and_then(Option::as_deref)));
            names
        });
        names.collect()
    }

    pub(super) fn recompute(&mut self, calls: Range<usize>) -> Result<(), TorchError> {
        self.draws_in_backward = self.program.uses_rng();
        self.program.recompute(calls)
    }

    /// The calls before `split`.
    pub(super) fn before(&self, split: BackboneSplit, images: &Tensor) -> Result<Tensor, TchError> {
        self.part(
            0..split.first_call,
            self.arguments[0],
            images,
            split.features_index,
        )
    }

    /// The calls from `split` on, given what [`Graph::before`] returned.
    pub(super) fn after(
        &self,
        split: BackboneSplit,
        features: &Tensor,
    ) -> Result<Tensor, TchError> {
        let calls = split.first_call..self.computation.calls.len();
        self.part(
            calls,
            split.features_index,
            features,
            self.computation.output,
        )
    }

    /// Has `run` draw from the seed of the pass, in a stream of its own for each `part`.
    pub(super) fn seeded<T>(&self, pass: Pass, part: u64, run: impl FnOnce() -> T) -> T {
        let _generator = match pass {
            Pass::Training { seed } if self.program.uses_rng() => {
                let generator = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
                tch::manual_seed(mix(seed ^ part).cast_signed());
                Some(generator)
            }
            Pass::Training { .. } | Pass::Evaluation => None,
        };
        run()
    }

    fn part(
        &self,
        calls: Range<usize>,
        input: usize,
        tensor: &Tensor,
        output: usize,
    ) -> Result<Tensor, TchError> {
        let output = self.program.run(calls, [(input, tensor)], output);
        output.map_err(torch_failure)
    }
}

fn torch_failure(error: TorchError) -> TchError {
    TchError::Torch(error.to_string())
}
