//! Reads the trace that PyTorch's profiler exports, and sums its time by operator and by line.
//!
//! PyTorch can sum it too, but only slowly and while it holds the GIL, which would stop training.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::{LineCost, Span, Track, line_costs};
use crate::protocol::OperatorCost;

/// Begins the name of a span with which a graph marks the calls of one line of the model's code.
const LINE_PREFIX: &str = "convoy::line ";

/// The categories of the events that run on a CPU thread.
const CPU_CATEGORIES: [&str; 4] = ["cpu_op", "user_annotation", "cuda_runtime", "cuda_driver"];
/// The categories of the events that run on a GPU stream.
const GPU_CATEGORIES: [&str; 3] = ["kernel", "gpu_memcpy", "gpu_memset"];

/// The text before and after the name of an event.
const NAME_START: &str = r#"", "name": ""#;
const NAME_END: &str = r#"", "pid": "#;

/// The trace is not what PyTorch's profiler writes.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the trace of PyTorch's profiler")]
pub struct TraceError(#[from] serde_json::Error);

/// The operators that ran while PyTorch's profiler was recording.
#[derive(Debug, Default)]
pub struct OperatorProfile {
    /// Costliest first: by GPU time if there is any, otherwise by CPU time.
    pub operators: Vec<OperatorCost>,
    /// The time of the operators, forward and backward, by the line that is marked with
    /// [`line_label`].
    pub lines: Vec<LineCost>,
    pub tracks: Vec<Track>,
}

#[derive(Deserialize)]
struct Trace {
    #[serde(rename = "traceEvents")]
    events: Vec<Event>,
    /// The Unix time from which the events count.
    #[serde(default, rename = "baseTimeNanoseconds")]
    base_ns: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Event {
    #[serde(rename = "cat")]
    category: String,
    name: String,
    /// For a GPU event, the device. Events that are not read here may have a text.
    pid: Value,
    /// The thread or stream.
    tid: Value,
    #[serde(rename = "ts")]
    start_us: f64,
    #[serde(rename = "dur")]
    duration_us: f64,
    args: Links,
}

/// What connects an event with others.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Links {
    /// A GPU event has that of the operator which launched it.
    #[serde(rename = "External id")]
    operator_id: Option<u64>,
    /// An operator of the backward pass has that of its forward operator.
    #[serde(rename = "Sequence number")]
    sequence_number: Option<i64>,
    /// Not 0 in the backward pass.
    #[serde(rename = "Fwd thread id")]
    forward_thread: u64,
}

/// One CPU event, without the events inside it.
struct Call<'a> {
    event: &'a Event,
    line: Option<&'a str>,
    cpu_ns: u64,
    gpu_ns: u64,
}

impl Event {
    fn start_ns(&self) -> u64 {
        (self.start_us * 1e3).round() as u64
    }

    fn duration_ns(&self) -> u64 {
        (self.duration_us * 1e3).round() as u64
    }

    fn end_ns(&self) -> u64 {
        self.start_ns().saturating_add(self.duration_ns())
    }

    fn is_on_gpu(&self) -> bool {
        GPU_CATEGORIES.contains(&self.category.as_str())
    }

    fn is_on_cpu(&self) -> bool {
        CPU_CATEGORIES.contains(&self.category.as_str())
    }

    fn track_title(&self) -> String {
        if self.is_on_gpu() {
            format!("GPU {}, stream {}", self.pid, self.tid)
        } else {
            format!("operators of thread {}", self.tid)
        }
    }
}

impl OperatorProfile {
    /// # Errors
    /// If `json` is not such a trace.
    pub fn read(json: &[u8]) -> Result<Self, TraceError> {
        let Trace {
            mut events,
            base_ns,
        } = serde_json::from_str(&repair_trace(json))?;
        events.retain(|event| event.is_on_cpu() || event.is_on_gpu());
        // An event now comes after those that contain it.
        events.sort_by_key(|event| (event.start_ns(), Reverse(event.duration_ns())));
        let mut calls = calls(&events);
        add_gpu_times(&mut calls, &events);
        let on_gpu = calls.iter().any(|call| call.gpu_ns > 0);
        let lines = calls.iter().filter_map(|call| {
            let cost_ns = if on_gpu { call.gpu_ns } else { call.cpu_ns };
            Some((call.line?, cost_ns))
        });
        let lines = line_costs(lines);
        let operators = operator_costs(&calls, on_gpu);
        Ok(Self {
            operators,
            lines,
            tracks: tracks(events, base_ns),
        })
    }
}

/// The name of the span with which a graph marks the calls of `line`. It has only printable ASCII,
/// because the profiler renames any other span to "unknown".
#[must_use]
pub fn line_label(line: &str) -> String {
    let is_unprintable = |character: char| character != ' ' && !character.is_ascii_graphic();
    format!("{LINE_PREFIX}{}", line.replace(is_unprintable, "?"))
}

/// Makes the profiler's trace valid JSON, by escaping the quotes in the names of events. The
/// profiler writes each name on a line of its own, between the category and the process.
#[must_use]
pub fn repair_trace(json: &[u8]) -> String {
    let mut repaired = String::new();
    for line in String::from_utf8_lossy(json).lines() {
        if let Some((head, rest)) = line.split_once(NAME_START)
            && let Some((name, tail)) = rest.rsplit_once(NAME_END)
            && head.contains(r#""ph": "X""#)
            && name.contains('"')
        {
            // A version of the profiler may have escaped them already.
            let name = name.replace(r#"\""#, "\"").replace('"', r#"\""#);
            repaired.extend([head, NAME_START, &name, NAME_END, tail]);
        } else {
            repaired += line.trim_start();
        }
        repaired.push('\n');
    }
    repaired
}

/// The own CPU time and the line of each CPU event.
fn calls(events: &[Event]) -> Vec<Call<'_>> {
    let mut calls: Vec<Call<'_>> = Vec::new();
    // For each thread, the indexes of the calls that contain the current one.
    let mut stacks: BTreeMap<Option<i64>, Vec<usize>> = BTreeMap::new();
    let mut forward_lines: BTreeMap<i64, Option<&str>> = BTreeMap::new();
    for event in events.iter().filter(|event| event.is_on_cpu()) {
        let stack = stacks.entry(event.tid.as_i64()).or_default();
        let has_ended = |index: &mut usize| calls[*index].event.end_ns() <= event.start_ns();
        while stack.pop_if(has_ended).is_some() {}
        let mut line = event.name.strip_prefix(LINE_PREFIX);
        if let Some(&index) = stack.last() {
            let parent = &mut calls[index];
            parent.cpu_ns = parent.cpu_ns.saturating_sub(event.duration_ns());
            line = line.or(parent.line);
        }
        match event.args.sequence_number {
            Some(number) if event.args.forward_thread != 0 => {
                line = line.or(forward_lines.get(&number).copied().flatten());
            }
            // Of several operators with one number, the last has created the backward node.
            Some(number) => {
                forward_lines.insert(number, line);
            }
            None => {}
        }
        stack.push(calls.len());
        calls.push(Call {
            event,
            line,
            cpu_ns: event.duration_ns(),
            gpu_ns: 0,
        });
    }
    calls
}

/// Adds the time of each kernel and copy to the operator that launched it.
fn add_gpu_times(calls: &mut [Call<'_>], events: &[Event]) {
    let mut times_ns: BTreeMap<u64, u64> = BTreeMap::new();
    for event in events.iter().filter(|event| event.is_on_gpu()) {
        if let Some(id) = event.args.operator_id {
            let total_ns = times_ns.entry(id).or_default();
            *total_ns = total_ns.saturating_add(event.duration_ns());
        }
    }
    // An operator's calls of the CUDA runtime have its id too, but come after it.
    for call in calls {
        let id = call.event.args.operator_id;
        call.gpu_ns = id.and_then(|id| times_ns.remove(&id)).unwrap_or(0);
    }
}

fn operator_costs(calls: &[Call<'_>], on_gpu: bool) -> Vec<OperatorCost> {
    let mut costs: BTreeMap<&str, OperatorCost> = BTreeMap::new();
    for call in calls {
        let name = &call.event.name;
        if name.starts_with(LINE_PREFIX) {
            continue;
        }
        let cost = costs.entry(name).or_insert_with(|| OperatorCost {
            name: name.clone(),
            calls: 0,
            cpu_us: 0.0,
            gpu_us: 0.0,
        });
        cost.calls += 1;
        cost.cpu_us += call.cpu_ns as f64 / 1e3;
        cost.gpu_us += call.gpu_ns as f64 / 1e3;
    }
    let time_us = |cost: &OperatorCost| if on_gpu { cost.gpu_us } else { cost.cpu_us };
    let mut costs = Vec::from_iter(costs.into_values());
    costs.sort_by(|one, other| time_us(other).total_cmp(&time_us(one)));
    costs
}

fn tracks(events: Vec<Event>, base_ns: u64) -> Vec<Track> {
    let mut spans: BTreeMap<String, Vec<Span>> = BTreeMap::new();
    for event in events {
        let name = event.name.strip_prefix(LINE_PREFIX).unwrap_or(&event.name);
        spans.entry(event.track_title()).or_default().push(Span {
            name: name.to_owned(),
            start_unix_ns: base_ns.saturating_add(event.start_ns()),
            duration_ns: event.duration_ns(),
        });
    }
    let tracks = spans
        .into_iter()
        .map(|(title, spans)| Track { title, spans });
    tracks.collect()
}
