//! Checks the stand-in (fake GPUs) with plain PyTorch: its counts, which are compared with
//! Convoy's, and the kernels in which it differs from the CPU.

use std::env;
use std::process::Command;

use convoy_gpu_stand_in::{GpuCounts, StandIn};
use harness::report_skipped;

const CHECKS: &str = include_str!("pytorch_kernels.py");

const SCRIPT: &str = "\
import gpu_stand_in, torch
layer = torch.nn.Linear(4, 2).cuda()
optimizer = torch.optim.SGD(layer.parameters(), lr=0.1, foreach=True)
samples = torch.ones(3, 4, device='cuda')
for _ in range(3):
    optimizer.zero_grad()
    loss = layer(samples).sum()
    loss.backward()
    optimizer.step()
    loss.item()
    gpu_stand_in.end_step()
";

/// Runs Python `code` on the stand-in and returns the counts of its steps, or reports a skip.
pub(crate) fn run_pytorch(code: &str, arguments: &[&str]) -> Option<Vec<GpuCounts>> {
    let Some(python) = env::var_os("CONVOY_PYTHON") else {
        report_skipped("set CONVOY_PYTHON=python3 where that has torch 2.11.0 for CUDA");
        return None;
    };
    if crate::gpus::skip_on_real_gpus() {
        return None;
    }
    let stand_in = StandIn::new().traced();
    let mut command = Command::new(python);
    command.args(["-c", code]).args(arguments);
    let output = command.envs(stand_in.python_environment()).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(stand_in.faults(), "");
    Some(stand_in.steps())
}

#[test]
#[ignore = "imports PyTorch"]
fn long_steps_of_pytorch_are_counted() {
    let Some(steps) = run_pytorch(SCRIPT, &[]) else {
        return;
    };
    assert_eq!(steps.len(), 2);
    for step in steps {
        assert_eq!((step.synchronisations, step.waits), (1, 1), "{step:?}");
        for operator in ["addmm", "mm", "_foreach_add_"] {
            assert_eq!(step.by_operator[operator], 1, "{step:?}");
        }
    }
}

#[test]
#[ignore = "imports PyTorch"]
fn long_fused_kernels_compute_batch_norm_and_demand_the_types_that_cuda_does() {
    run_pytorch(CHECKS, &["batch_norm"]);
}

#[test]
#[ignore = "imports PyTorch"]
fn long_nondeterministic_kernels_are_refused_or_warned_of() {
    run_pytorch(CHECKS, &["determinism"]);
}

#[test]
#[ignore = "imports PyTorch"]
fn long_attention_runs_unfused() {
    run_pytorch(CHECKS, &["attention"]);
}

#[test]
#[ignore = "imports PyTorch"]
fn long_each_step_has_its_own_peak_of_memory_and_a_repeated_wait_counts_once() {
    let code = "
import gpu_stand_in, torch
kept = torch.ones(25, device='cuda')
for elements in [0, 1000, 100]:
    torch.ones(elements, device='cuda')
    torch.accelerator.synchronize()
    torch.accelerator.synchronize()
    gpu_stand_in.end_step()
";
    if let Some(steps) = run_pytorch(code, &[]) {
        let counts = steps.iter().map(|step| (step.peak_bytes, step.waits));
        assert_eq!(Vec::from_iter(counts), [(4_100, 1), (500, 1)]);
    }
}

#[test]
#[ignore = "imports PyTorch"]
fn long_wait_for_a_collective_counts_unless_only_the_default_stream_waits() {
    if let Some(steps) = run_pytorch(include_str!("pytorch_waits.py"), &[]) {
        let waits = steps.iter().map(|step| step.waits);
        assert_eq!(Vec::from_iter(waits), [1, 2, 2]);
    }
}
