//! All that a step changes survives the loss of a worker, or is named by a check.

use harness::python::{EXAMPLE_PACKAGES, ScriptJob};

use super::PROGRAM_FLAGS;

#[test]
#[ignore = "starts PyTorch four times"]
fn long_pending_gradients_and_objects_inside_a_trainer_survive_a_kill() {
    if let Some(job) = ScriptJob::with_step_form(include_str!("programs.py")) {
        let flags = format!(
            "{PROGRAM_FLAGS} --set python.parameters.programs=trainer \
             --set python.accept=['unfetched_average']"
        );
        job.assert_kill_changes_nothing(7, 0, &flags);
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_pending_gradient_or_buffer_that_is_not_finite_spoils_one_step() {
    let code = "
def setup():
    model = DistributedDataParallel(nn.Embedding(80, 4, sparse=True))
    model.module.register_buffer('mean', torch.zeros(1))
    return {'model': model, 'sgd': torch.optim.SGD(model.parameters(), 0.1)}
del validation_dataset
def step(state, batch, progress):
    with state['model'].no_sync() if progress.step % 2 == 0 else torch.enable_grad():
        loss = state['model'](batch[2]).square().mean()
        (loss * (torch.nan if (progress.step, dist.get_rank()) == (4, 3) else 1)).backward()
    if progress.step % 2:
        state['sgd'].step()
        state['sgd'].zero_grad()
    if (progress.step, dist.get_rank()) == (12, 2):
        state['model'].module.mean.fill_(torch.inf)
    return loss.detach().numpy()";
    if let Some(job) = ScriptJob::linear(code) {
        assert_eq!(job.train("--workers 2")["skipped_steps"]["count"], 2);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_attributes_of_a_lightning_module_survive_a_kill() {
    let job = ScriptJob::with_step_form(include_str!("lightning_state.py"));
    if let Some(job) = job.and_then(|job| job.with_packages(EXAMPLE_PACKAGES)) {
        job.expect("validate train.toml", 0, &[]);
        job.assert_kill_changes_nothing(7, 0, "");
        let logs = job.logs();
        assert!(!logs.contains("is not saved in checkpoints"), "{logs}");
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_evaluation_that_depends_on_an_attribute_from_steps_is_refused() {
    let code = "
import time
def factor(state, batch, progress):
    if progress.epoch >= 2:
        state['model'].module.gain = 2
    return 1
def evaluate(state, batch, progress, sets_gain=False):
    if sets_gain:
        factor(state, batch, progress)
    return {'loss': getattr(state['model'].module, 'gain', 1), 'time': time.time()}";
    if let Some(job) = ScriptJob::linear(code) {
        let phrases = [
            "results of the evaluation differ",
            "metrics are loss [unsaved-state]",
            "model.gain",
        ];
        job.expect("run train.toml --workers 1", 1, &phrases);
        let summary = job.train("--workers 1 --set python.parameters.sets_gain=true");
        assert_eq!(summary["test_loss"], 2.0);
    }
}

#[test]
#[ignore = "starts PyTorch"]
fn long_check_of_a_new_rank_evaluates_in_the_epoch_of_the_latest_step() {
    let code = "
class Epochs(torch.utils.data.Dataset):
    epoch = 0
    def set_epoch(self, epoch):
        self.epoch = epoch
    def __len__(self):
        return 80
    def __getitem__(self, index):
        return torch.ones(8), 0, self.epoch
shared = Epochs()
dataset = lambda: shared
validation_dataset = lambda: torch.utils.data.Subset(shared, range(4))
def factor(state, batch, progress):
    # An attribute without an effect, which makes the next checkpoint check a new rank.
    if progress.epoch == 2:
        state['model'].module.latest_step = progress.step
    return 1
def evaluate(state, batch, progress):
    if not hasattr(state['model'].module, 'latest_step'):
        print(f'a rank without it evaluates epoch {batch[2][0]} after step {progress.step}', flush=True)
    return {'loss': 1.0}";
    if let Some(job) = ScriptJob::linear(code) {
        job.train("--workers 1");
        // Step 14 is the last of epoch 2. By then, only the check has a rank without the attribute.
        let logs = job.logs();
        assert!(logs.contains("evaluates epoch 2 after step 14"), "{logs}");
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_evaluation_does_not_hide_an_attribute_that_steps_lose() {
    let code = "
def factor(state, batch, progress):
    if progress.step == 2 * progress.steps_per_epoch:
        state['model'].module.gain = 0.5
    return getattr(state['model'].module, 'gain', 1)
def evaluate(state, batch, progress, sets_gain=False):
    if sets_gain and progress.epoch >= 2:
        state['model'].module.gain = 0.5
    return {'loss': getattr(state['model'].module, 'gain', 1)}";
    let Some(job) = ScriptJob::linear(code) else {
        return;
    };
    // Without `sets_gain` the evaluation differs too, but a wrong step is the graver fault. With
    // it, the evaluation gives a new rank the attribute, which a takeover in mid-epoch would lack.
    for sets_gain in [false, true] {
        let run =
            format!("run train.toml --workers 1 --set python.parameters.sets_gain={sets_gain}");
        job.expect(&run, 1, &["the results of a step differ", "model.gain"]);
    }
}
