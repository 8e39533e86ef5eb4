//! Builds the worker's progress and liveness reports for the coordinator.

use std::time::Duration;

use convoy_common::ids::StepIndex;
use convoy_common::not_finite::{FailingSample, NotFiniteStep};
use convoy_common::redaction::redacted;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report as WireReport;
use convoy_replay::diagnosis::Diagnosis;
use convoy_step::times::StepTimes;
use convoy_wire as common_wire;

use crate::training_thread::{Extremes, LivenessSample, Progress};

pub(crate) fn liveness(sample: LivenessSample, is_ring_encrypted: bool) -> WireReport {
    WireReport::Pulse(v1::Pulse {
        position: Some(common_wire::position(sample.position)),
        waits_for_others: sample.waits_for_others,
        waits_for_disk: sample.waits_for_disk,
        shard_us: sample.shard_us,
        loading_us: us(sample.loading),
        compute_us: us(sample.computed.time),
        computed_shards: sample.computed.shards,
        // The protobuf field has an older name.
        moves: sample.progress_ticks,
        reductions: sample.reductions,
        step_times: sample.step_times.map(step_times),
        is_ring_encrypted,
        work: common_wire::hangs::work(sample.work).into(),
        pauses: Some(common_wire::hangs::pauses(sample.pauses)),
    })
}

/// Reports output that could not be written.
pub(crate) fn unwritten(messages: Vec<String>) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        unwritten: Some(v1::Unwritten {
            sentences: messages,
        }),
        ..Default::default()
    })
}

/// Reports that the worker is still loading. Sent in a heartbeat, like [`unwritten`].
pub(crate) fn loading() -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        is_loading: true,
        ..Default::default()
    })
}

/// Reports how long a loading worker has waited for a batch. Sent in a heartbeat, like
/// [`unwritten`].
pub(crate) fn batch_wait(ms: u64) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        batch_wait_ms: Some(ms),
        ..Default::default()
    })
}

pub(crate) fn saved_step(step: Option<StepIndex>) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        saved_step: Some(step.unwrap_or_default().0),
        ..Default::default()
    })
}

/// Sent in a heartbeat, like [`unwritten`]: the leader may have changed since it asked.
pub(crate) fn recording(recording: Box<v1::Recording>) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        recording: Some(recording),
        ..Default::default()
    })
}

pub(crate) fn data_wait(reason: String) -> WireReport {
    WireReport::Heartbeat(v1::Heartbeat {
        data_wait: Some(reason),
        ..Default::default()
    })
}

/// Reports the diagnosis of a NaN or infinity. It is sent in a heartbeat, like [`unwritten`], and
/// is truncated because an oversized message would end the session.
pub(crate) fn not_finite(diagnosis: Diagnosis) -> WireReport {
    let mut step = NotFiniteStep {
        step: StepIndex(diagnosis.step),
        cause: diagnosis.cause.name().to_owned(),
        samples: Vec::new(),
        layer: diagnosis.layer,
        source: diagnosis.source,
        summary: diagnosis.summary,
        hint: diagnosis.hint,
        node: None,
    };
    for sample in diagnosis.samples {
        // Redact file names: every viewer of the job can read this report, and the URL of streamed
        // data may contain a signature.
        let (index, file) = (sample.index, sample.file.as_deref().map(redacted));
        // The summary quotes the file name too.
        if let Some((original, file)) = sample.file.zip(file.as_ref()) {
            step.summary = step.summary.replace(&original, file);
        }
        step.samples.push(FailingSample { index, file });
    }
    let step = common_wire::not_finite::not_finite_step(&step.truncated(), None);
    WireReport::Heartbeat(v1::Heartbeat {
        not_finite: Some(Box::new(step)),
        ..Default::default()
    })
}

pub(crate) fn progress(progress: &Progress) -> WireReport {
    let time = progress.time.goodput(progress.samples);
    WireReport::Progress(v1::Progress {
        position: Some(common_wire::position(progress.position)),
        epoch: progress.epoch.0,
        epochs: progress.epochs,
        steps: progress.total_steps,
        loss: progress.loss,
        accuracy: progress.accuracy,
        images_per_second: progress.images_per_second(),
        mean_images_per_second: 0.0,
        samples: progress.samples,
        step_seconds: time.steps_seconds,
        other_seconds: time.evaluation_seconds + time.checkpoints_seconds,
        skipped_steps: progress.first_skipped.to_vec(),
        skipped: progress.skipped,
        coordinator_waits: progress.coordinator_waits,
        time: Some(common_wire::time_account(&progress.time)),
        values: common_wire::logged_values::logged_values(&progress.values),
    })
}

/// Reports the `extremes` that `progress` doesn't show, if there are any. Sent in a heartbeat, like
/// [`unwritten`].
pub(crate) fn extremes(extremes: &Extremes, progress: &Progress) -> Option<WireReport> {
    let latest = progress.position.step;
    let mut wire = v1::Extremes {
        generation: progress.position.generation.0,
        ..Default::default()
    };
    for measured in extremes.loss.ends().filter(|end| end.step != latest) {
        wire.losses.push(v1::CurvePoint {
            step: measured.step.0,
            loss: measured.value as f32,
            accuracy: measured.accuracy as f32,
            ..Default::default()
        });
    }
    for (name, range) in &extremes.values {
        for measured in range.ends().filter(|end| end.step != latest) {
            wire.values.push(v1::LoggedValue {
                name: name.clone(),
                step: measured.step.0,
                value: measured.value,
            });
        }
    }
    if wire.losses.is_empty() && wire.values.is_empty() {
        return None;
    }
    Some(WireReport::Heartbeat(v1::Heartbeat {
        extremes: Some(Box::new(wire)),
        ..Default::default()
    }))
}

fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn step_times(times: StepTimes) -> v1::StepTimes {
    v1::StepTimes {
        data_us: us(times.data),
        forward_us: us(times.forward),
        backward_us: us(times.backward),
        reduction_us: us(times.reduction),
        update_us: us(times.update),
    }
}
