//! Applies the limits of [`convoy_common::profile`] to a worker's recording of a profile.

use convoy_common::profile::{
    MAX_COSTS, MAX_NAME_BYTES, MAX_NOTE_BYTES, MAX_NOTES, MAX_SPAN_NAMES, MAX_SPANS, MAX_TRACKS,
};
use convoy_common::stacks::truncated;
use convoy_proto::v1;

/// A step has five phases. The rest is room for later releases.
const MAX_PHASES: usize = 16;

/// Removes whatever exceeds a limit. The worker calls this so that its recording fits into a
/// message, and the coordinator because it does not trust the worker.
pub fn limit(recording: &mut v1::Recording) {
    recording.phases.truncate(MAX_PHASES);
    recording.lines.truncate(MAX_COSTS);
    recording.loader_lines.truncate(MAX_COSTS);
    recording.operators.truncate(MAX_COSTS);
    recording.notes.truncate(MAX_NOTES);
    let lines = recording
        .lines
        .iter_mut()
        .chain(&mut recording.loader_lines);
    for cost in lines.chain(&mut recording.phases) {
        cost.name = truncated(&cost.name, MAX_NAME_BYTES);
    }
    for operator in &mut recording.operators {
        operator.name = truncated(&operator.name, MAX_NAME_BYTES);
        // JSON has no NaN or infinity.
        for time_us in [&mut operator.cpu_us, &mut operator.gpu_us] {
            if !time_us.is_finite() || *time_us < 0.0 {
                *time_us = 0.0;
            }
        }
    }
    for note in &mut recording.notes {
        *note = truncated(note, MAX_NOTE_BYTES);
    }
    if let Some(timeline) = &mut recording.timeline {
        limit_timeline(timeline);
    }
}

fn limit_timeline(timeline: &mut v1::Timeline) {
    timeline.names.truncate(MAX_SPAN_NAMES);
    for name in &mut timeline.names {
        *name = truncated(name, MAX_NAME_BYTES);
    }
    timeline.tracks.truncate(MAX_TRACKS);
    let mut remaining_spans = MAX_SPANS;
    for track in &mut timeline.tracks {
        track.title = truncated(&track.title, MAX_NAME_BYTES);
        let spans = track.name_indexes.len().min(remaining_spans);
        track.name_indexes.truncate(spans);
        track.starts_ns.truncate(spans);
        track.durations_ns.truncate(spans);
        remaining_spans -= spans;
    }
}
