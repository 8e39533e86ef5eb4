//! A fork of a script with ranks has its parent's state and its own settings.

use harness::python::ScriptJob;

#[test]
#[ignore = "starts PyTorch three times"]
fn long_state_keeps_its_types_and_a_fork_uses_its_own_nested_parameters() {
    let code = "
import collections
plain_setup = setup
def setup(device, gain=1.0):
    return plain_setup(device) | {'gains': {'loss': gain}, 'counts': collections.defaultdict(int)}
def factor(state, batch, progress):
    state['counts'][progress.step] += 1
    return state['gains']['loss']";
    let Some(job) = ScriptJob::linear(code) else {
        return;
    };
    let reference = job.train("--workers 1 --set checkpoints.keep_last=4");
    let fork = "fork train-1 --step 5 --set python.parameters.gain=0.5";
    job.expect(fork, 0, &["finished"]);
    assert_ne!(job.bench.weights("train-2"), reference["weights_sha256"]);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_longer_fork_continues_a_scheduler_of_the_script_but_no_short_epoch() {
    let code = "
class Decay:
    def __init__(self, optimizer): self.optimizer, self.steps = optimizer, 0
    def state_dict(self): return {'steps': self.steps}
    def load_state_dict(self, state): self.steps = state['steps']
    def step(self):
        self.steps += 1
        self.optimizer.param_groups[0]['lr'] = 0.2 / self.steps
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {'decay': Decay(state['sgd'])}";
    let Some(job) = ScriptJob::linear(code) else {
        return;
    };
    let flags = "--workers 1 --set training.evaluate_every_steps=5 --set checkpoints.keep_last=4";
    job.train(&format!("{flags} --set training.steps=12"));
    let reference = job.train(&format!("{flags} --set training.steps=20"));
    let fork = "fork train-1 --set training.steps=20";
    job.expect(fork, 2, &["ended in the middle of an epoch"]);
    let accepted = "--set python.accept=['parent_scheduler']";
    job.expect(&format!("{fork} --step 5 {accepted}"), 0, &["finished"]);
    assert_eq!(job.bench.weights("train-3"), reference["weights_sha256"]);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_longer_fork_of_the_shorthand_with_ranks_runs_its_own_schedule() {
    let code = "
def optimizer(model, steps):
    adam = torch.optim.Adam(model.parameters(), 0.02)
    decay = torch.optim.lr_scheduler.LambdaLR(adam, lambda step: min(1, (steps - step) / 4))
    return adam, {'scheduler': decay, 'interval': 'step'}";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let flags = "--workers 1 --set python.ranks=true";
    job.train(&format!("{flags} --set training.epochs=2"));
    let reference = job.train(flags);
    job.expect(
        "fork train-1 --step 5 --set training.epochs=4",
        0,
        &["finished"],
    );
    assert_eq!(job.bench.weights("train-3"), reference["weights_sha256"]);
}
