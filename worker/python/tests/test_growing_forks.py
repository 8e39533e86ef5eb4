"""A fork of a script with ranks may have larger batches and more ranks than its parent."""

import json
from pathlib import Path

import pytest
import torch
from convoy_worker.tensors.packing import unpack
from support.groups import Group, Worker

RECORD = """
def record(*values):
    import json
    with open('data/records', 'a') as file:
        print(json.dumps([torch.distributed.get_rank(), *values]), file=file)
"""
RATE_OF_STEP_FORM = """
plain_setup = setup
def setup(device, steps_per_epoch, epochs):
    state = plain_setup(device)
    length = epochs * (steps_per_epoch if INTERVAL == 'step' else 1)
    return state | {'decay': torch.optim.lr_scheduler.CosineAnnealingLR(state['sgd'], length)}
def step(state, batch, progress):
    record(state['sgd'].param_groups[0]['lr'])
    state['sgd'].step()
    if INTERVAL == 'step' or progress.ends_epoch:
        state['decay'].step()
"""
RATE_OF_LOSS_FORM = """
def optimizer(model, steps):
    model.sgd = [torch.optim.SGD(model.parameters(), 0.1)]
    decay = torch.optim.lr_scheduler.LambdaLR(model.sgd[0], lambda s: 1 - s / steps)
    return model.sgd[0], {'scheduler': decay, 'interval': 'step'}
def after_step(model, progress):
    record(model.sgd[0].param_groups[0]['lr'])
"""
RATE_OF_ACCELERATE = """
def step(state, batch, progress):
    state['decay'].step()
    record(state['decay'].get_last_lr()[0])
"""
LIGHTNING_COUNTERS = """
def configure_optimizers(self):
    optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
    steps = self.trainer.estimated_stepping_batches
    cosine = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
    return [optimizer], [{'scheduler': cosine, 'interval': 'step'}]
Module.configure_optimizers = configure_optimizers
Module.train_dataloader = lambda self: DataLoader(samples(32, seed=0), BATCH)
def record_counters(trainer, *_):
    rate = trainer.optimizers[0].param_groups[0]['lr']
    record(trainer.global_step, trainer.current_epoch, trainer.num_training_batches, rate)
OPTIONS['callbacks'] += [callbacks.LambdaCallback(on_train_batch_start=record_counters)]
OPTIONS.update(max_epochs=-1, max_steps=24)
"""


def take_lines(name):
    path = Path("data", name)
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    path.unlink()
    return lines


@pytest.fixture(autouse=True)
def _loading_as_fork(monkeypatch):
    def load_as_fork(worker, packed):
        worker.runner.load_state(unpack(torch.from_numpy(packed)), True)

    monkeypatch.setattr(Worker, "load_as_fork", load_as_fork, raising=False)


def grow(project, parent):
    """Returns a fork with twice the ranks and twice the batch."""
    training = project.spec["training"]
    step = parent.steps // 2
    changes = project.spec.get("fork", {}).get("batch_changes", [])
    change = {"job": f"train-{len(changes)}", "old_step": parent.steps, "new_step": step}
    project.set(
        training={key: 2 * training[key] for key in ("global_batch", "data_shards")},
        fork={"job": change["job"], "step": step, "batch_changes": [*changes, change]},
    )
    fork = Group(project)
    fork.workers[0].call("load_as_fork", parent.workers[0].call("save"))
    fork.steps = step
    return fork


def records_of_fork_and_large_job(project, parent, steps, name="records"):
    """What the fork records in `steps` steps, and what a job that began with its size does."""
    fork = grow(project, parent)
    first_step = fork.steps
    take_lines(name)
    fork.train(1).add_worker()
    fork.workers.pop(0).kill()
    fork.train(steps - 1)
    own = take_lines(name)
    del project.spec["fork"]
    large = Group(project).train(first_step)
    take_lines(name)
    large.train(steps)
    return own, take_lines(name)


def assert_fork_records_as_a_large_job(project, parent, steps=4):
    own, expected = records_of_fork_and_large_job(project, parent, steps)
    assert own
    assert sorted(own) == sorted(expected)


@pytest.mark.parametrize("interval", ["step", "epoch"])
def test_scheduler_of_a_script_continues_at_the_same_fraction(project, interval):
    project.linear(RECORD, f"INTERVAL = {interval!r}", RATE_OF_STEP_FORM)
    project.set(training={"global_batch": 10, "data_shards": 1})
    assert_fork_records_as_a_large_job(project, Group(project).train(12))


def test_schedule_of_the_loss_form_continues_through_two_forks(project):
    project.tiny(RECORD, RATE_OF_LOSS_FORM)
    project.set(python={"ranks": True}, training={"global_batch": 5, "data_shards": 1})
    first_fork = grow(project, Group(project).train(12)).train(4)
    assert_fork_records_as_a_large_job(project, first_fork)


def test_new_ranks_copy_the_last_rank_with_a_warning(project):
    code = """
def factor(state, batch, progress):
    record(state['seen'])
    state['seen'] = 1000 * dist.get_rank()
    return 1.0"""
    project.linear(RECORD, code).set(training={"global_batch": 8, "data_shards": 2})
    fork = grow(project, Group(project).train(2))
    take_lines("records")
    fork.train(1)
    assert sorted(take_lines("records")) == [[0, 8], [1, 1008], [2, 1008], [3, 1008]]
    assert "the new ranks start with a copy of the state of rank 1" in fork.warnings()


def test_long_scheduler_of_accelerate_counts_the_new_ranks(project):
    project.write("accelerate_loop.py", RECORD, RATE_OF_ACCELERATE)
    python = {"form": "step"}
    project.set(python=python, training={"global_batch": 4, "data_shards": 2})
    assert_fork_records_as_a_large_job(project, Group(project).train(6), steps=2)


@pytest.mark.parametrize("step", [8, 14])
def test_long_lightning_counts_the_steps_of_the_fork(project, lightning, step):
    project.write("lightning_trainer.py", RECORD, LIGHTNING_COUNTERS, "main()")
    python = {"main": True, "form": "step"}
    project.set(python=python, training={"epochs": 3, "global_batch": 4, "data_shards": 1})
    assert_fork_records_as_a_large_job(project, Group(project).train(step), steps=5)


def test_fork_is_not_asked_to_return_to_the_batch_of_its_trainer(project, lightning):
    project.write("lightning_trainer.py", RECORD, LIGHTNING_COUNTERS, "main()")
    python = {"main": True, "form": "step"}
    project.set(python=python, training={"epochs": 3, "global_batch": 4, "data_shards": 1})
    fork = grow(project, Group(project).train(8)).train(1)
    assert "implies training.global_batch" not in fork.warnings()


@pytest.mark.parametrize("step", [6, 8])
def test_long_trainer_of_transformers_has_the_events_of_a_large_job(project, transformers, step):
    arguments = json.dumps({"gradient_accumulation_steps": 1, "logging_steps": 1})
    python = {"main": True, "form": "step", "arguments": [arguments]}
    project.write("hugging_face_callbacks.py")
    project.set(python=python, training={"epochs": 3, "global_batch": 4, "data_shards": 1})
    parent = Group(project).train(step)

    def essence(events):
        # A new worker begins its training again.
        kept = [event for event in events if event[0] != "on_train_begin"]
        keys = ("step", "steps", "epoch", "learning_rate")
        return [[name, *map(values.get, keys)] for name, _, values in kept]

    own, expected = map(essence, records_of_fork_and_large_job(project, parent, 4, "events"))
    assert "on_log" in [event[0] for event in own]
    assert own == expected
