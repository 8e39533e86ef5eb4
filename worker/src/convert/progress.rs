//! How far the job is, and where this worker stands.

use std::time::Duration;

use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report as WireReport;
use convoy_training::StepTimes;
use convoy_wire as words;

use crate::replica::{LivenessSample, Progress};

pub(crate) fn liveness(sample: LivenessSample) -> WireReport {
    WireReport::Pulse(v1::Pulse {
        position: Some(words::position(sample.position)),
        waits_for_others: sample.waits_for_others,
        shard_us: sample.shard_us,
        moves: sample.moves,
        reductions: sample.reductions,
        step_times: sample.step_times.map(step_times),
    })
}

/// In a heartbeat, as older coordinators would refuse a report of its own.
pub(crate) fn unwritten(sentences: Vec<String>) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        withheld: None,
        load: None,
        unwritten: Some(v1::Unwritten { sentences }),
        is_loading: false,
    })
}

/// In a heartbeat too.
pub(crate) fn loading() -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        is_loading: true,
        ..Default::default()
    })
}

pub(crate) fn progress(progress: &Progress) -> WireReport {
    let time = progress.time.goodput(progress.samples);
    WireReport::Progress(v1::Progress {
        position: Some(words::position(progress.position)),
        epoch: progress.epoch.0,
        epochs: progress.epochs,
        steps: progress.total_steps,
        loss: progress.loss,
        accuracy: progress.accuracy,
        images_per_second: progress.images_per_second(),
        samples: progress.samples,
        step_seconds: time.steps_seconds,
        other_seconds: time.evaluation_seconds + time.checkpoints_seconds,
        skipped_steps: progress.first_skipped.to_vec(),
        skipped: progress.skipped,
        coordinator_waits: progress.coordinator_waits,
        time: Some(words::time_account(&progress.time)),
    })
}

fn step_times(times: StepTimes) -> v1::StepTimes {
    let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    v1::StepTimes {
        data_us: us(times.data),
        forward_us: us(times.forward),
        backward_us: us(times.backward),
        reduction_us: us(times.reduction),
        update_us: us(times.update),
    }
}
