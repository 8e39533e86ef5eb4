"""A LightningModule without `fit()`, which an earlier release trained with ranks, continues with a
default Trainer. A ported script takes the place of that release, and stores the same state.
"""

import json
from pathlib import Path

import pytest
import torch
from convoy_worker import interface
from convoy_worker.tensors.files import read_tensors, write_tensors
from support.finished_jobs import succeed_in

pytestmark = pytest.mark.usefixtures("lightning")

STEPS = 12
STEPS_PER_EPOCH = 4
MODULE = """
import lightning.pytorch as pl
import torch

class Tally:
    total = 0

class Module(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
        self.automatic_optimization = {is_automatic}
        self.batches = 0
        self.tally = Tally()

    def on_train_epoch_start(self):
        self.batches = 0

    def error(self, batch, updates=0):
        target = 1 + self.batches + self.tally.total + updates
        return (self.layer(batch[0]) - target).square().mean()

    def training_step(self, batch):
        if self.automatic_optimization:
            return self.error(batch)
        self.train_manually(batch, self.optimizers(), self.manual_backward, self.global_step)

    def train_manually(self, batch, optimizer, backward, updates):
        optimizer.zero_grad()
        backward(self.error(batch, updates))
        optimizer.step()
        self.batches += 1
        self.tally.total += 0.5

    def on_train_epoch_end(self):
        if not self.automatic_optimization:
            self.lr_schedulers().step()

    def configure_optimizers(self):
        sgd = torch.optim.SGD(self.parameters(), 0.01, momentum=0.5)
        return [sgd], [torch.optim.lr_scheduler.StepLR(sgd, 1, 0.5)]

def dataset():
    return torch.utils.data.TensorDataset(torch.arange(128.0).sin().view(32, 4))

def model():
    torch.manual_seed(0)
    return Module()
"""
AUTOMATIC = """
def loss(model, batch, progress):
    return model.error(batch)

def optimizer(model, steps):
    [sgd], [scheduler] = model.configure_optimizers()
    return sgd, {"scheduler": scheduler, "interval": "epoch"}
"""
MANUAL = """
class Attributes:
    def __init__(self, module):
        self.own = vars(module)

    def state_dict(self):
        return {"values": {"": {"batches": self.own["batches"]}}, "removed": {"": []}}

    def load_state_dict(self, state):
        self.own.update(state["values"][""])

build = model
del model

def setup():
    module = build()
    optimizers, schedulers = module.configure_optimizers()
    state = {"model": module, "optimizers": optimizers, "schedulers": schedulers}
    state |= {"attributes": Attributes(module), "self": {"tally": module.tally}}
    return state | {"global_step": 0, "started_epochs": 0}

def step(state, batch, progress):
    module = state["model"]
    if state["started_epochs"] <= progress.epoch:
        if progress.epoch:
            state["schedulers"][0].step()
        module.on_train_epoch_start()
        state["started_epochs"] += 1
    backward = torch.Tensor.backward
    module.train_manually(batch, state["optimizers"][0], backward, state["global_step"])
    state["global_step"] += 1
"""


def train(project, source, folder, first_step=0):
    """Saves the state after each step in `folder`. Continues that of the folder `old`, if asked."""
    script = Path("train.py").absolute()
    script.write_text(source)
    project.set(python={"script": str(script)})

    def run():
        runner = interface.import_script(json.dumps(project.spec), True, False, None, 1)
        runner.set_pass(STEPS_PER_EPOCH, [8])
        runner.build(STEPS_PER_EPOCH, STEPS, 0, None)
        runner.has_peers = False
        if first_step:
            runner.load_state(read_tensors(Path(f"../old/{first_step}")), False)
        for step in range(first_step, STEPS):
            passes, index = divmod(step, STEPS_PER_EPOCH)
            batch = runner.request_batch(True, passes, list(range(8 * index, 8 * index + 8)))
            runner.own_ranks([0])
            runner.train(step, [(0, batch, 8)], False, False, None)
            runner.commit()
            engine = json.dumps({"updates": step + 1})
            write_tensors(Path(str(step + 1)), runner.state_tensors(engine))

    succeed_in(folder, run)
    return read_tensors(Path(folder, str(STEPS)), "model.")


@pytest.mark.parametrize("is_automatic", [True, False], ids=["automatic", "manual"])
@pytest.mark.parametrize("steps", [6, 8], ids=["within an epoch", "after an epoch"])
def test_long_paused_job_ends_with_the_weights_of_the_earlier_release(project, is_automatic, steps):
    module = MODULE.format(is_automatic=is_automatic)
    project.set(python={"ranks": True, "form": "loss" if is_automatic else "step"})
    project.set(training={"global_batch": 8, "data_shards": 1, "epochs": 3})
    expected = train(project, module + (AUTOMATIC if is_automatic else MANUAL), "old")
    assert expected
    torch.testing.assert_close(train(project, module, "new", steps), expected)
