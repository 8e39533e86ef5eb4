//! Describes an all-reduce: a region of the trainer's memory, and how the workers' values for it
//! are combined.

use std::sync::Arc;

use convoy_torch::Region;

/// How the workers' values are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReduceOperation {
    Sum,
    Max,
}

/// A region to all-reduce, and the operation to use.
#[derive(Clone, Debug)]
pub struct Reduction {
    pub region: Arc<Region>,
    pub operation: ReduceOperation,
}

impl Reduction {
    pub(crate) fn sum(region: Arc<Region>) -> Self {
        let operation = ReduceOperation::Sum;
        Self { region, operation }
    }

    pub(crate) fn max(region: Arc<Region>) -> Self {
        let operation = ReduceOperation::Max;
        Self { region, operation }
    }
}
