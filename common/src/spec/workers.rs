//! Checks a requested number of workers against the limits of a job spec.

use serde::{Deserialize, Serialize};

use super::JobSpec;
use crate::diagnostic::{Code, Diagnostic};
use crate::job_kind::JobKind;
use crate::limits::MAX_DATA_SHARDS;

/// A spec's limits on the number of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerBounds {
    /// The number of micro-batches per step. Each worker needs at least one.
    pub data_shards: u32,
    /// With fewer workers, the job waits.
    pub min_workers: u32,
    pub max_workers: u32,
}

/// Why a job can't run with the requested number of workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub enum WorkerCountError {
    /// Some worker would own no shard.
    MoreThanShards { workers: u32, data_shards: u32 },
    /// Below `elastic.min_workers`.
    TooFew { workers: u32, min_workers: u32 },
    /// Above `elastic.max_workers`.
    TooMany { workers: u32, max_workers: u32 },
}

impl WorkerCountError {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let (headline, hint) = match *self {
            Self::MoreThanShards {
                workers,
                data_shards,
            } => (
                format!(
                    "more workers than data shards: {workers} workers cannot share {data_shards} \
                     data shards, since each worker needs at least one"
                ),
                format!(
                    "use at most {data_shards} workers, or raise training.data_shards and \
                     elastic.max_workers"
                ),
            ),
            Self::TooFew {
                workers,
                min_workers,
            } => (
                format!(
                    "too few workers: {workers} requested, but the job has elastic.min_workers = \
                     {min_workers}"
                ),
                format!("use {min_workers} or more workers, or lower elastic.min_workers"),
            ),
            Self::TooMany {
                workers,
                max_workers,
            } => (
                format!(
                    "too many workers: {workers} requested, but the job has elastic.max_workers = \
                     {max_workers}"
                ),
                format!("use at most {max_workers} workers, or raise elastic.max_workers"),
            ),
        };
        Diagnostic::error(Code::WORKER_COUNT, headline).hint(hint)
    }
}

impl WorkerBounds {
    /// Whether a job with these bounds can run with `workers` workers.
    ///
    /// # Errors
    /// If `workers` exceeds the data shards or is outside the elastic bounds.
    pub fn check(&self, workers: u32) -> Result<(), WorkerCountError> {
        let Self {
            data_shards,
            min_workers,
            max_workers,
        } = *self;
        if workers > data_shards {
            return Err(WorkerCountError::MoreThanShards {
                workers,
                data_shards,
            });
        }
        if workers < min_workers {
            return Err(WorkerCountError::TooFew {
                workers,
                min_workers,
            });
        }
        if workers > max_workers {
            return Err(WorkerCountError::TooMany {
                workers,
                max_workers,
            });
        }
        Ok(())
    }

    /// The job's speed with `workers` equally fast workers, as a fraction of its speed with
    /// `requested` workers. A step takes as long as the worker with the most data shards needs.
    /// Returns 0 if the job would wait for more workers.
    #[must_use]
    pub fn relative_speed(&self, workers: u32, requested: u32) -> f64 {
        let max_shards = |workers: u32| f64::from(self.data_shards.div_ceil(workers.max(1)).max(1));
        match workers < self.min_workers.max(1) {
            true => 0.0,
            false => max_shards(requested) / max_shards(workers),
        }
    }
}

impl JobSpec {
    /// The spec's limits on the number of workers.
    #[must_use]
    pub fn worker_bounds(&self) -> WorkerBounds {
        match self.kind() {
            JobKind::Training => WorkerBounds {
                data_shards: self.data_shards(),
                min_workers: self.elastic.min_workers,
                max_workers: self.elastic.max_workers,
            },
            // A command has no data shards or `[elastic]` table, so only the global limit applies.
            JobKind::Command(_) => WorkerBounds {
                data_shards: MAX_DATA_SHARDS,
                min_workers: 1,
                max_workers: MAX_DATA_SHARDS,
            },
        }
    }

    /// Whether the job can run with `workers` workers.
    ///
    /// # Errors
    /// See [`WorkerBounds::check`].
    pub fn check_workers(&self, workers: u32) -> Result<(), WorkerCountError> {
        self.worker_bounds().check(workers)
    }
}
