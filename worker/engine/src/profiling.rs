//! The types through which a worker profiles its engine.

use convoy_replay::profile::SampledLines;

/// How much [`crate::Engine::start_profile`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProfileDetail {
    /// For a running job: only the operators' times. A script's step can be of any length, so its
    /// recording may end within one.
    Limited,
    /// For a replay: all operators, with the shapes of their inputs.
    Full,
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
