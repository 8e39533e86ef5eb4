//! Whole jobs on GPUs: on the stand-in, or on real ones in the bundle of `cargo xtask gpu-bundle`.
//! That has no source tree, so whatever a test needs of it is compiled in.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod allocation;
mod built_in_tasks;
mod checks;
mod counts;
mod faults;
mod forks;
mod gallery;
mod gpus;
mod inference;
mod options;
mod pixels;
mod pytorch;
mod stages;
mod startup;
mod step;
mod submit;
mod training;
mod varying;
