//! Protobuf conversions for a job's productive and lost time.

use convoy_proto::v1;
use convoy_state_machine::view::{PeriodView, TimeView};
use convoy_wire::lost_time::lost_time;

pub(super) fn job_time(view: &TimeView) -> Box<v1::JobTime> {
    Box::new(v1::JobTime {
        whole_job: Some(period(&view.whole_job)),
        recent: Some(period(&view.recent)),
    })
}

fn period(view: &PeriodView) -> v1::TimePeriod {
    v1::TimePeriod {
        productive_ms: view.time.productive_ms,
        lost_ms: lost_time(&view.time.lost),
        largest_loss: view.largest_loss.as_ref().map(|loss| v1::LargestLoss {
            cause: loss.cause.name().to_owned(),
            cure: loss.cure.clone(),
        }),
    }
}
