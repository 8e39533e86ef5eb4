//! Tests of Convoy's own GPU kernels in whole jobs.

use convoy_gpu_stand_in::StandIn;
use harness::TestBench;
use harness::python::ScriptJob;

use crate::gpus::Gpus;
use crate::python::{on_custom_stand_in, on_gpus};
use crate::training::{weights_and_loss, with_randomness_and_state};

const SWITCH: &str = "CONVOY_GPU_KERNELS";
const SUMS: [&str; 2] = ["add_gradients", "divide_sums"];

fn assert_ran_if(is_on: bool, kernels: &[&str], gpus: &Gpus) {
    let steps = gpus.steps();
    for &kernel in kernels {
        let has_run = steps
            .iter()
            .any(|step| step.by_operator.contains_key(kernel));
        assert_eq!(has_run, is_on, "{kernel}: {steps:?}");
    }
}

/// Returns the weights' hash and the test loss.
fn train_graph(is_on: bool, workers: u32) -> Option<(String, f64)> {
    let gpus = Gpus::stand_in(StandIn::new().traced())?;
    let bench = TestBench::new();
    let spec = bench.spec(1, with_randomness_and_state);
    let mut command = gpus.convoy();
    command.envs(is_on.then_some((SWITCH, "1")));
    let outcome = bench.run_with(command, &spec, workers, &["--gpus"]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert_ran_if(is_on, &SUMS, &gpus);
    assert_ran_if(is_on, &["norm_apply", "norm_gradient_apply"], &gpus);
    Some(weights_and_loss(&bench.summary()))
}

#[test]
fn graph_with_the_kernels_learns_the_same_and_keeps_its_bits_on_two_workers() {
    let Some((weights, loss)) = train_graph(true, 1) else {
        return;
    };
    assert_eq!(train_graph(true, 2), Some((weights, loss)));
    let (_, plain_loss) = train_graph(false, 1).unwrap();
    assert!(
        (loss / plain_loss - 1.0).abs() < 0.01,
        "{loss}, not {plain_loss}"
    );
}

/// These end a step for `Gpus::steps`.
const COUNTED: &str = "
import gpu_stand_in
def after_step(model, progress):
    gpu_stand_in.end_step()
";
const COUNTED_WITH_RANKS: &str = "
import gpu_stand_in
def factor(state, batch, progress):
    gpu_stand_in.end_step()
    return 1.0
";

fn assert_switch_changes_no_bit(job: impl Fn() -> Option<ScriptJob>) {
    let train = |is_on: bool| {
        let (mut job, gpus) = on_custom_stand_in(job(), StandIn::new().traced())?;
        job.variables
            .extend(is_on.then(|| (SWITCH.to_owned(), "1".into())));
        let summary = job.train("--gpus --workers 1 --set training.epochs=1");
        assert_ran_if(is_on, &SUMS, &gpus);
        Some(summary["weights_sha256"].as_str().unwrap().to_owned())
    };
    assert_eq!(train(true), train(false));
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_switch_changes_no_bit_of_a_script() {
    assert_switch_changes_no_bit(|| ScriptJob::tiny(COUNTED));
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_switch_changes_no_bit_of_a_script_with_ranks() {
    assert_switch_changes_no_bit(|| ScriptJob::linear(COUNTED_WITH_RANKS));
}

#[test]
#[ignore = "starts PyTorch"]
fn long_kernels_equal_the_operators_of_scripts_for_any_value_type_and_alignment() {
    if let Some((mut job, _gpus)) = on_gpus(ScriptJob::tiny(include_str!("kernels.py"))) {
        job.variables.insert(SWITCH.to_owned(), "1".into());
        job.train("--gpus --workers 1 --set training.epochs=1");
    }
}
