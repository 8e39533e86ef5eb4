//! Shows where a job's time went, and what to do about its largest loss.

use std::cell::LazyCell;

use convoy_common::lost_time::{LostTimeCause, TimeBreakdown};

use super::{LiveState, data_advice};
use crate::job::Job;

/// A cause that takes less of a period gets no cure.
const MIN_PERCENT_FOR_CURE: u64 = 1;

/// A job's productive and lost time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeView {
    pub whole_job: PeriodView,
    /// The last [`crate::time_tracker::RECENT_MS`].
    pub recent: PeriodView,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeriodView {
    pub time: TimeBreakdown,
    pub largest_loss: Option<LargestLoss>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargestLoss {
    pub cause: LostTimeCause,
    pub cure: String,
}

impl TimeView {
    /// `None` until some of the job's time is known.
    pub(super) fn new(job: &Job, live: LiveState<'_>) -> Option<Self> {
        let tracker = job.time_tracker.as_ref()?;
        let tracker = tracker.up_to_date(job, live.progress, live.unix_ms);
        // The leader caches this for a job that trains, whose view is built most often.
        let data_cure = LazyCell::new(|| match live.data_wait {
            Some(wait) => wait.cure,
            None => data_advice(job),
        });
        let period = |time| PeriodView::new(time, |cause| cure(job, cause, || *data_cure));
        (tracker.totals().total_ms() > 0).then(|| Self {
            whole_job: period(tracker.totals()),
            recent: period(tracker.recent()),
        })
    }
}

impl PeriodView {
    fn new(time: TimeBreakdown, find_cure: impl Fn(LostTimeCause) -> Option<String>) -> Self {
        let min_ms = (time.total_ms() / 100 * MIN_PERCENT_FOR_CURE).max(1);
        let mut causes = LostTimeCause::ALL;
        causes.sort_by_key(|cause| time.lost[*cause]);
        let largest_first = causes.into_iter().rev();
        let mut significant = largest_first.filter(|cause| time.lost[*cause] >= min_ms);
        let largest_loss = significant.find_map(|cause| {
            let cure = find_cure(cause)?;
            Some(LargestLoss { cause, cure })
        });
        Self { time, largest_loss }
    }
}

fn cure(
    job: &Job,
    cause: LostTimeCause,
    data_cure: impl FnOnce() -> &'static str,
) -> Option<String> {
    let id = &job.id;
    let profile = match job.phase.is_over() {
        true => "while a job trains, `convoy profile JOB` shows".to_owned(),
        false => format!("`convoy profile {id}` shows"),
    };
    Some(match cause {
        LostTimeCause::Startup => format!(
            "`convoy logs {id}` shows what the workers did until their first step; in a script, \
             move slow work out of imports and out of building the datasets and the model"
        ),
        LostTimeCause::DataWait => {
            format!("{}; {profile} what makes loading slow", data_cure())
        }
        LostTimeCause::SlowWorkers => format!(
            "{profile} where each worker spends its time; drain a node that stays slow, or give \
             the data shards equal work"
        ),
        LostTimeCause::MissingWorkers | LostTimeCause::Recovery => format!(
            "`convoy events --job {id}` says why workers left; with elastic.spares, a spare takes \
             over at once"
        ),
        LostTimeCause::Evaluation => {
            "evaluate on fewer samples, or less often with training.steps and \
             training.evaluate_every_steps"
                .to_owned()
        }
        LostTimeCause::Checkpoints => {
            "save less often, with checkpoints.every_epochs or checkpoints.every_steps, or put \
             checkpoints.folder on a faster disk"
                .to_owned()
        }
        LostTimeCause::Waiting => format!(
            "`convoy events --job {id}` says why the job stood still; with elastic.spares or a \
             lower elastic.min_workers, it continues without a lost worker"
        ),
        LostTimeCause::Rework => "save more often, with checkpoints.every_minutes".to_owned(),
        LostTimeCause::Other => return None,
    })
}
