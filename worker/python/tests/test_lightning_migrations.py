"""Jobs from releases that imitated Lightning's Trainer continue and finish with the real one.

A ported script in the "loss" form takes the place of that imitation, and stores the same state.
"""

import copy
import json
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.state.encoding import Encoder
from convoy_worker.state.migrations import LossFormState
from convoy_worker.tensors.files import read_tensors, write_tensors
from support.finished_jobs import Job, Training, assert_same_results, files_in, succeed_in
from support.projects import read_script

pytestmark = pytest.mark.usefixtures("lightning")

IMITATION = """
data.setup("fit")
module = model
dataset = lambda: data.splits[0]
validation_dataset = lambda: data.splits[1]
model = lambda: module
def loss(model, batch, progress):
    value = (model.layer(batch[0]) - 1).square().mean()
    return {"loss": value, "train_loss": value}
evaluate = lambda model, batch: {"loss": (model.layer.bias - 0.2).abs().sum()}
def optimizer(model, steps):
    [sgd], [scheduler] = model.configure_optimizers()
    if isinstance(scheduler, dict):
        return sgd, scheduler | {"monitor": "loss"}
    return sgd, {"scheduler": scheduler, "interval": "epoch"}
"""
PLATEAU = """
def configure_optimizers(self):
    sgd = torch.optim.SGD(self.parameters(), 0.01, momentum=0.5)
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(sgd, patience=0, factor=0.5, threshold=0.9)
    return [sgd], [{"scheduler": plateau, "monitor": "valid_loss"}]
Module.configure_optimizers = configure_optimizers
"""
STEPS = 16
STEPS_PER_EPOCH = 4


class Imitation(Training):
    """Also saves the state before each step, as a pause would."""

    def train_model(self, step, batch):
        write_tensors(self.folder / f"paused-{step}", self.runner.state_tensors(""))
        return super().train_model(step, batch)


def imitated_job(project, code=""):
    """Runs the plain script, and then the whole job as an earlier release."""
    source = read_script("lightning_to_finish.py").replace("# before the Trainer", code)
    job = Job(project, source)
    job.run_plainly()
    Path("train.py").write_text(source.partition("# before fit")[0] + IMITATION)
    spec = copy.deepcopy(job.spec)
    spec["python"].update(main=False, form="loss")

    def train():
        runner = interface.import_script(json.dumps(spec), False, False, None, 1)
        Imitation(runner, job.data, ()).run()

    succeed_in("worker", train)
    Path("train.py").write_text(source)
    job.result = json.loads(Path("data/result.json").read_text())
    job.result["checkpoints"] = [
        {"step": step, "file": f"{job.data}/{step}", "is_best": False}
        for step in range(STEPS_PER_EPOCH, STEPS + 1, STEPS_PER_EPOCH)
    ]
    return job


def continue_job(job, file, steps, is_fork=False):
    """Replaces the checkpoints after `steps`. Returns the validation losses of its evaluations."""

    def train():
        runner = job.import_script()
        training = Training(runner, job.data, ())
        runner.set_pass(STEPS_PER_EPOCH, [training.size])
        runner.build(STEPS_PER_EPOCH, STEPS, 0, None)
        runner.has_peers = False
        runner.load_state(read_tensors(job.data / file), is_fork)
        evaluations = [runner.step_metrics(0)]
        for step in range(steps, STEPS):
            passes, index = divmod(step, STEPS_PER_EPOCH)
            indexes = training.indexes(index * training.size)
            training.train_rank(step, runner.request_batch(True, passes, indexes))
            evaluations.append(runner.step_metrics(0))
            write_tensors(job.data / str(step + 1), runner.state_tensors(""))
        losses = [dict(metrics)["loss"] for metrics in evaluations if metrics]
        (job.data / "losses").write_text(json.dumps(losses))

    succeed_in("worker", train)
    return json.loads(Path("data/losses").read_text())


def assert_finishes_like_plain_script(job):
    assert "warning: " not in job.finish()
    assert files_in("rest") == files_in("plain")
    assert_same_results()


def assert_continues(job, file, steps, evaluations, is_fork=False):
    expected = [entry["metrics"]["loss"] for entry in job.result["evaluations"][-evaluations:]]
    assert continue_job(job, file, steps, is_fork) == pytest.approx(expected, abs=1e-6)
    assert_finishes_like_plain_script(job)


def test_ended_job_finishes_like_the_plain_script(project):
    assert_finishes_like_plain_script(imitated_job(project))


def test_job_that_was_paused_before_an_evaluation_ends_like_the_plain_script(project):
    assert_continues(imitated_job(project), "8", steps=8, evaluations=3)


@pytest.mark.parametrize("code", ["", PLATEAU], ids=["by epochs", "plateau"])
@pytest.mark.parametrize(
    ("file", "steps", "evaluations", "is_fork"),
    [("8", 8, 3, True), ("paused-8", 8, 2, False), ("paused-10", 10, 2, False)],
    ids=["fork", "after an evaluation", "within an epoch"],
)
def test_long_schedulers_advance_once_for_each_epoch(
    project, code, file, steps, evaluations, is_fork
):
    assert_continues(imitated_job(project, code), file, steps, evaluations, is_fork)


def test_loss_scale_moves_into_the_scaler():
    engine = json.dumps({"loss_scale": 12 << 32 | 345})
    entries = {"steps": 1, "epochs": 0, "engine": engine, "recipe": ""}
    scaler = torch.amp.GradScaler("cpu")
    LossFormState(Encoder(entries).tensors, torch.device("cpu")).load_loss_scale(scaler)
    assert (scaler.get_scale(), scaler.state_dict()["_growth_tracker"]) == (4096, 345)
