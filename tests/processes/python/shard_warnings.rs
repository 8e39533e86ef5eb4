//! Code that means something else with data shards is refused, and an early stop says why.

use harness::python::ScriptJob;

/// All shards count alike.
const COLLECTIVES_AND_QUEUES: &str = "
from torch.distributed import all_reduce
plain_model, plain_loss = model, loss
def model():
    network = plain_model()
    for name in ['memory', 'counter']:
        network.register_buffer(name, torch.zeros(8))
    return network
def loss(model, batch, progress):
    all_reduce(torch.ones(()))
    if torch.distributed.get_world_size() > 1:
        raise NotImplementedError
    model.memory.copy_(batch[0][0])
    model.counter += 0.1
    return plain_loss(model, batch, progress)
def evaluate(model, batch, progress):
    return {'val_loss': 1 / (1 + progress.epoch)}";

const EARLY_CAUSES: [&str; 3] = [
    "all_reduce() in train.py:",
    "get_world_size() in train.py:",
    "data shards write different values to the buffer model.memory,",
];

#[test]
#[ignore = "half a minute"]
fn long_run_refuses_collectives_and_queues_unless_accepted_and_says_why_it_stopped() {
    let Some(job) = ScriptJob::tiny(COLLECTIVES_AND_QUEUES) else {
        return;
    };
    let command =
        "run train.toml --workers 1 --set training.patience=2 --set training.best_by=val_loss";
    job.expect(command, 2, &["set training.best_is to"]);
    let command = format!("{command} --set training.best_is=highest");
    // A job ends at its first collective, while a check goes on to find all causes.
    job.expect(&command, 1, &EARLY_CAUSES[..1]);
    job.expect("validate train.toml", 1, &EARLY_CAUSES);
    let command = format!("{command} --set python.accept=['collectives','averaged_buffers']");
    let reason = "stopped early: val_loss did not rise for 2 epochs";
    job.expect(&command, 0, &[reason]);
    job.expect("describe train-2", 0, &[reason]);
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_new_reports_collectives_and_queues_unless_there_is_one_shard() {
    let Some(job) = ScriptJob::tiny(COLLECTIVES_AND_QUEUES) else {
        return;
    };
    let command = "new train.py --out new.toml --set training.patience=2 \
                   --set training.best_by=val_loss --set training.epochs=4 \
                   --set python.ranks=false --workers 2 --set training.global_batch=8";
    let text = job.expect(command, 0, &EARLY_CAUSES);
    assert!(text.contains("will refuse new.toml"), "{text}");
    assert!(!text.contains("model.counter"), "{text}");
    let command = "run new.toml --workers 1 --set training.data_shards=1";
    let text = job.expect(command, 0, &["epoch 4"]);
    for phrase in EARLY_CAUSES.into_iter().chain(["best_is", "stopped early"]) {
        assert!(!text.contains(phrase), "{text}");
    }
}

#[test]
#[ignore = "trains twice"]
fn long_resumed_run_is_not_asked_to_set_best_is() {
    let code = "
def evaluate(model, batch):
    return {'quality': 1.0}";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let command = "run train.toml --workers 1 --set training.best_by=quality";
    let warning = "set training.best_is to";
    job.expect(&format!("{command} --pause-after-epoch 1"), 0, &[warning]);
    let text = job.expect(&format!("{command} --resume"), 0, &["finished"]);
    assert!(!text.contains(warning), "{text}");
}

#[test]
#[ignore = "trains twice"]
fn long_fork_continues_with_the_corrected_script_after_an_exception() {
    let code = "
def after_step(model, progress):
    assert progress.step < 12";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.expect("run train.toml --workers 1", 1, &["`convoy fork train-1`"]);
    job.append("train.py", "del after_step\n");
    job.expect("fork train-1", 0, &["finished"]);
}
