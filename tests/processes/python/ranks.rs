//! Scripts whose data shards are ranks mean what they do under torchrun, and keep every promise.

mod forks;
mod state;

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};

const PROGRAM_FLAGS: &str = "--set python.sampler=true --set training.global_batch=32";
const FREQUENT_CHECKS: &str =
    "--set checks.digest_every_steps=2 --set checks.recompute_every_steps=3";

/// Asserts that one worker gives the results of three with a spare, a pause, and a kill at each
/// collective of a step. The job needs at least as many steps as collectives, after its first 8.
fn assert_kills_at_every_collective_change_nothing(job: &ScriptJob, flags: &str) {
    job.install_rank_faults();
    let reference = job.train(&format!("--workers 1 {flags}"));
    let calls = fs::read_to_string(job.path("data/calls")).unwrap();
    let calls: u32 = calls.parse().unwrap();
    let kills = Vec::from_iter((0..calls).map(|call| format!("data/{}-{call}.kill", 8 + call)));
    for file in kills.iter().map(String::as_str) {
        job.write(file, "");
    }
    job.write("data/await-spare", "");
    let flags = format!("{flags} {FREQUENT_CHECKS} --set elastic.min_workers=2");
    let paused = job.train(&format!(
        "--workers 3 --spares 1 --pause-after-epoch 1 {flags}"
    ));
    assert_ne!(paused["outcome"], "finished", "{paused:#}");
    fs::remove_file(job.path("data/await-spare")).unwrap();
    let summary = job.train(&format!("--workers 3 --spares 1 --resume {flags}"));
    assert!(!kills.iter().any(|file| job.path(file).exists()));
    assert_same_results(&summary, &reference);
    job.expect("audit train-2", 0, &["exactly once"]);
}

#[test]
fn step_with_every_collective_learns_and_survives_a_kill() {
    let Some(job) = ScriptJob::linear(include_str!("ranks/collectives.py")) else {
        return;
    };
    job.install_rank_faults();
    job.write("data/3-7.kill", "");
    let summary = job.train(&format!("--workers 2 {FREQUENT_CHECKS}"));
    assert!(!job.path("data/3-7.kill").exists());
    assert!(summary["test_accuracy"].as_f64() > Some(0.5), "{summary:#}");
    job.expect("audit train-1", 0, &["exactly once"]);
}

#[test]
#[ignore = "starts PyTorch after each kill"]
fn long_gan_is_unchanged_by_kills_at_every_collective() {
    if let Some(job) = ScriptJob::with_step_form(include_str!("ranks/programs.py")) {
        let flags = format!(
            "{PROGRAM_FLAGS} --set training.epochs=6 --set python.parameters.programs=dcgan"
        );
        assert_kills_at_every_collective_change_nothing(&job, &flags);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_gan_equals_its_trainer() {
    let job = ScriptJob::with_step_form(include_str!("ranks/lightning_gan.py"));
    if let Some(job) = job.and_then(|job| job.with_packages(EXAMPLE_PACKAGES)) {
        job.train(
            "--workers 2 --set python.sampler=true --set training.epochs=2 \
             --set python.accept=['trainer']",
        );
        job.expect("fetch train-1 --out model.safetensors", 0, &[]);
        job.run_python("import train; train.compare_with_trainer()");
    }
}

#[test]
#[ignore = "starts PyTorch nine times"]
fn long_shorthand_with_ranks_gathers_the_whole_batch_and_is_unchanged_by_faults() {
    let code = "
plain_model, plain_loss = model, loss
model = lambda: nn.SyncBatchNorm.convert_sync_batchnorm(plain_model())
def loss(model, batch, progress):
    torch.distributed.all_reduce(samples := torch.tensor(len(batch[0])))
    assert samples == 16
    return plain_loss(model, batch, progress)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.assert_faults_change_nothing("--set python.ranks=true");
    let new = "new train.py --out new.toml --workers 2 --set training.epochs=1 \
               --set training.global_batch=16";
    job.expect(new, 0, &["sets python.ranks = true"]);
}

#[test]
#[ignore = "starts PyTorch for each command"]
fn long_commands_work_on_the_state_of_ranks() {
    let Some(job) = ScriptJob::linear("") else {
        return;
    };
    let phrase = "sets python.form = \"step\"";
    let new = "new train.py --out new.toml --set training.epochs=1 --set training.global_batch=16";
    job.expect(new, 0, &[phrase]);
    let reference = job.train("--workers 2 --set checkpoints.keep_last=4");
    job.expect("verify train-1 --all", 0, &["is verified: steps 1 to 20"]);
    job.expect("replay train-1 --step 7", 0, &[]);
    job.expect("samples train-1", 0, &[]);
    job.expect("fork train-1 --step 5 --workers 1", 0, &["finished"]);
    assert_eq!(job.bench.weights("train-2"), reference["weights_sha256"]);
    let fork = "fork train-1 --step 5 --workers 1 --set python.parameters.learning_rate=0.01";
    job.expect(fork, 0, &["finished"]);
    assert_ne!(job.bench.weights("train-3"), reference["weights_sha256"]);
    job.expect("fetch train-1 --out model.safetensors", 0, &[]);
    let load = "import torch; from safetensors.torch import load_file; \
                torch.nn.Sequential(torch.nn.Linear(8, 4)).load_state_dict(load_file('model.safetensors'))";
    let job = job.with_packages(EXAMPLE_PACKAGES);
    job.inspect(|job| job.run_python(load));
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_step_that_is_not_finite_is_undone_and_names_its_line() {
    let code = "
def factor(state, batch, progress):
    scale = state['model'].module[0].bias[0] * 0 + 1
    return scale / (batch[2] != 13) if progress.epoch == 1 else scale";
    let Some(job) = ScriptJob::linear(code) else {
        return;
    };
    let phrases = ["sample 13", "return scale / (batch[2] != 13)"];
    job.expect(
        "run train.toml --workers 2 --summary summary.json",
        0,
        &phrases,
    );
    assert_eq!(job.bench.summary()["skipped_steps"]["count"], 1);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_workers_whose_ranks_disagree_get_the_line() {
    let code = "
def factor(state, batch, progress):
    if progress.step == 6:
        dist.all_reduce(torch.ones(1 + dist.get_rank() // 2))
    return 1";
    if let Some(job) = ScriptJob::linear(code) {
        let phrases = ["all_reduce (SUM) of float32 [2]", "train.py:"];
        job.expect("run train.toml --workers 2", 1, &phrases);
    }
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_survivor_without_memory_for_all_ranks_waits_for_a_replacement() {
    // Beside its reserve and its snapshot, a worker then has room for two ranks and a half.
    let code = "
import os
os.environ['CONVOY_WORKER_MEMORY_BYTES'] = str((1 << 29) + 45 * 400_000)
plain_setup = setup
setup = lambda device: plain_setup(device) | {'ballast': torch.zeros(1_000_000)}
def factor(state, batch, progress):
    assert len(sys.modules['convoy_worker.distributed.rank'].Rank.current.lockstep.tasks) <= 2
    return 1
import sys";
    let Some(job) = ScriptJob::linear(code) else {
        return;
    };
    job.install_rank_faults();
    job.write("data/3-1.kill", "");
    let phrases = ["memory for about 2 of the 4 ranks", "killed by signal 9"];
    job.expect("run train.toml --workers 2", 0, &phrases);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_compiled_module_with_sync_batch_norm_is_unchanged_by_a_kill() {
    let code = "
def setup(device):
    layers = nn.Sequential(nn.Linear(8, 8), nn.SyncBatchNorm(8), nn.Tanh(), nn.Linear(8, 4))
    model = torch.compile(DistributedDataParallel(layers), backend='aot_eager')
    sgd = torch.optim.SGD(model.parameters(), 0.2)
    return {'model': model, 'sgd': sgd, 'decay': torch.optim.lr_scheduler.StepLR(sgd, 9), 'seen': 0}
@torch.compile(backend='aot_eager')
def scaled_by_rank(points):
    return points.sigmoid().mean() * (1 + dist.get_rank())
def factor(state, batch, progress):
    scale = scaled_by_rank(batch[0])
    assert scale.isclose(batch[0].sigmoid().mean() * (1 + dist.get_rank()))
    return scale";
    if let Some(job) = ScriptJob::linear(code) {
        job.assert_kill_changes_nothing(7, 2, "");
    }
}
