//! The types through which a worker profiles its engine.

use convoy_replay::profile::SampledLines;

/// How much [`crate::Engine::start_profile`] records of each operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProfileDetail {
    /// Only its times, which affects training least.
    Times,
    /// Also the shapes of its inputs.
    Shapes,
}

/// Returns whether the worker is waiting for other workers at this moment.
pub type IsWaiting = Box<dyn Fn() -> bool + Send>;

/// Samples the lines that a script and its loader processes execute.
pub trait LineSampler: Send {
    /// Ends the sampling without waiting.
    fn stop(&mut self);

    /// Returns the samples, after [`Self::stop`]. It may take seconds, so it is not for the thread
    /// that trains.
    fn collect(self: Box<Self>) -> SampledLines;
}
