//! Reports a training job's spares (standby workers without data shards), and estimates how much
//! losing workers slows the job.

use crate::job::{Job, PhaseName};
use crate::text::saturating_u32;

/// Spare counts and estimated speeds. A speed of 1 is the speed with all requested workers.
/// Estimates use only the number of data shards per worker, not measured step times.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Capacity {
    pub spares_wanted: u32,
    /// The number of available spares, excluding those about to replace a lost worker.
    pub spares_ready: u32,
    pub speed: f64,
    /// The speed if one more worker were lost; 0 if too few would remain to train.
    pub speed_after_loss: f64,
}

impl Capacity {
    /// `None` unless the job is training.
    pub(super) fn new(job: &Job) -> Option<Self> {
        let members = saturating_u32(job.live_members().count());
        if members == 0 || job.state() != PhaseName::Training {
            return None;
        }
        // Count the workers that train or are about to: spares are promoted until `active_size`
        // workers train. While a job shrinks, more than `active_size` may still be training.
        let workers = members.min(job.active_size()).max(training_workers(job));
        let spares_ready = members - workers;
        let bounds = job.spec.bounds();
        let speed = |workers| bounds.relative_speed(workers, job.max_workers).min(1.0);
        Some(Self {
            // A job that has shrunk may have more spares than its spec asks for. Count them as
            // wanted, so that `spares_ready` never exceeds `spares_wanted`.
            spares_wanted: job.spec.spares().max(spares_ready),
            spares_ready,
            speed: speed(workers),
            speed_after_loss: speed(workers.min(members - 1)),
        })
    }
}

/// The number of live members that own data shards.
pub(super) fn training_workers(job: &Job) -> u32 {
    let owners = job.live_members().filter(|member| !member.is_spare());
    saturating_u32(owners.count())
}
