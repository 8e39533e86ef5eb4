//! Adapts a trainer's `Region`s (ranges of its tensor memory) to the `SharedBuffer` trait that
//! collective operations use, so that neither crate depends on the other.

use std::sync::Arc;

use convoy_collective::{CollectiveError, Dtype, Elements, MemoryLocation, ReduceOp, SharedBuffer};
use convoy_engine::{CopyBuffers, SharedReduction};
use convoy_graph_training::{ReduceOperation, Reduction, Trainer};
use convoy_torch::{ElementType, Region};

/// The buffers that the steps and evaluations of `trainer` all-reduce, each with its operation.
pub fn shared_reductions(trainer: &Trainer) -> Vec<SharedReduction> {
    let share = |Reduction { region, operation }: &Reduction| match operation {
        ReduceOperation::Sum => (shared(region), ReduceOp::Sum),
        ReduceOperation::Max => (shared(region), ReduceOp::Max),
    };
    trainer.reductions().iter().map(share).collect()
}

/// Sends or receives the state of `trainer` in place.
pub(crate) fn copy_state(
    trainer: &Trainer,
    copy: &mut CopyBuffers<'_>,
) -> Result<(), CollectiveError> {
    let regions = trainer.state_regions();
    // The regions are lent to the collective for the duration of the copy.
    regions.iter().for_each(|region| region.lend());
    let outcome = copy(&Vec::from_iter(regions.iter().map(shared)));
    regions.iter().for_each(|region| region.take_back());
    outcome
}

pub(crate) fn shared(region: &Arc<Region>) -> Arc<dyn SharedBuffer> {
    Arc::new(RegionBuffer(Arc::clone(region)))
}

struct RegionBuffer(Arc<Region>);

impl SharedBuffer for RegionBuffer {
    fn dtype(&self) -> Dtype {
        match self.0.dtype() {
            ElementType::F32 => Dtype::F32,
            ElementType::I32 => Dtype::I32,
            ElementType::I64 => Dtype::I64,
        }
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn location(&self) -> MemoryLocation {
        let address = self.0.gpu_address();
        address.map_or(MemoryLocation::Host, |(ordinal, address)| {
            MemoryLocation::Device { ordinal, address }
        })
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        self.0.with_elements(|elements| match elements {
            convoy_torch::Elements::F32(values) => visit(Elements::F32(values)),
            convoy_torch::Elements::I32(values) => visit(Elements::I32(values)),
            convoy_torch::Elements::I64(values) => visit(Elements::I64(values)),
        });
    }
}
