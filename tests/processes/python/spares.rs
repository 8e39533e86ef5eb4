//! Spares of Python jobs: they hold the state without calling `loss`, and hidden state is noticed.

use harness::python::ScriptJob;

use super::rules::{assert_script_is_blamed, job_with};

#[test]
#[ignore = "waits for a spare"]
fn long_spare_follows_the_flags_that_loss_changes() {
    let code = "
def loss(model, batch, progress):
    model.layers[1].train(progress.step % 3 > 0)
    model.layers[5].requires_grad_(progress.step % 2 == 0)
    return plain_loss(model, batch, progress)";
    let Some(job) = job_with(code) else { return };
    let flags = job.await_spares(1);
    job.train(&format!(
        "--workers 1 --set checks.digest_every_steps=1 {flags}"
    ));
    job.assert_spares_agreed(1);
}

#[test]
#[ignore = "starts PyTorch five times for each case"]
fn long_spare_takes_over_from_a_killed_worker_with_the_same_results() {
    for flags in [
        "",
        "--set training.precision=f16 --set training.data_threads=2",
    ] {
        let Some(job) = ScriptJob::tiny("") else {
            return;
        };
        job.assert_promotion_changes_nothing(flags);
    }
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_spare_takes_over_from_the_only_worker_in_fast_mode() {
    let Some(job) = ScriptJob::tiny("") else {
        return;
    };
    let flags = job.await_spares(2);
    job.write("owner.kill", "");
    let summary = job.train(&format!(
        "--workers 1 --set training.reproducibility=fast {flags}"
    ));
    assert_eq!(summary["goodput"]["rework_seconds"], 0.0, "{summary:#}");
    job.assert_spares_agreed(2);
    job.expect("audit train-1", 0, &["exactly once"]);
}

#[test]
#[ignore = "waits for a spare"]
fn long_hidden_state_that_a_new_spare_lacks_is_blamed() {
    // No comparison of attributes sees the environment.
    let code = "
import os
def factor(model, progress):
    if progress.step == 1:
        os.environ['GAIN'] = '0.5'
    return float(os.environ.get('GAIN', 1))";
    let Some(job) = job_with(code) else { return };
    let flags = format!("--workers 1 {}", job.await_spares(1));
    assert_script_is_blamed(&job, &flags, &["received the state"]);
}

#[test]
#[ignore = "waits for a spare"]
fn long_attribute_that_a_spare_has_missed_is_blamed_at_its_promotion() {
    let code = "
import os
def factor(model, progress):
    if spares.spares_seen() and not os.path.exists(f'data/{os.getpid()}.spare'):
        model.gain, model.calls = 0.5, model.calls + 1
        if model.calls == 6 and is_victim:
            os.kill(os.getpid(), 9)
    return model.gain
try:
    os.mkdir('data/first')
    is_victim = True
except FileExistsError:
    is_victim = False";
    let Some(job) = job_with(code) else { return };
    // The check at a checkpoint would find the attribute first.
    let flags = format!(
        "--workers 2 --set checkpoints.every_epochs=100 {}",
        job.await_spares(2)
    );
    assert_script_is_blamed(&job, &flags, &["was a spare until step", "model.gain"]);
}

const LOSS_SETS_RATE: &str = "
def optimizer(model, steps):
    global sgd
    return (sgd := torch.optim.SGD(model.parameters(), 0.1))
def factor(model, progress):
    sgd.param_groups[0]['lr'] = 0.1 / (1 + progress.step)
    return 1";

#[test]
#[ignore = "waits for a spare"]
fn long_learning_rate_that_loss_sets_is_not_blamed_on_the_node_of_a_spare() {
    let Some(job) = job_with(LOSS_SETS_RATE) else {
        return;
    };
    let command = format!("run train.toml --workers 1 {}", job.await_spares(1));
    job.expect(&command, 1, &["loss() changes optimizer", "after_step()"]);
}

#[test]
#[ignore = "waits for a spare"]
fn long_learning_rate_that_loss_sets_is_blamed_if_only_a_spare_survives() {
    let Some(job) = job_with(LOSS_SETS_RATE) else {
        return;
    };
    // Long epochs, so that no states are compared before the kill.
    let command = format!(
        "run train.toml --workers 1 {} --set python.parameters.samples=1600 \
         --set checks.digest_every_steps=10000",
        job.await_spares(1)
    );
    job.write("owner.kill", "");
    job.expect(&command, 1, &["loss() changes optimizer", "after_step()"]);
    assert!(!job.path("owner.kill").exists());
}
