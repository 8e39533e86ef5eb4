//! Runs under a limit of memory.

use std::process::Command;

use harness::{Bench, Ended, binary};

/// Of each process. A micro-batch of 96 images in training needs more, and so does one of 250 in
/// evaluation; one of 4 needs less than half.
const LIMIT_KIB: u32 = 2_000 << 10;
const SIDE: u32 = 192;

fn run_with_batch(bench: &Bench, global_batch: u32) -> Ended {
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
    bench.run_by(limited, &spec, 1, &[]).wait()
}

#[test]
#[ignore = "half a minute, and the GPU tests follow the same advice"]
fn long_run_that_is_out_of_memory_names_a_cure_with_which_training_and_evaluation_fit() {
    let bench = Bench::new();
    let data = bench.folder.path().join("data");
    convoy_data::synthetic::write_idx_dataset(&data, 96, 250, SIDE, 4, 7).unwrap();
    let ended = run_with_batch(&bench, 96);
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    let summary = bench.summary();
    let reason = summary["reason"].as_str().unwrap();
    for words in ["out of memory", "a lower training.global_batch"] {
        assert!(reason.contains(words), "{}", ended.text);
    }
    let ended = run_with_batch(&bench, 4);
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    assert!(bench.summary()["test_accuracy"].is_number());
}
