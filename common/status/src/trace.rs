//! Writes the timelines of a profile in the Trace Event Format, which Perfetto opens. Each worker
//! is a process there, and each of its tracks a thread.

use convoy_proto::v1;
use serde_json::{Value, json};

/// The JSON text of the trace in parts, so that it need not be in memory as a whole. Times count
/// from the start of the earliest timeline.
pub fn trace_parts(workers: Vec<v1::ProfiledWorker>) -> impl Iterator<Item = String> {
    let timelines = workers.iter().filter_map(timeline_of);
    let origin_ns = timelines.map(|timeline| timeline.start_unix_ns).min();
    let origin_ns = origin_ns.unwrap_or_default();
    let events = workers.into_iter().enumerate().map(move |(index, worker)| {
        let separator = if index == 0 { "" } else { ",\n" };
        format!("{separator}{}", worker_events(&worker, origin_ns))
    });
    let head = "{\"traceEvents\":[\n".to_owned();
    let tail = "\n]}\n".to_owned();
    [head].into_iter().chain(events).chain([tail])
}

fn timeline_of(worker: &v1::ProfiledWorker) -> Option<&v1::Timeline> {
    worker.recording.as_ref()?.timeline.as_ref()
}

/// The worker's events, separated by commas. There is at least one.
fn worker_events(worker: &v1::ProfiledWorker, origin_ns: u64) -> String {
    // Perfetto takes process 0 for the kernel's idle task.
    let process = u64::from(worker.worker) + 1;
    let title = format!("worker {} on {}", worker.worker, worker.node_id);
    let mut text = name_event("process_name", process, 0, &title).to_string();
    let Some(timeline) = timeline_of(worker) else {
        return text;
    };
    let names = timeline.names.iter().map(|name| json!(name).to_string());
    let names = Vec::from_iter(names);
    let offset_ns = timeline.start_unix_ns.saturating_sub(origin_ns);
    for (index, track) in (1..).zip(&timeline.tracks) {
        // Thread ids must differ between processes too.
        let thread = process * 1_000 + index;
        text += &format!(
            ",\n{}",
            name_event("thread_name", process, thread, &track.title)
        );
        let times = track.starts_ns.iter().zip(&track.durations_ns);
        for (name_index, (start_ns, duration_ns)) in track.name_indexes.iter().zip(times) {
            let Some(name) = names.get(*name_index as usize) else {
                continue;
            };
            let start = microseconds(start_ns.saturating_add(offset_ns));
            let duration = microseconds(*duration_ns);
            text += &format!(
                ",\n{{\"ph\":\"X\",\"name\":{name},\"pid\":{process},\"tid\":{thread},\
                 \"ts\":{start},\"dur\":{duration}}}"
            );
        }
    }
    text
}

fn name_event(kind: &str, process: u64, thread: u64, name: &str) -> Value {
    json!({ "ph": "M", "name": kind, "pid": process, "tid": thread, "args": { "name": name } })
}

/// Without rounding, which could make a span end after the one that contains it.
fn microseconds(ns: u64) -> String {
    format!("{}.{:03}", ns / 1_000, ns % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(worker: u32, start_unix_ns: u64) -> v1::ProfiledWorker {
        let track = v1::Track {
            title: "lines".to_owned(),
            // The second span has no name.
            name_indexes: vec![0, 1],
            starts_ns: vec![1_005, 9_000],
            durations_ns: vec![2_000, 1],
        };
        let timeline = v1::Timeline {
            start_unix_ns,
            names: vec!["print(\"a\\n\")".to_owned()],
            tracks: vec![track],
        };
        let recording = v1::Recording {
            timeline: Some(timeline),
            ..Default::default()
        };
        v1::ProfiledWorker {
            worker,
            recording: Some(recording),
            ..Default::default()
        }
    }

    #[test]
    fn workers_share_one_time_axis_and_names_are_escaped() {
        let without_recording = v1::ProfiledWorker::default();
        let workers = vec![without_recording, worker(1, 57_000), worker(2, 50_000)];
        let trace: Value = serde_json::from_str(&String::from_iter(trace_parts(workers))).unwrap();
        let events = trace["traceEvents"].as_array().unwrap();
        let spans = Vec::from_iter(events.iter().filter(|event| event["ph"] == "X"));
        let starts = Vec::from_iter(spans.iter().map(|span| span["ts"].as_f64().unwrap()));
        assert_eq!(starts, [8.005, 1.005]);
        assert_eq!(spans[0]["name"], "print(\"a\\n\")");
        assert_ne!(spans[0]["pid"], spans[1]["pid"]);
    }
}
