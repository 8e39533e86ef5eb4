use serde_json::json;

use super::*;

/// An event of thread 1 that lasts from `start` to `end`.
fn event(category: &str, name: &str, [start, end]: [u64; 2], args: Value) -> Value {
    json!({
        "ph": "X", "cat": category, "name": name, "pid": 0, "tid": 1,
        "ts": start, "dur": end - start, "args": args,
    })
}

fn read(events: &[Value]) -> OperatorProfile {
    let trace = json!({ "traceEvents": events, "baseTimeNanoseconds": 5_000_000 });
    OperatorProfile::read(trace.to_string().as_bytes()).unwrap()
}

fn rows(profile: &OperatorProfile) -> Vec<String> {
    let row = |cost: &OperatorCost| {
        format!(
            "{} {} {} {}",
            cost.name, cost.calls, cost.cpu_us, cost.gpu_us
        )
    };
    profile.operators.iter().map(row).collect()
}

#[test]
fn operator_costs_exclude_inner_operators_but_not_those_of_other_threads() {
    let mut other_thread = event("cpu_op", "copy", [1, 4], json!({}));
    other_thread["tid"] = json!(2);
    let profile = read(&[
        event("cpu_op", "addmm", [0, 8], json!({})),
        event("cpu_op", "linear", [0, 10], json!({})),
        event("cpu_op", "addmm", [10, 15], json!({})),
        other_thread,
        json!({ "ph": "X", "cat": "Trace", "pid": "Spans", "tid": "Profiler", "dur": 99 }),
    ]);
    assert_eq!(
        rows(&profile),
        ["addmm 2 13 0", "copy 1 3 0", "linear 1 2 0"]
    );
    assert_eq!(profile.tracks[1].title, "operators of thread 2");
    assert_eq!(profile.tracks[1].spans[0].start_unix_ns, 5_001_000);
}

#[test]
fn kernel_counts_for_the_operator_that_launched_it() {
    let id = |id: u64| json!({ "External id": id });
    let profile = read(&[
        event("cpu_op", "view", [0, 20], id(1)),
        event("cpu_op", "addmm", [20, 25], id(2)),
        event("cuda_runtime", "launch", [21, 22], id(2)),
        event("kernel", "gemm", [30, 70], id(2)),
    ]);
    assert_eq!(
        rows(&profile),
        ["addmm 1 4 40", "launch 1 1 0", "view 1 20 0"]
    );
    assert_eq!(profile.tracks[0].title, "GPU 0, stream 1");
}

#[test]
fn line_of_a_graph_includes_its_backward_pass() {
    let pass = |thread: u64| json!({ "Sequence number": 4, "Fwd thread id": thread });
    let profile = read(&[
        event("user_annotation", "convoy::line a.py:1", [0, 3], json!({})),
        event("cpu_op", "view", [1, 2], pass(0)),
        event("user_annotation", "convoy::line a.py:2", [3, 8], json!({})),
        event("cpu_op", "mm", [4, 8], pass(0)),
        event("cpu_op", "MmBackward0", [10, 30], pass(1)),
        event("cpu_op", "mm", [12, 29], json!({})),
    ]);
    let lines = profile.lines.iter();
    let lines = Vec::from_iter(lines.map(|cost| (cost.line.as_str(), cost.total_ns)));
    assert_eq!(lines, [("a.py:2", 25_000), ("a.py:1", 3_000)]);
    assert_eq!(profile.operators.len(), 3);
}

#[test]
fn name_with_unescaped_quotes_is_kept_in_valid_json() {
    let trace = r#"{"traceEvents": [{
        "ph": "X", "cat": "user_annotation", "name": "a "quoted" name", "pid": 5, "tid": 5,
        "ts": 1.5, "dur": 2
    }]}"#;
    let profile = OperatorProfile::read(trace.as_bytes()).unwrap();
    assert_eq!(rows(&profile), [r#"a "quoted" name 1 2 0"#]);
    let repaired = repair_trace(trace.as_bytes());
    let parsed: Value = serde_json::from_str(&repaired).unwrap();
    assert_eq!(parsed["traceEvents"][0]["name"], r#"a "quoted" name"#);
    assert_eq!(repair_trace(repaired.as_bytes()), repaired);
}

#[test]
fn label_of_a_line_has_only_characters_that_the_profiler_keeps() {
    let label = line_label("größe.py:1: x\t= f(x)");
    assert_eq!(label, "convoy::line gr??e.py:1: x?= f(x)");
}
