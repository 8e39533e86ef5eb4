//! Status API types for a job's productive and lost time.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Where a job's time went.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobTime {
    /// Since the job first got slots, without the time for which it was paused or queued.
    pub whole_job: TimePeriod,
    /// The last ten minutes of that time, or all of it if it is shorter.
    pub recent: TimePeriod,
}

/// A period of a job, divided into productive and lost time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TimePeriod {
    /// The sum of `productive_seconds` and all `lost_seconds`.
    pub seconds: f64,
    /// The time that the retained steps need at full speed, with their all-reduces.
    pub productive_seconds: f64,
    /// `productive_seconds` as a fraction of `seconds`; 0 if the period is empty.
    pub productive_share: f64,
    /// By cause: `startup`, `data_wait`, `slow_workers`, `missing_workers`, `evaluation`,
    /// `checkpoints`, `recovery`, `waiting`, `rework` and `other`. Later releases may add causes.
    pub lost_seconds: BTreeMap<String, f64>,
    /// Null if no cause takes 1% of the period.
    pub largest_loss: Option<LargestLoss>,
}

/// The cause that took the most time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LargestLoss {
    /// A key of `lost_seconds`.
    pub cause: String,
    /// What to do about it.
    pub cure: String,
}

impl From<v1::JobTime> for JobTime {
    fn from(time: v1::JobTime) -> Self {
        Self {
            whole_job: time.whole_job.unwrap_or_default().into(),
            recent: time.recent.unwrap_or_default().into(),
        }
    }
}

impl From<v1::TimePeriod> for TimePeriod {
    fn from(period: v1::TimePeriod) -> Self {
        let seconds = |ms: u64| ms as f64 / 1e3;
        let lost_ms = period.lost_ms.values().copied();
        let total_ms = lost_ms.fold(period.productive_ms, u64::saturating_add);
        let lost = period.lost_ms.into_iter();
        Self {
            seconds: seconds(total_ms),
            productive_seconds: seconds(period.productive_ms),
            productive_share: period.productive_ms as f64 / total_ms.max(1) as f64,
            lost_seconds: lost.map(|(cause, ms)| (cause, seconds(ms))).collect(),
            largest_loss: period.largest_loss.map(|loss| LargestLoss {
                cause: loss.cause,
                cure: loss.cure,
            }),
        }
    }
}
