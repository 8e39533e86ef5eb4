//! Tests jobs on GPUs with nondeterministic gradients, such as atomic additions produce.

use convoy_gpu_stand_in::StandIn;
use harness::{TestBench, signal};

use crate::gpus::Gpus;

fn nondeterministic_gpus() -> Option<Gpus> {
    Gpus::stand_in(StandIn::new().jitter("convolution_backward"))
}

#[test]
fn fast_job_trains_and_replaces_a_worker_although_gradients_vary() {
    let Some(gpus) = nondeterministic_gpus() else {
        return;
    };
    let bench = TestBench::new();
    let checks = "[checks]\ndigest_every_steps = 2\nrecompute_every_steps = 2\n";
    let spec = bench.spec(10, |text| {
        let fast = "reproducibility = \"fast\"\n[optimizer]\nclip_norm = 1.0";
        text.replace("[optimizer]", fast)
            .replace("min_workers = 1", "min_workers = 2")
            + checks
    });
    let mut run = gpus.start(&bench, &spec, 2);
    run.wait_for_line("training: generation 1");
    signal(run.processes("convoy-worker")[0], "KILL");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(
        outcome.text.contains("generation 2 with 2 workers"),
        "{}",
        outcome.text
    );
}

#[test]
fn bitwise_job_whose_gradients_vary_fails_with_a_hint() {
    let Some(gpus) = nondeterministic_gpus() else {
        return;
    };
    let bench = TestBench::new();
    let outcome = gpus.start(&bench, &bench.spec(1, |text| text), 2).wait();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    let hint = "vary from run to run on this GPU: set training.reproducibility = \"fast\"";
    assert!(outcome.text.contains(hint), "{}", outcome.text);
}
