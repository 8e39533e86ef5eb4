//! Compares the step of a script with ranks with that of PyTorch's DDP, as counted by the stand-in
//! (fake GPUs). Both have two ranks with a GPU each, and 8 images of 64x64 in float32 for each
//! rank. With `--nocapture` the tests print the counts.

use convoy_gpu_stand_in::{GpuCounts, StandIn};
use harness::python::ScriptJob;

use crate::python::on_custom_stand_in;
use crate::pytorch::run_pytorch;

const SCRIPT: &str = include_str!("rank_counts.py");

/// The counts of the last whole step, by which DDP has rebuilt its buckets.
struct Comparison {
    convoy: GpuCounts,
    ddp: GpuCounts,
}

impl Comparison {
    /// Returns `None` if the test is skipped.
    fn count(network: &str, case: &str) -> Option<Self> {
        let ddp = run_pytorch(SCRIPT, &[network, case])?.pop().unwrap();
        let convoy = count_convoy(network, case)?;
        print_row(case, "DDP", &ddp);
        print_row(case, "Convoy", &convoy);
        Some(Self { convoy, ddp })
    }
}

fn count_convoy(network: &str, case: &str) -> Option<GpuCounts> {
    let job = ScriptJob::with_step_form(SCRIPT);
    let (job, gpus) = on_custom_stand_in(job, StandIn::new().traced())?;
    let parameters = format!("[python.parameters]\nnetwork = '{network}'\ncase = '{case}'\n");
    job.append("train.toml", &parameters);
    job.train("--gpus --workers 2 --set training.data_shards=2 --set training.epochs=1");
    Some(gpus.steps().pop().unwrap())
}

fn print_row(case: &str, system: &str, step: &GpuCounts) {
    println!(
        "| {case} | {system} | {} | {} | {} | {:.0} | {:.1} |",
        step.waits,
        step.collectives,
        step.calls,
        step.bytes_moved as f64 / 1e6,
        step.peak_bytes as f64 / 1e6,
    );
}

#[test]
fn plain_step_waits_at_most_twice() {
    if let Some(step) = count_convoy("tiny", "plain") {
        assert!((1..=2).contains(&step.waits), "{step:?}");
    }
}

#[test]
#[ignore = "trains ResNet-50 six times"]
fn long_resnet_step_is_close_to_ddp_in_waits_collectives_and_memory() {
    println!("| case | system | waits | collectives | calls | MB moved | peak MB |");
    let count = |case| Comparison::count("resnet50", case);
    let Some(plain) = count("plain") else {
        return;
    };
    let synchronised = count("sync_batch_norm").unwrap();
    let lora = count("lora").unwrap();

    assert!(plain.convoy.waits <= 2, "{:?}", plain.convoy);
    let added_by_convoy = synchronised.convoy.collectives - plain.convoy.collectives;
    let added_by_ddp = synchronised.ddp.collectives - plain.ddp.collectives;
    assert!(added_by_convoy <= added_by_ddp);
    assert!(lora.convoy.peak_bytes * 100 <= lora.ddp.peak_bytes * 105);
}
