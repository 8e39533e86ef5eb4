//! Seeded schedules of what goes wrong, under simulated time, in one [`world`]: coordinators with their disks, network and clients, and a
//! job with all who work on it. Nothing here waits, and a seed gives the same course of events every time.
//!
//! `CONVOY_SIMULATION_SEED=N` runs one schedule and shows what happened, `CONVOY_SIMULATION_SCHEDULES=N` runs so many of
//! each kind, `CONVOY_SIMULATION_BASE=N` other ones.

mod many;
mod mutations;
mod queue;
mod record;
mod scheduler;
mod schedules;
mod world;

/// That of the coordinators whose code runs here.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
