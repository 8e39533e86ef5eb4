//! The worker side of `convoy bench`. Each *member* process reads one request per line from
//! standard input, runs it, and replies with one line of JSON on standard output.
//!
//! A member prints its listen address, reads its peers' addresses, reports that it is ready, and
//! then waits for requests. It exits when its input closes. The Python baselines use the same
//! protocol (`cli/bench/src/protocol.py`).

mod allreduce;
mod arguments;
mod ring;
mod train;

pub(crate) use arguments::BenchCommand;

/// Serves requests until standard input closes.
///
/// # Errors
/// On any failure. `convoy bench` shows the last lines of standard error.
pub(crate) fn run(command: &BenchCommand) -> anyhow::Result<()> {
    match command {
        BenchCommand::BenchAllreduce(member) => allreduce::serve(member),
        BenchCommand::BenchTrain(arguments) => train::serve(arguments),
    }
}
