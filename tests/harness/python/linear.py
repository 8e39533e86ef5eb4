"""The smallest script of the form "step". Appended code may redefine its functions."""

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel


def dataset(samples=80):
    points = torch.randn(samples, 8, generator=torch.Generator().manual_seed(samples))
    return torch.utils.data.TensorDataset(points, points[:, :4].argmax(1), torch.arange(samples))


def validation_dataset():
    return dataset(21)


def setup(device, learning_rate=0.2):
    model = DistributedDataParallel(nn.Sequential(nn.Linear(8, 4)).to(device))
    sgd = torch.optim.SGD(model.parameters(), learning_rate, momentum=0.5)
    return {
        "model": model,
        "sgd": sgd,
        "decay": torch.optim.lr_scheduler.ExponentialLR(sgd, 0.99),
        "seen": 0,
    }


def factor(state, batch, progress):
    return 1.0


def step(state, batch, progress):
    losses = nn.functional.cross_entropy(
        state["model"](batch[0]), batch[1], reduction="none"
    ) * factor(state, batch, progress)
    state["sgd"].zero_grad()
    losses.mean().backward()
    state["sgd"].step()
    state["decay"].step()
    state["seen"] += len(losses) * dist.get_world_size()
    return losses


def evaluate(state, batch):
    return {"accuracy": (state["model"](batch[0]).argmax(1) == batch[1]).float().mean()}
