"""A script of the form "step" that is built like an adapter: each rank has a copy of a small
trainer, whose callbacks are the classes in `CALLBACKS`. Appended code adds to those.
"""

import copy  # noqa: F401
import functools

import torch
from convoy_worker.distributed.gradient_average import GradientAverage
from convoy_worker.frameworks.callback_state import CallbackState
from convoy_worker.frameworks.copying import TrainerCopier
from torch import nn


class Points(torch.utils.data.Dataset):
    def __init__(self):
        self.points = torch.randn(80, 8, generator=torch.Generator().manual_seed(0))
        self.scale = 1.0

    def __len__(self):
        return len(self.points)

    def __getitem__(self, index):
        return self.points[index] * self.scale, self.points[index, :4].argmax()


class Hook:
    def start(self, trainer):
        pass

    def before(self, trainer):
        pass

    def after(self, trainer):
        pass


class Trainer:
    def __init__(self, model):
        self.model = model
        self.callbacks = []
        self.data = points
        self.step = 0
        self.factor = 1.0

    def call(self, name):
        for callback in self.callbacks:
            getattr(callback, name)(self)


torch.manual_seed(0)
points = Points()
model = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.Dropout(0.0), nn.Linear(8, 4))
trainer = Trainer(model)
CALLBACKS = []


def dataset():
    return points


def optimized(model):
    return model.parameters()


@functools.cache
def copier():
    import gc

    from convoy_worker.script.script import Script

    trainer.callbacks += [callback() for callback in CALLBACKS]
    script = next((value for value in gc.get_objects() if type(value) is Script), None)
    return TrainerCopier(script, {"trainer": trainer, "model": model})


def state_of(trainer, learning_rate=0.1):
    trainer.sgd = torch.optim.SGD(optimized(trainer.model), learning_rate, momentum=0.5)
    trainer.schedulers = [torch.optim.lr_scheduler.LambdaLR(trainer.sgd, lambda step: 0.9**step)]
    trainer.call("start")
    return {
        "model": trainer.model,
        "sgd": trainer.sgd,
        "schedulers": list(trainer.schedulers),
        "callbacks": CallbackState(copier(), trainer, trainer.callbacks),
    }


def setup(learning_rate=0.1):
    trainer = copier().copy()["trainer"]
    trainer.average = GradientAverage(trainer.model, overlaps=False)
    return state_of(trainer, learning_rate)


def step(state, batch, progress):
    trainer = state["callbacks"].scope.roots["trainer"]
    trainer.batch = batch
    trainer.call("before")
    trainer.loss = nn.functional.cross_entropy(trainer.model(batch[0]), batch[1]) * trainer.factor
    trainer.sgd.zero_grad()
    trainer.average.arm()
    trainer.loss.backward()
    trainer.sgd.step()
    trainer.schedulers[0].step()
    trainer.call("after")
    trainer.step += 1
    return trainer.loss
