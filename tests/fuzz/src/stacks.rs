//! Fuzz target for the stacks of scripts, from Python's text to what people read.

use convoy_common::ids::WorkerId;
use convoy_common::stacks::python::parse_dump;
use convoy_common::stacks::sample::{SampledLine, find_line};
use convoy_common::stacks::{ProcessStack, group};
use convoy_common::watch::{ProcessReport, WatchedSteps, describe_steps, worker_stacks};
use convoy_wire::stacks::{heartbeat, parse_process_stacks};
use prost::Message as _;

/// The coordinator ends a session at a longer one.
const MAX_HEARTBEAT_BYTES: usize = 64 << 10;

pub(crate) fn fuzz_stacks(bytes: &[u8]) {
    let dump = String::from_utf8_lossy(bytes);
    if let SampledLine::Frame(frame) = find_line(&dump, "/code") {
        assert!(dump.lines().any(|line| line.starts_with(&frame)));
    }
    let python = parse_dump(&dump, "/code", |file, _| Some(file.to_owned()));
    let stack = ProcessStack {
        is_loader: true,
        activity: dump.into_owned(),
        location: python.location,
        frames: python.frames,
    };
    let heartbeat = heartbeat(vec![stack; 16]);
    assert!(heartbeat.encoded_len() < MAX_HEARTBEAT_BYTES);
    let stacks = parse_process_stacks(heartbeat.stacks.unwrap_or_default());
    assert!(!stacks[0].summary(WorkerId(0)).contains('\n'));
    let groups = group(stacks.iter().map(|stack| (WorkerId(0), stack)));
    assert_eq!(groups.len(), 1);
    assert!(groups[0].to_string().starts_with("loaders of worker 0:"));
}

pub(crate) fn stack_seeds() -> Vec<Vec<u8>> {
    let thread = "Thread 0x01 (most recent call first):\n  \
        File \"/lib/site-packages/torch/a.py\", line 3 in forward\n  \
        File \"/code/train.py\", line 7 in loss\n  \
        File \"<convoy_worker.script>\", line ??? in call\n";
    let two_threads = format!("Current thread 0x02:\n  <no Python frame>\n\n{thread}");
    vec![two_threads.into_bytes(), thread.repeat(40).into_bytes()]
}

pub(crate) fn fuzz_process_report(bytes: &[u8]) {
    let Ok(report) = serde_json::from_slice::<ProcessReport>(bytes) else {
        return;
    };
    let steps = WatchedSteps::default().updated([&report, &report]);
    assert!(!describe_steps(steps.steps, steps.speed()).contains('\n'));
    let python = parse_dump(&report.dump, "/code", |_, _| None);
    let stacks = worker_stacks([(&report, python.clone()), (&report, python)]);
    assert_eq!(stacks.len(), 1);
    assert!(heartbeat(stacks).encoded_len() < MAX_HEARTBEAT_BYTES);
}

pub(crate) fn process_report_seeds() -> Vec<Vec<u8>> {
    let report = serde_json::json!({
        "thread": 7, "rank": 1, "is_fork": false, "steps": 12, "steps_per_second": 2.5,
        "moves": u64::MAX, "is_compiling": false,
        "dump": "  File \"/code/train.py\", line 7 in main\n",
    });
    vec![report.to_string().into_bytes()]
}
