//! Splits a network into stages of about equal memory, one per GPU.
//!
//! The network's graph is a list of operator *calls*. A stage starts at a call that is the first to
//! read some parameter. Each tensor is placed on the stage of the first call that reads it, along
//! with all tensors that are ever read together with it. The *boundaries* are the indexes of
//! the calls at which the second and later stages start.

use std::collections::BTreeMap;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::memory::DeviceMemory;
use convoy_network::TensorRole;
use convoy_step::buckets::RING_BUCKET_ELEMENTS;

use super::activations::Activations;
use super::{MemorySpec, subsample, tensor_bytes};
use crate::error::TrainingError;
use crate::model::Model;
use crate::trainer_spec::TrainerSpec;

/// Limits the candidate boundaries, since the search is quadratic in their number.
const MAX_BOUNDARIES: usize = 512;
/// Recomputation shrinks the activations by about this factor.
const RECOMPUTED_DIVISOR: u64 = 3;
/// The memory that buffers take, in multiples of their f32 size. The first device holds their
/// current values, their values at the start of the step, and their i64 sums, which count twice.
const BUFFER_COPIES: u64 = 4;

/// The tensors of a network, by name.
pub(super) struct Weights(BTreeMap<String, Weight>);

#[derive(Clone, Copy)]
struct Weight {
    role: TensorRole,
    bytes: u64,
    /// The first training call that reads this tensor or one read together with it; 0 if none.
    first_call: usize,
}

impl Weights {
    pub(super) fn new(model: &Model) -> Self {
        let registry = &model.registry;
        let parameters = registry
            .parameters
            .iter()
            .map(|entry| (&entry.name, &entry.tensor, TensorRole::Parameter));
        let buffers = registry
            .buffers
            .iter()
            .map(|entry| (&entry.name, &entry.tensor, TensorRole::Buffer));
        let constants = registry
            .constants
            .iter()
            .map(|entry| (&entry.stored.name, &entry.tensor, TensorRole::Constant));
        let first_calls = first_calls(model);
        let weights = parameters
            .chain(buffers)
            .chain(constants)
            .map(|(name, tensor, role)| {
                let weight = Weight {
                    role,
                    bytes: tensor_bytes(tensor),
                    first_call: first_calls.get(name.as_str()).copied().unwrap_or(0),
                };
                (name.clone(), weight)
            });
        Self(weights.collect())
    }

    pub(super) fn stage(&self, name: &str, boundaries: &[usize]) -> usize {
        self.0
            .get(name)
            .map_or(0, |weight| weight.stage(boundaries))
    }

    /// Each stage's memory. `activations` includes only the *pending* gradients, which are computed
    /// but not yet added to the sums.
    pub(super) fn memory_by_stage(
        &self,
        boundaries: &[usize],
        spec: &TrainerSpec,
    ) -> Vec<DeviceMemory> {
        let mut devices = vec![DeviceMemory::default(); boundaries.len() + 1];
        let bucket_bytes = spec
            .parameter_memory((RING_BUCKET_ELEMENTS * size_of::<f32>()) as u64)
            .activations;
        for weight in self.0.values() {
            let (device, usage) = (&mut devices[weight.stage(boundaries)], weight.memory(spec));
            device.weights += usage.weights;
            device.optimizer += usage.optimizer;
            device.gradients += usage.gradients;
            if boundaries.is_empty() {
                // With one stage, all gradients are pending at the end of the backward pass.
                device.activations += usage.activations;
            } else if weight.role == TensorRole::Parameter {
                // With several stages, gradients are added to the sums one bucket at a time. A
                // bucket ends with the parameter that fills it, so at most a full bucket plus the
                // largest parameter is pending.
                device.activations = device.activations.max(usage.activations + bucket_bytes);
            }
            if weight.role == TensorRole::Buffer {
                // One copy is already counted in `weights`. The others are listed under
                // `gradients`.
                devices[0].gradients += (BUFFER_COPIES - 1) * weight.bytes;
            }
        }
        devices
    }

    /// Chooses the first call of each stage but the first, minimizing the largest stage.
    pub(super) fn boundaries(
        &self,
        activations: &Activations,
        memory: MemorySpec,
        spec: &TrainerSpec,
    ) -> Result<Vec<usize>, TrainingError> {
        let parameters = self
            .0
            .values()
            .filter(|weight| weight.role == TensorRole::Parameter);
        let mut layer_starts = Vec::from_iter(parameters.map(|weight| weight.first_call));
        layer_starts.sort_unstable();
        layer_starts.dedup();
        // The first layer starts stage 0. A boundary must not separate tensors that share memory.
        let later = layer_starts.into_iter().skip(1);
        let candidates =
            Vec::from_iter(later.filter(|call| !activations.has_aliases_before(*call)));
        let candidates = subsample(&candidates, MAX_BOUNDARIES, |call| {
            activations.bytes_before(call)
        });
        if candidates.len() + 1 < memory.stages {
            let headline = format!(
                "the model can be split across at most {} of the {} GPUs requested",
                candidates.len() + 1,
                memory.stages
            );
            let error = Diagnostic::error(Code::INVALID_VALUE, headline);
            return Err(TrainingError::Memory(
                error.hint("lower training.gpus_per_worker"),
            ));
        }
        let divisor = if memory.recompute {
            RECOMPUTED_DIVISOR
        } else {
            1
        };
        // A call costs the activations that it saves, plus the state of the tensors that it reads
        // first.
        let mut costs = Vec::from_iter(
            activations
                .saved_bytes(0)
                .into_iter()
                .map(|bytes| bytes / divisor),
        );
        for weight in self.0.values() {
            if let Some(cost) = costs.get_mut(weight.first_call) {
                let usage = weight.memory(spec);
                *cost += usage.total() - usage.activations;
            }
        }
        Ok(balanced_partition(&costs, &candidates, memory.stages))
    }
}

impl Weight {
    fn stage(&self, boundaries: &[usize]) -> usize {
        boundaries.partition_point(|boundary| *boundary <= self.first_call)
    }

    fn memory(&self, spec: &TrainerSpec) -> DeviceMemory {
        match self.role {
            TensorRole::Parameter => spec.parameter_memory(self.bytes),
            TensorRole::Buffer | TensorRole::Constant | TensorRole::Counter => DeviceMemory {
                weights: self.bytes,
                ..DeviceMemory::default()
            },
        }
    }
}

/// Computes [`Weight::first_call`], propagating the earliest call among tensors that are read
/// together.
fn first_calls(model: &Model) -> BTreeMap<&str, usize> {
    let graphs = model.weights_by_call();
    let mut first_call_by_name = BTreeMap::new();
    // Start from the first read in the training graph, which is `graphs[0]`.
    for (call, names) in graphs.iter().take(1).flatten().enumerate() {
        for name in names {
            first_call_by_name.entry(*name).or_insert(call);
        }
    }
    // Tensors that one call reads must share a GPU, in every graph. Repeat until that holds.
    loop {
        let mut has_changed = false;
        for names in graphs.iter().flatten() {
            let Some(first) = names
                .iter()
                .filter_map(|name| first_call_by_name.get(name).copied())
                .min()
            else {
                continue;
            };
            for name in names {
                let previous = first_call_by_name.insert(*name, first);
                has_changed |= previous != Some(first);
            }
        }
        if !has_changed {
            return first_call_by_name;
        }
    }
}

/// Picks boundaries from `candidates` that split `costs` into `parts` parts, minimizing the largest
/// part's sum.
fn balanced_partition(costs: &[u64], candidates: &[usize], parts: usize) -> Vec<usize> {
    let ends = [candidates, &[costs.len()]].concat();
    // `sums[i]` is the total cost before `ends[i]`.
    let sums = Vec::from_iter(ends.iter().map(|end| costs[..*end].iter().sum::<u64>()));
    // Dynamic programming: `best[end]` splits the costs before `ends[end]` into as many parts as
    // there have been rounds. It is `None` if there are too few candidates for that.
    let single_part = |sum: &u64| {
        Some(Partition {
            largest_sum: *sum,
            boundaries: Vec::new(),
        })
    };
    let mut best = Vec::from_iter(sums.iter().map(single_part));
    for _ in 1..parts {
        // Each round adds one part, from `ends[cut]` to `ends[end]`, at the `cut` that keeps the
        // largest part smallest.
        let add_part = |end: usize| {
            let with_cut = |cut: usize| {
                let before = best[cut].as_ref()?;
                Some((before.largest_sum.max(sums[end] - sums[cut]), cut))
            };
            let (largest_sum, cut) = (0..end).filter_map(with_cut).min()?;
            let mut boundaries = best[cut].as_ref()?.boundaries.clone();
            boundaries.push(ends[cut]);
            Some(Partition {
                largest_sum,
                boundaries,
            })
        };
        best = (0..ends.len()).map(add_part).collect();
    }
    // The last entry covers all of `costs`.
    let whole = best.pop().flatten();
    whole.map_or_else(Vec::new, |partition| partition.boundaries)
}

struct Partition {
    largest_sum: u64,
    boundaries: Vec<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_part_is_as_small_as_the_boundaries_allow_and_none_is_empty() {
        let costs = [1, 1, 1, 1, 4, 8];
        assert_eq!(
            balanced_partition(&costs, &[1, 2, 3, 4, 5], 1),
            [0_usize; 0]
        );
        assert_eq!(balanced_partition(&costs, &[1, 2, 3, 4, 5], 2), [5]);
        assert_eq!(balanced_partition(&costs, &[1, 4], 2), [4]);
        assert_eq!(balanced_partition(&costs, &[1, 4], 3), [1, 4]);
    }
}
