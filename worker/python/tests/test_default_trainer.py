"""A LightningModule without a call of `fit()` trains with a default Trainer."""

import json
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from support.groups import Group, ScriptFailed
from support.projects import assert_contains

pytestmark = pytest.mark.usefixtures("lightning")

SHUFFLED = "Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4, shuffle=True)"
OWN_FUNCTIONS = """
del Module.train_dataloader, Module.val_dataloader
def model(has_batch_norm=True):
    Module.has_batch_norm = has_batch_norm
    return Module()
dataset = lambda: samples(32, 0)
validation_dataset = lambda: samples(9, 1)
def evaluate(model, batch):
    return {"accuracy": (model(batch[0]).argmax(1) == batch[1]).float().mean()}"""


def write(project, *code):
    """The script's own Trainer loses its options, which would be refused."""
    project.write("lightning_trainer.py", SHUFFLED, *code)
    script = Path("train.py")
    script.write_text(script.read_text().replace("Trainer(**OPTIONS)", "Trainer()"))
    return project


def load(project, classes=None):
    """Imports the script as a worker does for a spec without ranks."""
    return interface.import_script(json.dumps(project.spec), False, False, classes, 4)


def test_spec_without_ranks_runs_all_hooks_and_validates_all_samples(project):
    code = "Module.on_validation_start = lambda self: setattr(self, 'offset', 1.0)"
    hook = "Module.on_validation_epoch_end = lambda self: self.log('offset', self.offset)"
    report = write(project, code, hook).set(python={"clip_norm": 0.5}).validate()
    assert (report["metrics"], report.get("refusal")) == (["loss", "offset"], None)
    assert (report["train_samples"], report["validation_samples"]) == (20, 7)


def test_long_own_functions_supply_the_module_its_data_and_its_metrics(project):
    write(project, OWN_FUNCTIONS).set(python={"parameters": {"has_batch_norm": False}})
    report = project.validate()
    assert (report["metrics"], report.get("refusal")) == (["accuracy"], None)
    assert (report["train_samples"], report["validation_samples"]) == (32, 9)
    assert report["trained_values"] == 38


def test_long_ranks_of_the_spec_are_devices_that_each_validate_all_samples(project):
    code = """
Module.on_train_batch_end = lambda self, *_: self.log("ranks", self.all_gather(1.0).sum())"""
    group = Group(write(project, code).set(python={"ranks": True})).train(2)
    assert group.logged_values()["ranks"] == 4
    assert group.step_metrics()["seen"] == 7


def test_long_gathering_without_ranks_is_refused(project):
    write(project, "Module.on_train_batch_end = lambda self, *_: self.all_gather(1.0)")
    assert_contains(Group(project).train(1).refusal(), "self.all_gather()", "python.ranks = true")


def test_long_module_that_stops_the_training_fails_with_a_cure(project):
    write(
        project,
        "Module.on_train_epoch_end = lambda self: setattr(self.trainer, 'should_stop', True)",
    )
    with pytest.raises(ScriptFailed, match="stops the training.*training.patience"):
        Group(project).train(2)


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("Module.train_dataloader = lambda self: DataLoader(samples(20, 0), 4)", "unshuffled_data"),
        ("def after_step(model, progress): ...", "unused_functions"),
    ],
)
def test_part_that_has_no_effect_is_refused_by_name(project, code, name):
    assert list(load(write(project, code)).refusals.found) == [name]


@pytest.mark.parametrize(
    ("call", "ignored"),
    [
        ("pl.Trainer(max_epochs=3, devices=2, logger=False).fit(Module())", None),
        ("pl.Trainer(max_epochs=3, gradient_clip_val=0.5)", "gradient_clip_val=0.5"),
        ("pl.Trainer(callbacks=[Average()])", "callbacks=[Average()]"),
        ("pl.Trainer(**options)", "**options"),
        ("LightningCLI(Module)", "LightningCLI(Module)"),
        ("Module(rate=0.1)", "Module(rate=0.1)"),
    ],
)
def test_call_that_does_not_run_is_refused_if_it_would_change_the_training(project, call, ignored):
    found = load(write(project, f"if __name__ == '__main__':\n    {call}")).refusals.found
    subjects = [change.rpartition(": ")[2] for change in found.get("trainer", [])]
    assert subjects == ([ignored] if ignored else [])


def test_early_stopping_of_the_module_is_refused_before_it_could_fail_the_job(project):
    imported = "from lightning.pytorch.callbacks import EarlyStopping"
    hook = "Module.configure_callbacks = lambda self: [EarlyStopping('val_loss')]"
    (change,) = load(write(project, imported, hook)).refusals.found["trainer"]
    assert change.endswith("have no effect: EarlyStopping")


def test_data_of_the_spec_needs_evaluate_instead_of_a_validation_step(project):
    with pytest.raises(ScriptError, match="define evaluate"):
        load(write(project), classes=2)


def test_long_job_that_ends_within_an_interval_validates_at_its_end(project):
    runner = load(write(project))
    runner.set_pass(3, [4] * 4)
    runner.build(3, 2, 0, None)
    runner.train_without_peers()
    batches = [[torch.randn(4, 4), torch.tensor([0, 1, 0, 1])]]
    for step in range(2):
        runner.own_ranks([0])
        runner.train(step, [(0, lambda: batches, 4)], False, False, None)
        runner.commit()
    assert dict(runner.step_metrics(0))["seen"] == 7


def test_long_batches_from_the_data_of_the_spec_reach_the_module(project):
    write(project, "def evaluate(model, batch): return {'size': len(model(batch[0]))}")
    runner = load(project, classes=2)
    runner.set_pass(3, [4] * 4)
    runner.build(3, 12, 0, None)
    runner.train_without_peers()
    batch = [torch.randn(4, 4), torch.tensor([0, 1, 0, 1])]
    for step in range(4):
        runner.own_ranks([0])
        runner.train(step, [(0, lambda: batch, 4)], False, False, None)
        runner.commit()
    trainer = runner.ranks.get(0).state.root["driver"].trainer
    assert (trainer.current_epoch, trainer.global_step) == (1, 4)
    runner.begin_evaluation(4)
    runner.evaluate(lambda: batch, 0, 0, 4)
    assert runner.merge_evaluations([runner.export_evaluation()]) == [("size", 4)]
