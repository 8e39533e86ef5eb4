//! The kinds of job.
//!
//! Specs, jobs and their views each have a method `kind`. Code that chooses advice, a view or a
//! behaviour by kind matches on its result, so that the compiler finds a kind that was left out.

/// What a job runs. `C` is what the spec, job or view at hand knows about a command.
///
/// **Invariant:** never stored or sent. Those forms have an optional field `command` instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind<C> {
    /// Convoy runs the training steps, of a network or of a script.
    Training,
    /// An arbitrary program, whose steps Convoy can't see; see [`crate::command`].
    Command(C),
}

impl<C> From<Option<C>> for JobKind<C> {
    fn from(command: Option<C>) -> Self {
        command.map_or(Self::Training, Self::Command)
    }
}
