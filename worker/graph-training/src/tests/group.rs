//! A minimal all-reduce for tests: members are threads that add their values under a lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex};

use convoy_gpu_stand_in::driver::run_kernel;
use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};
use convoy_torch::{ElementType, Elements, Region};

use crate::{ReduceOperation, Reduction};

/// The members' contributions to one reduction so far.
#[derive(Default)]
struct Sum {
    members: u32,
    floats: Vec<f64>,
    integers: Vec<i64>,
}

/// State shared by the members: the sums, keyed by region and submission count.
#[derive(Default)]
pub(super) struct ThreadGroup {
    sums: Mutex<BTreeMap<(usize, u64), Sum>>,
    arrived: Condvar,
}

/// One member's handle to a [`ThreadGroup`].
pub(super) struct ThreadReducer {
    group: Arc<ThreadGroup>,
    world: u32,
    reductions: Vec<Reduction>,
    /// The submission count of each region, and the step of the latest submission.
    submitted: Mutex<(Vec<u64>, u64)>,
    broken_at: Option<u64>,
}

impl ThreadReducer {
    pub(super) fn new(group: &Arc<ThreadGroup>, world: u32, reductions: &[Reduction]) -> Self {
        Self {
            group: Arc::clone(group),
            world,
            reductions: reductions.to_vec(),
            submitted: Mutex::new((vec![0; reductions.len()], 0)),
            broken_at: None,
        }
    }

    /// A single-member group whose reductions fail in `step`.
    pub(super) fn broken_at(step: u64, reductions: &[Reduction]) -> Self {
        Self {
            broken_at: Some(step),
            ..Self::new(&Arc::default(), 1, reductions)
        }
    }
}

impl Reducer for ThreadReducer {
    fn submit(&self, region: usize, tag: ReduceTag) -> Result<(), ReduceError> {
        let mut submitted = self.submitted.lock().unwrap();
        submitted.1 = tag.step.0;
        submitted.0[region] += 1;
        let mut sums = self.group.sums.lock().unwrap();
        let sum = sums.entry((region, submitted.0[region])).or_default();
        sum.members += 1;
        let Reduction { region, operation } = &self.reductions[region];
        with_elements(region, |elements| match elements {
            Elements::F32(values) => {
                sum.floats.resize(values.len(), 0.0);
                for (sum, value) in sum.floats.iter_mut().zip(values) {
                    *sum += f64::from(*value);
                }
            }
            Elements::I32(values) => {
                sum.add(*operation, values.iter().copied().map(i64::from));
            }
            Elements::I64(values) => sum.add(*operation, values.iter().copied()),
        });
        self.group.arrived.notify_all();
        Ok(())
    }

    fn wait(&self, region: usize) -> Result<(), ReduceError> {
        let (sequence, step) = {
            let submitted = self.submitted.lock().unwrap();
            (submitted.0[region], submitted.1)
        };
        if self.broken_at == Some(step) {
            return Err(ReduceError("rank 1 is gone".to_owned()));
        }
        let key = (region, sequence);
        let sums = self.group.sums.lock().unwrap();
        let incomplete = |sums: &mut BTreeMap<_, Sum>| sums[&key].members < self.world;
        let sums = self.group.arrived.wait_while(sums, incomplete).unwrap();
        let Sum {
            floats, integers, ..
        } = &sums[&key];
        with_elements(&self.reductions[region].region, |elements| match elements {
            Elements::F32(values) => {
                for (value, sum) in values.iter_mut().zip(floats) {
                    *value = *sum as f32;
                }
            }
            Elements::I32(values) => {
                for (value, sum) in values.iter_mut().zip(integers) {
                    *value = i32::try_from(*sum).expect("sums of gradients fit");
                }
            }
            Elements::I64(values) => values.copy_from_slice(integers),
        });
        Ok(())
    }
}

/// Visits a region's values, on the host or on the GPU stand-in.
fn with_elements(region: &Region, visit: impl FnOnce(Elements<'_>)) {
    let Some((_, address)) = region.gpu_address() else {
        return region.with_elements(visit);
    };
    match region.dtype() {
        ElementType::F32 => {
            run_kernel(address, region.len(), |values| visit(Elements::F32(values)))
        }
        ElementType::I32 => {
            run_kernel(address, region.len(), |values| visit(Elements::I32(values)))
        }
        ElementType::I64 => {
            run_kernel(address, region.len(), |values| visit(Elements::I64(values)))
        }
    }
}

impl Sum {
    fn add(&mut self, operation: ReduceOperation, values: impl ExactSizeIterator<Item = i64>) {
        self.integers.resize(values.len(), 0);
        for (sum, value) in self.integers.iter_mut().zip(values) {
            *sum = match operation {
                ReduceOperation::Sum => sum.wrapping_add(value),
                // Starts from 0, so it is only correct for non-negative values.
                ReduceOperation::Max => value.max(*sum),
            };
        }
    }
}
