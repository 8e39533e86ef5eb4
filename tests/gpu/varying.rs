//! Jobs on GPUs whose gradients differ from run to run, as after atomic additions.

use convoy_gpu_stand_in::StandIn;
use harness::{Bench, signal};

use crate::gpus::Gpus;

fn varying_gpus() -> Option<Gpus> {
    Gpus::stand_in(StandIn::new().jitter("convolution_backward"))
}

#[test]
fn fast_job_trains_and_takes_a_replacement_although_gradients_vary() {
    let Some(gpus) = varying_gpus() else {
        return;
    };
    let bench = Bench::new();
    let checks = "[checks]\ndigest_every_steps = 2\nrecompute_every_steps = 2\n";
    let spec = bench.spec(4, |text| {
        let fast = "reproducibility = \"fast\"\n[optimizer]\nclip_norm = 1.0";
        text.replace("[optimizer]", fast)
            .replace("min_workers = 1", "min_workers = 2")
            + checks
    });
    let mut run = gpus.start(&bench, &spec, 2);
    run.wait_for_line("training: generation 1");
    signal(run.processes("convoy-worker")[0], "KILL");
    let ended = run.wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    assert!(
        ended.text.contains("generation 2 with 2 workers"),
        "{}",
        ended.text
    );
}

#[test]
fn bitwise_job_whose_gradients_vary_fails_with_the_cure() {
    let Some(gpus) = varying_gpus() else {
        return;
    };
    let bench = Bench::new();
    let ended = gpus.start(&bench, &bench.spec(1, |text| text), 2).wait();
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    let cure = "vary from run to run on this GPU: set training.reproducibility = \"fast\"";
    assert!(ended.text.contains(cure), "{}", ended.text);
}
