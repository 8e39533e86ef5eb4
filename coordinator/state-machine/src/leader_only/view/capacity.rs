//! A training job's spares, and what lost workers cost it in speed.

use crate::job::{Job, PhaseName};
use crate::text::saturating_u32;

/// Speeds are fractions of the speed with all requested workers. They follow from the counts of
/// data shards, so a slow worker does not change them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Capacity {
    pub spares_wanted: u32,
    /// Without those that are about to take over from a lost worker.
    pub spares_ready: u32,
    pub speed: f64,
    /// The speed after one more worker is lost; 0 if the job would wait.
    pub speed_after_loss: f64,
}

impl Capacity {
    /// `None` unless the job is training.
    pub(super) fn new(job: &Job) -> Option<Self> {
        let members = saturating_u32(job.live_members().count());
        if members == 0 || job.state() != PhaseName::Training {
            return None;
        }
        // Spares fill up the active size. A job that shrinks still has more workers than that.
        let workers = members.min(job.active_size()).max(training_workers(job));
        let spares_ready = members - workers;
        let bounds = job.spec.bounds();
        let speed = |workers| bounds.relative_speed(workers, job.max_workers).min(1.0);
        Some(Self {
            // A job that fell to a smaller size keeps a spare, even if its spec has none.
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
