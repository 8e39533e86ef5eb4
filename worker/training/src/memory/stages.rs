//! Cuts a network into stages of about equal memory.
//!
//! A stage begins with a call that is the first to read some parameters. Each tensor lies on the
//! stage of the first call that reads it, and so do all that are ever read together with it.

use std::collections::BTreeMap;

use convoy_common::memory::DeviceMemory;

use super::activations::Activations;
use super::{MemorySpec, bytes_of, thinned};
use crate::buckets::RING_BUCKET;
use crate::error::TrainingError;
use crate::model::Model;
use crate::trainer_spec::TrainerSpec;

/// Choosing takes their square.
const MAX_BOUNDARIES: usize = 512;
/// About what is left of the activations when they are computed twice.
const RECOMPUTED_DIVISOR: u64 = 3;
/// The first device has the values of buffers, those of the step's start, and their sums in i64.
const BUFFER_COPIES: u64 = 4;

/// The tensors of a network, by name.
pub(super) struct Weights(BTreeMap<String, Weight>);

#[derive(Clone, Copy)]
struct Weight {
    role: Role,
    bytes: u64,
    /// In training, of it or of a tensor that belongs with it; 0 if there is none.
    first_call: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Parameter,
    Buffer,
    Constant,
}

impl Weights {
    pub(super) fn new(model: &Model) -> Self {
        let registry = &model.registry;
        let parameters = registry
            .parameters
            .iter()
            .map(|one| (&one.name, &one.tensor, Role::Parameter));
        let buffers = registry
            .buffers
            .iter()
            .map(|one| (&one.name, &one.tensor, Role::Buffer));
        let constants = registry
            .constants
            .iter()
            .map(|one| (&one.stored.name, &one.tensor, Role::Constant));
        let first_calls = first_calls(model);
        let weights = parameters
            .chain(buffers)
            .chain(constants)
            .map(|(name, tensor, role)| {
                let weight = Weight {
                    role,
                    bytes: bytes_of(tensor),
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

    /// Of the activations, these have only the gradients that wait to be added.
    pub(super) fn on_stages(&self, boundaries: &[usize], spec: &TrainerSpec) -> Vec<DeviceMemory> {
        let mut devices = vec![DeviceMemory::default(); boundaries.len() + 1];
        let bucket = spec
            .memory_of_parameters((RING_BUCKET * size_of::<f32>()) as u64)
            .activations;
        for weight in self.0.values() {
            let (device, own) = (&mut devices[weight.stage(boundaries)], weight.memory(spec));
            device.weights += own.weights;
            device.optimizer += own.optimizer;
            device.gradients += own.gradients;
            device.activations = match boundaries {
                [] => device.activations + own.activations,
                // Stages add their gradients bucket by bucket, and each parameter may end one.
                _ if weight.role == Role::Parameter => {
                    device.activations.max(own.activations + bucket)
                }
                _ => device.activations,
            };
            if weight.role == Role::Buffer {
                devices[0].gradients += (BUFFER_COPIES - 1) * weight.bytes;
            }
        }
        devices
    }

    /// The first call of each stage but the first, so that the largest stage is as small as it can be.
    pub(super) fn boundaries(
        &self,
        activations: &Activations,
        memory: MemorySpec,
        spec: &TrainerSpec,
    ) -> Result<Vec<usize>, TrainingError> {
        let parameters = self
            .0
            .values()
            .filter(|weight| weight.role == Role::Parameter);
        let mut layers = Vec::from_iter(parameters.map(|weight| weight.first_call));
        layers.sort_unstable();
        layers.dedup();
        let later = layers.into_iter().skip(1);
        let possible = Vec::from_iter(later.filter(|call| !activations.has_views_before(*call)));
        let possible = thinned(&possible, MAX_BOUNDARIES, |call| {
            activations.bytes_before(call)
        });
        if possible.len() + 1 < memory.stages {
            return Err(TrainingError::Memory(format!(
                "the network can be cut into at most {} stages, not {}: lower training.gpus_per_worker",
                possible.len() + 1,
                memory.stages
            )));
        }
        let divisor = if memory.recompute {
            RECOMPUTED_DIVISOR
        } else {
            1
        };
        let mut costs = Vec::from_iter(
            activations
                .saved(0)
                .into_iter()
                .map(|bytes| bytes / divisor),
        );
        for weight in self.0.values() {
            if let Some(cost) = costs.get_mut(weight.first_call) {
                let own = weight.memory(spec);
                *cost += own.total() - own.activations;
            }
        }
        Ok(balanced(&costs, &possible, memory.stages))
    }
}

impl Weight {
    fn stage(&self, boundaries: &[usize]) -> usize {
        boundaries.partition_point(|boundary| *boundary <= self.first_call)
    }

    fn memory(&self, spec: &TrainerSpec) -> DeviceMemory {
        match self.role {
            Role::Parameter => spec.memory_of_parameters(self.bytes),
            Role::Buffer | Role::Constant => DeviceMemory {
                weights: self.bytes,
                ..DeviceMemory::default()
            },
        }
    }
}

/// See [`Weight::first_call`].
fn first_calls(model: &Model) -> BTreeMap<&str, usize> {
    let graphs = model.weights_by_call();
    let mut firsts = BTreeMap::new();
    for (call, names) in graphs.iter().take(1).flatten().enumerate() {
        for name in names {
            firsts.entry(*name).or_insert(call);
        }
    }
    loop {
        let mut has_changed = false;
        for names in graphs.iter().flatten() {
            let Some(first) = names
                .iter()
                .filter_map(|name| firsts.get(name).copied())
                .min()
            else {
                continue;
            };
            for name in names {
                has_changed |= firsts.insert(*name, first) != Some(first);
            }
        }
        if !has_changed {
            return firsts;
        }
    }
}

/// Of the `possible` boundaries, those that leave `parts` parts with the least largest sum of costs.
fn balanced(costs: &[u64], possible: &[usize], parts: usize) -> Vec<usize> {
    let ends = [possible, &[costs.len()]].concat();
    let sums = Vec::from_iter(ends.iter().map(|end| costs[..*end].iter().sum::<u64>()));
    // For each end, the best way to cut what lies before it into the parts so far.
    let mut best = Vec::from_iter(sums.iter().map(|sum| Some((*sum, Vec::new()))));
    for _ in 1..parts {
        best = Vec::from_iter((0..ends.len()).map(|end| {
            let largest =
                |cut: usize| Some((best[cut].as_ref()?.0.max(sums[end] - sums[cut]), cut));
            let (largest, cut) = (0..end).filter_map(largest).min()?;
            let (_, before) = best[cut].as_ref()?;
            Some((largest, [before.as_slice(), &[ends[cut]]].concat()))
        }));
    }
    best.pop()
        .flatten()
        .map(|(_, cuts)| cuts)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_part_is_as_small_as_the_boundaries_allow_and_none_is_empty() {
        let costs = [1, 1, 1, 1, 4, 8];
        assert_eq!(balanced(&costs, &[1, 2, 3, 4, 5], 1), [0_usize; 0]);
        assert_eq!(balanced(&costs, &[1, 2, 3, 4, 5], 2), [5]);
        assert_eq!(balanced(&costs, &[1, 4], 2), [4]);
        assert_eq!(balanced(&costs, &[1, 4], 3), [1, 4]);
    }
}
