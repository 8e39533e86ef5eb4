//! Checks that PyTorch runs on the stand-in (fake GPUs), so that its GPU calls per step can be
//! compared with Convoy's.

use std::env;
use std::process::Command;

use convoy_gpu_stand_in::StandIn;
use harness::report_skipped;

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

#[test]
#[ignore = "imports PyTorch"]
fn long_steps_of_pytorch_are_counted() {
    let Some(python) = env::var_os("CONVOY_PYTHON") else {
        return report_skipped("set CONVOY_PYTHON=python3 where that has torch 2.11.0 for CUDA");
    };
    if crate::gpus::skip_on_real_gpus() {
        return;
    }
    let stand_in = StandIn::new().traced();
    let mut command = Command::new(python);
    command
        .args(["-c", SCRIPT])
        .envs(stand_in.python_environment());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let steps = stand_in.steps();
    assert_eq!(steps.len(), 2);
    for step in steps {
        assert_eq!(step.synchronisations, 1, "{step:?}");
        for operator in ["addmm", "mm", "_foreach_add_"] {
            assert_eq!(step.by_operator[operator], 1, "{step:?}");
        }
    }
}
