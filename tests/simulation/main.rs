//! Deterministic simulation tests. A *schedule* is one seeded run of a [`world`] (coordinators,
//! disks, network, clients, agents, workers and a job) with injected faults. Time is simulated, and
//! a seed always produces the same events.
//!
//! `CONVOY_SIMULATION_SEED=N` replays one schedule. `CONVOY_SIMULATION_SCHEDULES=N` sets the number
//! of schedules per suite, and `CONVOY_SIMULATION_BASE=N` selects different seeds.
//! `CONVOY_SIMULATION_SECONDS=N` is the time budget of the long run.
//! `CONVOY_SIMULATION_WHOLE_TRACE=1` omits no lines from the trace of a failure.

mod command_nodes;
mod false_alarms;
mod migration;
mod mutations;
mod queue;
mod record;
mod runner;
mod scheduler;
mod schedules;
mod stopwatch;
mod world;

/// The same allocator as in production coordinators.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
