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
    job.write("data/brake", "");
    let flags = format!("{flags} {FREQUENT_CHECKS} --set elastic.min_workers=2");
    let paused = job.train(&format!(
        "--workers 3 --spares 1 --pause-after-epoch 1 {flags}"
    ));
    assert_ne!(paused["outcome"], "finished", "{paused:#}");
    for file in ["data/await-spare", "data/brake"] {
        fs::remove_file(job.path(file)).unwrap();
    }
    let summary = job.train(&format!("--workers 3 --spares 1 --resume {flags}"));
    assert!(!kills.iter().any(|file| job.path(file).exists()));
    assert_same_results(&summary, &reference);
    job.expect("audit train-2", 0, &["exactly once"]);
}

/// Asserts that `ranks/programs.py` ends six steps with the state that DDP reaches.
fn assert_programs_equal_ddp(job: &ScriptJob) {
    job.write("twin.py", include_str!("ranks/twin.py"));
    job.train(&format!(
        "--workers 2 {PROGRAM_FLAGS} --set training.epochs=1 --set python.parameters.saved_step=5"
    ));
    job.run_python("import twin; twin.compare()");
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
#[ignore = "starts PyTorch for each rank"]
fn long_programs_equal_ddp_after_six_steps() {
    let Some(job) = ScriptJob::with_step_form(include_str!("ranks/programs.py")) else {
        return;
    };
    assert_programs_equal_ddp(&job);
}

#[test]
#[ignore = "starts PyTorch after each kill"]
fn long_seven_programs_are_unchanged_by_kills_at_every_collective() {
    for program in ["dcgan", "pool", "wgan", "sam", "moco", "simclr", "detector"] {
        let Some(job) = ScriptJob::with_step_form(include_str!("ranks/programs.py")) else {
            return;
        };
        let flags = format!(
            "{PROGRAM_FLAGS} --set training.epochs=6 --set python.parameters.programs={program}"
        );
        assert_kills_at_every_collective_change_nothing(&job, &flags);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_gan_equals_its_trainer_and_is_unchanged_by_kills() {
    let script = include_str!("ranks/lightning_gan.py");
    let new_job = || ScriptJob::with_step_form(script)?.with_packages(EXAMPLE_PACKAGES);
    let Some(job) = new_job() else { return };
    job.train("--workers 2 --set python.sampler=true --set training.epochs=2");
    job.expect("fetch train-1 --out model.safetensors", 0, &[]);
    job.run_python("import train; train.compare_with_trainer()");
    let flags = "--set python.sampler=true --set training.epochs=8";
    assert_kills_at_every_collective_change_nothing(&new_job().unwrap(), flags);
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
    let new = "new train.py --out new.toml --set training.global_batch=16";
    job.expect(new, 0, &["needs python.ranks = true"]);
}

#[test]
#[ignore = "starts PyTorch for each command"]
fn long_commands_work_on_the_state_of_ranks() {
    let Some(job) = ScriptJob::linear("") else {
        return;
    };
    let phrase = "the script needs python.form = \"step\"";
    job.expect("new train.py --out new.toml", 0, &[phrase]);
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
#[ignore = "starts PyTorch for each case"]
fn long_ranks_that_disagree_or_need_a_missing_collective_get_the_line() {
    let cases = [
        ("dist.get_rank() == 3 and dist.barrier()", "ranks disagree"),
        (
            "dist.all_reduce(torch.ones(1 + dist.get_rank() // 2))",
            "all_reduce (SUM) of float32 [2]",
        ),
        ("dist.send(torch.ones(1), 0)", "send() is not supported"),
    ];
    for (call, phrase) in cases {
        let code = format!(
            "def factor(state, batch, progress):\n    progress.step == 6 and ({call})\n    return 1"
        );
        if let Some(job) = ScriptJob::linear(&code) {
            job.expect("run train.toml --workers 2", 1, &[phrase, "train.py:"]);
        }
    }
}

#[test]
#[ignore = "starts PyTorch for each case"]
fn long_validate_names_what_makes_ranks_differ() {
    let shared_global = "
def factor(state, batch, progress):
    global own_mean
    own_mean = batch[0].mean()
    dist.barrier()
    return 1 + own_mean";
    let unequal_weights = "
def factor(state, batch, progress):
    state['model'].module[0].bias.data += dist.get_rank()
    return 1";
    let shared_rank = "
import argparse
args = argparse.Namespace()
plain_setup = setup
def setup(device):
    args.rank = dist.get_rank()
    return plain_setup(device)
def factor(state, batch, progress):
    return 1 + args.rank";
    for (code, phrase) in [
        (shared_rank, "ranks on one worker share train.args.rank"),
        (shared_global, "ranks on one worker share train.own_mean"),
        (unequal_weights, "ranks 0 and 1 differ in 0.bias"),
    ] {
        if let Some(job) = ScriptJob::linear(code) {
            job.expect("validate train.toml", 1, &[phrase]);
        }
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_released_script_may_use_the_names_of_the_newer_functions() {
    let code = "
def setup(): raise AssertionError
def step(state, batch, progress): raise AssertionError
def sampler(dataset): raise AssertionError";
    let Some(job) = ScriptJob::tiny("") else {
        return;
    };
    let reference = job.train("--workers 1");
    job.append("train.py", code);
    assert_same_results(&job.train("--workers 1"), &reference);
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
#[ignore = "needs more packages"]
fn long_examples_give_the_same_weights_on_one_worker_and_on_two() {
    let flags = "--set training.steps=3 --set training.evaluate_every_steps=3 \
                 --set training.global_batch=4 --set python.parameters.width=8";
    for name in ["gan", "simclr"] {
        let Some(job) = ScriptJob::example(name) else {
            return;
        };
        let reference = job.train(&format!("--workers 1 {flags}"));
        assert_same_results(&job.train(&format!("--workers 2 {flags}")), &reference);
    }
}

#[test]
#[ignore = "needs another torch"]
fn long_programs_equal_ddp_on_the_oldest_torch() {
    let job = ScriptJob::with_step_form(include_str!("ranks/programs.py"));
    let Some(job) = job.and_then(|job| job.with_packages(&["oldest-torch"])) else {
        return;
    };
    assert_programs_equal_ddp(&job);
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

#[test]
#[ignore = "starts PyTorch twice"]
fn long_torchscript_function_gives_the_same_gradients_in_each_call() {
    let code = "
@torch.jit.script
def mixture(values):
    share = values.sigmoid()
    return (share * values.cos() + (1 - share) * values.tanh()).pow(2).sum()
def factor(state, batch, progress):
    return mixture(state['model'].module[0].weight)";
    if let Some(job) = ScriptJob::linear(code) {
        job.expect("validate train.toml", 0, &["is valid"]);
    }
}
