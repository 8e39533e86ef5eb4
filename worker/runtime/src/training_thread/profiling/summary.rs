//! Turns what the profilers have recorded into the message for the coordinator.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_common::profile::{MAX_SPAN_NAMES, MAX_SPANS};
use convoy_proto::v1;
use convoy_replay::profile::{LineCost, OperatorProfile, SampledLines, Span, Track, line_costs};
use convoy_replay::protocol::OperatorCost;
use convoy_step::times::StepTimes;

use super::{ActiveProfile, TRACE_FILE};

/// Reading a trace takes about three times as much memory as the file is large.
const MAX_TRACE_BYTES: u64 = 512 << 20;
/// The name of the spans whose own names exceed [`MAX_SPAN_NAMES`].
const OTHER_NAME: &str = "(other)";

/// Waits for the loaders' samples, and reads the trace of the operators.
pub(super) fn summarize(profile: ActiveProfile, duration: Duration) -> v1::Recording {
    let mut notes = profile.notes;
    let mut sampled = SampledLines::default();
    if let Some(sampler) = profile.sampler {
        sampled = sampler.collect();
    }
    if sampled.silent_loaders > 0 {
        notes.push(format!(
            "{} of the loader processes did not answer; `convoy stack` shows where they are",
            sampled.silent_loaders
        ));
    }
    let mut operators = OperatorProfile::default();
    if let Some(folder) = profile.folder {
        match read_trace(&folder.path().join(TRACE_FILE)) {
            Ok(read) => operators = read,
            Err(error) => notes.push(format!("the operators are missing: {error:#}")),
        }
    }
    // A script's lines are sampled, and a graph's follow from its operators.
    let mut lines = mean_costs(std::slice::from_ref(&sampled.worker));
    lines.extend(operators.lines.into_iter().map(line_cost));
    let mut recording = v1::Recording {
        profile: profile.request.profile,
        first_step: profile.first_step,
        steps: profile.steps.len() as u32,
        duration_us: duration.as_micros() as u64,
        phases: phases(profile.times),
        lines,
        loader_lines: mean_costs(&sampled.loaders),
        operators: operators.operators.into_iter().map(operator).collect(),
        notes,
        timeline: None,
    };
    let mut tracks = line_tracks(profile.steps, sampled);
    tracks.extend(operators.tracks);
    let omitted = drop_shortest_spans(&mut tracks, MAX_SPANS);
    if omitted > 0 {
        recording.notes.push(format!(
            "the trace omits the {omitted} shortest calls; record fewer steps to see them"
        ));
    }
    recording.timeline = Some(timeline(tracks));
    convoy_wire::profile::limit(&mut recording);
    recording
}

fn read_trace(path: &Path) -> anyhow::Result<OperatorProfile> {
    let metadata = fs::metadata(path).context("PyTorch's profiler wrote no trace")?;
    let bytes = metadata.len();
    ensure!(
        bytes <= MAX_TRACE_BYTES,
        "their trace has {bytes} bytes, and the limit is {MAX_TRACE_BYTES}; record fewer steps"
    );
    Ok(OperatorProfile::read(&fs::read(path)?)?)
}

fn phases(times: StepTimes) -> Vec<v1::Cost> {
    let phases = [
        ("data", times.data),
        ("forward", times.forward),
        ("backward", times.backward),
        ("all-reduce", times.reduction),
        ("update", times.update),
    ];
    let cost = |(name, time): (&str, Duration)| v1::Cost {
        name: name.to_owned(),
        total_us: time.as_micros() as u64,
    };
    phases.into_iter().map(cost).collect()
}

/// The time in each line, averaged over `processes`.
fn mean_costs(processes: &[Vec<Span>]) -> Vec<v1::Cost> {
    let count = processes.len() as u64;
    let spans = processes.iter().flatten();
    let costs = line_costs(spans.map(|span| (span.name.as_str(), span.duration_ns / count)));
    costs.into_iter().map(line_cost).collect()
}

fn line_cost(cost: LineCost) -> v1::Cost {
    v1::Cost {
        name: cost.line,
        total_us: cost.total_ns / 1_000,
    }
}

fn operator(cost: OperatorCost) -> v1::OperatorCost {
    v1::OperatorCost {
        name: cost.name,
        calls: cost.calls,
        cpu_us: cost.cpu_us,
        gpu_us: cost.gpu_us,
    }
}

fn line_tracks(steps: Vec<Span>, sampled: SampledLines) -> Vec<Track> {
    let track = |title: String, spans| Track { title, spans };
    let mut tracks = vec![
        track("steps".to_owned(), steps),
        track("lines".to_owned(), sampled.worker),
    ];
    for (index, spans) in sampled.loaders.into_iter().enumerate() {
        tracks.push(track(format!("lines of loader {index}"), spans));
    }
    tracks
}

/// Keeps at most `max_spans`, and returns how many it dropped. A span that is kept also keeps those
/// that contain it, since they are no shorter.
fn drop_shortest_spans(tracks: &mut [Track], max_spans: usize) -> usize {
    let spans = tracks.iter().flat_map(|track| &track.spans);
    let mut durations_ns = Vec::from_iter(spans.map(|span| span.duration_ns));
    durations_ns.sort_unstable_by_key(|ns| Reverse(*ns));
    let Some(&longest_dropped_ns) = durations_ns.get(max_spans) else {
        return 0;
    };
    for track in tracks {
        track
            .spans
            .retain(|span| span.duration_ns > longest_dropped_ns);
    }
    durations_ns.len() - durations_ns.partition_point(|ns| *ns > longest_dropped_ns)
}

fn timeline(tracks: Vec<Track>) -> v1::Timeline {
    let spans = tracks.iter().flat_map(|track| &track.spans);
    let start_unix_ns = spans.map(|span| span.start_unix_ns).min().unwrap_or(0);
    let mut timeline = v1::Timeline {
        start_unix_ns,
        names: vec![OTHER_NAME.to_owned()],
        tracks: Vec::new(),
    };
    let mut name_indexes: BTreeMap<String, u32> = BTreeMap::new();
    for track in tracks.into_iter().filter(|track| !track.spans.is_empty()) {
        let mut packed = v1::Track {
            title: track.title,
            ..Default::default()
        };
        for span in track.spans {
            let name_index = name_indexes.entry(span.name).or_insert_with_key(|name| {
                if timeline.names.len() == MAX_SPAN_NAMES {
                    return 0;
                }
                timeline.names.push(name.clone());
                timeline.names.len() as u32 - 1
            });
            packed.name_indexes.push(*name_index);
            packed.starts_ns.push(span.start_unix_ns - start_unix_ns);
            packed.durations_ns.push(span.duration_ns);
        }
        timeline.tracks.push(packed);
    }
    timeline
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(durations_ns: impl IntoIterator<Item = u64>) -> Track {
        let span = |duration_ns| Span {
            name: format!("call {duration_ns}"),
            start_unix_ns: 1_000 + duration_ns,
            duration_ns,
        };
        Track {
            title: "thread".to_owned(),
            spans: durations_ns.into_iter().map(span).collect(),
        }
    }

    #[test]
    fn full_timeline_keeps_the_longest_spans_of_all_tracks() {
        let mut tracks = [track([9, 2, 5]), track([1, 7, 2])];
        assert_eq!(drop_shortest_spans(&mut tracks, 6), 0);
        assert_eq!(drop_shortest_spans(&mut tracks, 4), 3);
        assert_eq!(tracks, [track([9, 5]), track([7])]);
    }

    #[test]
    fn spans_with_too_many_names_share_one() {
        let timeline = timeline(vec![track(0..MAX_SPAN_NAMES as u64 + 5)]);
        let name = |span: usize| &timeline.names[timeline.tracks[0].name_indexes[span] as usize];
        assert_eq!(timeline.names.len(), MAX_SPAN_NAMES);
        assert_eq!(name(3), "call 3");
        assert_eq!(name(MAX_SPAN_NAMES), OTHER_NAME);
        assert_eq!(timeline.tracks[0].starts_ns[3], 3);
    }
}
