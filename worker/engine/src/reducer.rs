//! Implements [`Reducer`], through which a training step all-reduces its buffers, on top of a
//! [`Collective`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_collective::{Collective, CollectiveError, OpTag, ReduceOp, SharedBuffer, Ticket};
use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};

/// A buffer that steps all-reduce, and the operation to use.
pub type SharedReduction = (Arc<dyn SharedBuffer>, ReduceOp);

/// Reduces an engine's buffers over the members of a group.
pub struct GroupReducer {
    collective: Arc<dyn Collective>,
    reductions: Vec<SharedReduction>,
    /// The all-reduce in flight for each buffer (called a region by `Reducer`), if any.
    tickets: Mutex<Vec<Option<Ticket>>>,
}

impl GroupReducer {
    pub fn new(collective: Arc<dyn Collective>, reductions: Vec<SharedReduction>) -> Self {
        let tickets = Mutex::new(reductions.iter().map(|_| None).collect());
        Self {
            collective,
            reductions,
            tickets,
        }
    }

    fn tickets(&self) -> MutexGuard<'_, Vec<Option<Ticket>>> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reducer for GroupReducer {
    fn submit(&self, region: usize, tag: ReduceTag) -> Result<(), ReduceError> {
        let tag = OpTag {
            generation: tag.generation.0,
            step: tag.step.0,
            phase: tag.phase as u8,
            bucket: u32::try_from(region).unwrap_or(u32::MAX),
        };
        let (buffer, op) = &self.reductions[region];
        let ticket = self
            .collective
            .submit_in_step(Arc::clone(buffer), *op, tag)
            .map_err(reduce_error)?;
        self.tickets()[region] = Some(ticket);
        Ok(())
    }

    fn wait(&self, region: usize) -> Result<(), ReduceError> {
        let ticket = self.tickets()[region].take();
        ticket.map_or(Ok(()), |ticket| {
            self.collective.wait(ticket).map_err(reduce_error)
        })
    }

    fn wait_on_gpu(&self) -> Result<(), ReduceError> {
        self.collective.wait_on_gpu().map_err(reduce_error)
    }

    fn gpu_stall_time(&self) -> Duration {
        self.collective.gpu_stalls().total()
    }

    fn needs_confirmation(&self) -> bool {
        self.collective.needs_confirmation()
    }

    fn check(&self) -> Result<(), ReduceError> {
        self.collective.check().map_err(reduce_error)
    }
}

fn reduce_error(error: CollectiveError) -> ReduceError {
    ReduceError(error.to_string())
}
