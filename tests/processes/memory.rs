//! Tests `convoy run` under a memory limit.

use std::process::Command;

use harness::{RunOutcome, TestBench, binary};

/// The limit per process. It is too low for a micro-batch of 96 images in training or 250 in
/// evaluation, and over twice what 4 images need.
const LIMIT_KIB: u32 = 2_000 << 10;
const SIDE: u32 = 192;

fn run_with_batch(bench: &TestBench, global_batch: u32) -> RunOutcome {
    let spec = bench.spec(1, |spec| {
        spec.replace(
            "global_batch = 24",
            &format!("global_batch = {global_batch}"),
        )
        .replace("data_shards = 2", "data_shards = 1")
        .replace("max_workers = 2", "max_workers = 1")
    });
    let mut limited = Command::new("sh");
    let script = format!("ulimit -d {LIMIT_KIB} && exec \"$@\"");
    limited.args(["-c", &script, "sh"]).arg(binary("convoy"));
    bench.run_with(limited, &spec, 1, &[]).wait()
}

#[test]
#[ignore = "half a minute, and the GPU tests follow the same advice"]
fn long_out_of_memory_hint_makes_both_training_and_evaluation_fit() {
    let bench = TestBench::new();
    let data = bench.folder.path().join("data");
    convoy_data::synthetic::write_idx_dataset(&data, 96, 250, SIDE, 4, 7).unwrap();
    let outcome = run_with_batch(&bench, 96);
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let summary = bench.summary();
    let reason = summary["reason"].as_str().unwrap();
    for phrase in ["out of memory", "a lower training.global_batch"] {
        assert!(reason.contains(phrase), "{}", outcome.text);
    }
    let outcome = run_with_batch(&bench, 4);
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(bench.summary()["test_accuracy"].is_number());
}
