//! Faults in the step of a script with ranks, whose host does not wait for its collectives.

use convoy_gpu_stand_in::{CollectiveFault, StandIn};
use harness::python::{ScriptJob, assert_same_results};

use crate::gpus::Gpus;
use crate::python::on_custom_stand_in;

const FLAGS: &str = "--gpus --set training.epochs=2 --set training.data_shards=2 \
                     --set training.global_batch=8";

/// The script raises an error if it sees the results of an aborted collective.
const WARY_SCRIPT: &str = "
def setup(device):
    layers = nn.Sequential(nn.Linear(8, 8), nn.SyncBatchNorm(8), nn.Linear(8, 4))
    model = DistributedDataParallel(layers.to(device))
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    return {'model': model, 'sgd': sgd, 'decay': torch.optim.lr_scheduler.StepLR(sgd, 5), 'seen': 0}
trusting_step = step
def step(state, batch, progress):
    losses = trusting_step(state, batch, progress)
    assert all(parameter.abs().max() < 10 for parameter in state['model'].parameters())
    return losses
";

fn job_on(stand_in: StandIn, code: &str) -> Option<(ScriptJob, Gpus)> {
    let job = ScriptJob::linear(&format!("{WARY_SCRIPT}{code}"));
    on_custom_stand_in(job, stand_in)
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_failed_collective_changes_nothing_although_the_script_went_on() {
    let Some((job, _gpus)) = job_on(StandIn::new(), "") else {
        return;
    };
    let reference = job.train(&format!("{FLAGS} --workers 1"));
    // A step has about ten collectives, so these are different ones of a planned step.
    let faults = [
        (61, CollectiveFault::Hangs),
        (64, CollectiveFault::AsyncError),
        (67, CollectiveFault::KillsProcess),
    ];
    for (number, fault) in faults {
        let stand_in = StandIn::new().fail_collective_once(number, fault);
        let (job, gpus) = job_on(stand_in.aborts_corrupt_peers(), "").unwrap();
        let summary = job.train(&format!(
            "{FLAGS} --workers 2 --set elastic.step_timeout_s=10"
        ));
        assert!(gpus.collective_has_failed(), "{fault:?}");
        assert_same_results(&summary, &reference);
    }
}

/// Rank 1 hangs once, and rank 0 notes its process before that and at the end.
const HANG: &str = "
import os, pathlib, threading
def factor(state, batch, progress):
    if progress.step == 5 and dist.get_rank() == 1 and not os.path.exists('data/hung'):
        pathlib.Path('data/hung').touch()
        threading.Event().wait()
    if progress.step == 19 and dist.get_rank() == 0:
        pathlib.Path('data/last').write_text(str(os.getpid()))
    if progress.step == 4 and dist.get_rank() == 0:
        pathlib.Path('data/first').write_text(str(os.getpid()))
    return 1.0
";

#[test]
#[ignore = "waits for the step timeout"]
fn long_worker_whose_gpu_waits_for_a_hung_one_is_not_replaced() {
    let Some((job, _gpus)) = job_on(StandIn::new(), HANG) else {
        return;
    };
    job.train(&format!(
        "{FLAGS} --workers 2 --set elastic.step_timeout_s=10"
    ));
    let read = |file| std::fs::read_to_string(job.path(file)).unwrap();
    assert!(job.path("data/hung").exists());
    assert_eq!(read("data/first"), read("data/last"));
}

const LATE_DISAGREEMENT: &str = "
def factor(state, batch, progress):
    if progress.step == 5 and dist.get_rank() == 1:
        dist.all_reduce(torch.ones(1000, device='cuda'))
    return 1.0
";

#[test]
#[ignore = "starts PyTorch twice"]
fn long_ranks_that_disagree_while_collectives_are_queued_get_an_error() {
    if let Some((job, _gpus)) = job_on(StandIn::new(), LATE_DISAGREEMENT) {
        let phrases = ["the ranks disagree", "all_reduce (SUM) of float32 [1000]"];
        job.expect(&format!("run train.toml {FLAGS} --workers 2"), 1, &phrases);
    }
}
